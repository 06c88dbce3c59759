//! See `yaml::yaml`.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| targets::yaml::yaml(bytes));
