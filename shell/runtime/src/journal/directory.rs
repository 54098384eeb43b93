//! Presents the data directory to the management API, and logs what the scrub finds.

use crate::config::ServeConfig;
use packhorse_broker::Alarm;
use packhorse_disk::{BackupRefusal, Maintenance, Scrub};
use packhorse_http::{
    BackupError, BackupStream, CompactionStatus, DataDirectory, DiskStatus, ScrubStatus,
};
use packhorse_journal::ScrubDamage;
use std::time::Duration;

pub(super) struct Directory {
    store: Maintenance,
    scrub: Option<Scrub>,
}

impl Directory {
    /// Also starts the scrub, unless it is turned off.
    pub(super) fn new(
        store: Maintenance,
        config: &ServeConfig,
        on_damage: impl Fn(&str) + Send + 'static,
    ) -> Directory {
        let rate = config.effective.number("data.scrub_bytes_per_second");
        let interval = Duration::from_millis(config.effective.number("data.scrub_interval_ms"));

        let report = move |found: &[ScrubDamage]| {
            log_damage(found);
            for damage in found {
                on_damage(&damage.file.to_string());
            }
        };

        let mut scrub = None;
        if rate > 0 {
            match store.scrub(rate, interval, report) {
                Ok(started) => scrub = Some(started),
                Err(error) => tracing::warn!("cannot start the scrub: {error}"),
            }
        }
        Directory { store, scrub }
    }
}

fn log_damage(found: &[ScrubDamage]) {
    for group in found.chunk_by(|a, b| a.file == b.file) {
        let first = &group[0];
        let last = &group[group.len() - 1];
        let what = describe(
            first,
            last.sequences.1,
            group.iter().map(|damage| damage.messages).sum(),
        );
        tracing::error!(
            "the scrub found damage in {}: {what}; {}",
            first.file,
            advice(first)
        );
    }
}

fn describe(damage: &ScrubDamage, last: u64, count: u64) -> String {
    let queue = damage.queue.as_str();
    let first = damage.sequences.0;
    match damage.branch {
        Some(_) => {
            format!("{count} of the messages that an in-doubt branch adds to queue {queue:?}")
        }
        None if damage.is_page() => {
            format!("the index page of queue {queue:?}, sequences {first} to {last}")
        }
        None if count == 1 => format!("queue {queue:?}, sequence {first}"),
        None => format!("{count} messages of queue {queue:?}, sequences {first} to {last}"),
    }
}

fn advice(damage: &ScrubDamage) -> &'static str {
    if damage.is_page() {
        "the broker stops when it needs this page; check the disk, stop the broker and run `packhorse journal salvage`"
    } else {
        "check the disk, then delete the damaged messages with --permanent, or stop the broker and run `packhorse journal verify`"
    }
}

impl DataDirectory for Directory {
    fn disk(&self) -> Option<DiskStatus> {
        let space = self.store.space()?;
        Some(DiskStatus {
            free_bytes: space.free_bytes,
            watermark_bytes: space.watermark_bytes,
            reserve_bytes: space.reserve_bytes,
        })
    }

    fn compaction(&self) -> Option<CompactionStatus> {
        let done = self.store.compaction()?;
        Some(CompactionStatus {
            segments: done.segments,
            emptied_bytes: done.emptied_bytes,
            written_bytes: done.written_bytes,
            read_errors: done.read_errors,
        })
    }

    fn scrub(&self) -> Option<ScrubStatus> {
        let report = self.scrub.as_ref()?.report();
        Some(ScrubStatus {
            passes: report.passes,
            read_bytes: report.bytes,
            damaged_messages: report.damage.iter().map(|damage| damage.messages).sum(),
        })
    }

    fn alarm(&self) -> Option<Alarm> {
        let all = self.scrub.as_ref()?.report().damage;
        let worst = all.iter().find(|damage| damage.is_page()).or(all.first())?;
        let what = describe(worst, worst.sequences.1, worst.messages);
        let more = if all.len() > 1 {
            ", and more that the log lists"
        } else {
            ""
        };
        Some(Alarm {
            code: "disk-damage",
            text: format!("{} is damaged: {what}{more}; {}", worst.file, advice(worst)),
        })
    }

    fn backup(&self) -> Result<BackupStream, BackupError> {
        match self.store.backup() {
            Ok(backup) => Ok(Box::new(backup)),
            Err(BackupRefusal::Busy) => Err(BackupError::Busy),
            Err(BackupRefusal::Failed(text)) => Err(BackupError::Failed(text)),
        }
    }
}
