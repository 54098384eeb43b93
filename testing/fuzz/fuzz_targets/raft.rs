//! Fuzzes `packhorse_raft::fuzz`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| packhorse_raft::fuzz(data));
