//! Fuzzes the stored outcomes, records and index chunks of retained messages.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| packhorse_broker::check_retention_formats(data));
