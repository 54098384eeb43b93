//! Fuzzes the parser of a message's trace context.
#![no_main]

libfuzzer_sys::fuzz_target!(|text: &str| {
    if let Some(parent) = packhorse_broker::TraceParent::parse(text) {
        assert!(text.to_lowercase().contains(&format!(
            "-{:032x}-{:016x}-",
            parent.trace_id, parent.span_id
        )));
    }
});
