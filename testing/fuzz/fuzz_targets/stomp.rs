//! Fuzzes `packhorse_stomp::fuzz`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| packhorse_stomp::fuzz(data));
