//! Fuzzes `packhorse_catalog::fuzz`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| packhorse_catalog::fuzz(data));
