//! Fuzzes the JSON map transformation of STOMP.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| drop(packhorse_content::stomp::transform(
    "jms-map-json",
    data
)));
