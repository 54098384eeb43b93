//! Fuzzes the parsers of `--store`, `--amqp` and `--url`. The binary has no library, so its module is compiled in.
#![no_main]

#[path = "../../../apps/packhorse/src/client/endpoint.rs"]
#[expect(dead_code, reason = "only the parsers are fuzzed")]
mod endpoint;

use endpoint::Endpoint;

enum End {
    Usage(String),
}

libfuzzer_sys::fuzz_target!(|text: &str| {
    packhorse_sql::Database::fuzz(text.as_bytes());
    let _ = (
        Endpoint::amqp(text),
        Endpoint::http(text),
        endpoint::queue_address(text),
    );
    let parsed = Endpoint::amqp(&format!("amqps://user:secret@{text}"));
    let shown = parsed.map_or_else(|End::Usage(error)| error, |endpoint| endpoint.to_string());
    assert!(
        text.contains("secret") || !shown.contains("secret"),
        "{shown}"
    );
});
