//! Fuzzes the rewriting of ActiveMQ Classic's cron entries.
#![no_main]

use packhorse_content::schedule::Schedule;

libfuzzer_sys::fuzz_target!(|entry: &str| {
    let schedule = Schedule {
        cron: Some(entry.into()),
        ..Schedule::default()
    };
    let _ = schedule.with_classic_cron();
});
