//! See `kinds::keys`.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| targets::kinds::keys(bytes));
