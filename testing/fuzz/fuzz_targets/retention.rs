//! Fuzzes the stored outcomes, records and index chunks of retained messages, and the ids of a trace.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    packhorse_broker::check_retention_formats(data);

    if let Ok(id) = str::from_utf8(data) {
        assert!(packhorse_content::id_spellings(id).contains(&data.to_vec()));
        if packhorse_content::generated_entry(id).is_some() {
            assert!(id.starts_with("ID:packhorse-"));
        }
    }
});
