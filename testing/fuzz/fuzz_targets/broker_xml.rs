//! Fuzzes `packhorse_import::fuzz`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| packhorse_import::fuzz(data));
