//! Fuzzes `packhorse_replica::fuzz`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| packhorse_replica::fuzz(data));
