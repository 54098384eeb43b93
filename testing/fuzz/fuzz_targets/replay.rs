//! Fuzzes the calls and stored records of replays and restores.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| packhorse_broker::fuzz_replay(data));
