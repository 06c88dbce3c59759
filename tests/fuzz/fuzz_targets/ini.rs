//! See `ini_files::ini`.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| targets::ini_files::ini(bytes));
