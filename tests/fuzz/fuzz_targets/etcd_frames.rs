//! See `etcd::frames`.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| targets::etcd::frames(bytes));
