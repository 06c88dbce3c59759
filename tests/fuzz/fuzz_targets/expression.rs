//! See `expressions::expression`.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| targets::expressions::expression(bytes));
