//! Fuzzes `packhorse_broker::fuzz_xa_starts`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| packhorse_broker::fuzz_xa_starts(data));
