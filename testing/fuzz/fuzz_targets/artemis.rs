//! Fuzzes `packhorse_artemis::fuzz::check`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| packhorse_artemis::fuzz::check(data));
