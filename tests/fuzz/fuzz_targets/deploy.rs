//! See `deploys::deploy`.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| targets::deploys::deploy(bytes));
