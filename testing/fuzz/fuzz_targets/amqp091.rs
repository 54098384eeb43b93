//! Fuzzes `packhorse_amqp091::fuzz`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| packhorse_amqp091::fuzz(data));
