//! See `crontabs::crontab`.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| targets::crontabs::crontab(bytes));
