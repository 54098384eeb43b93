//! Fuzzes the parsers of setting values, of times and of the configuration file.
#![no_main]

use packhorse_runtime::{Effective, SETTINGS};

libfuzzer_sys::fuzz_target!(|text: &str| {
    let _ = Effective::defaults().file("fuzz.toml".as_ref(), text);
    let _ = packhorse_http::values::parse_time(text, 1_800_000_000_000, &|_| 3600);
    for setting in SETTINGS
        .iter()
        .filter(|setting| setting.kind.range().is_some() || setting.name.contains(".listen"))
    {
        if let Some(value) = setting.kind.read(text) {
            assert_eq!(
                setting.kind.read(&value.to_string()),
                Some(value),
                "what is shown reads back"
            );
        }
    }
});
