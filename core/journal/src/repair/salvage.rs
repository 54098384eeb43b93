//! Writes everything that an inspection can read into a new store with the same identity.

use super::driver::{Driver, run};
use super::staging::Unfinished;
use super::walk::Item;
use super::{Findings, Inspection};
use crate::error::JournalError;
use crate::io::{BlockingDisk, DiskOp, FileName};
use crate::log::Log;
use crate::options::Options;
use crate::record::Encoded;
use crate::recover::{Safeguards, Startup, TRIM_MARGIN, recover};
use crate::space::fit_to_volume;
use packhorse_model::{BrokerId, Now, QueueId, ShardId};
use packhorse_store::{
    Batch, ImportTarget, Importer, Predecessor, Recovered, Remember, UncleanExit,
};

const SHARD: ShardId = ShardId(0);
/// Runs that are left unused after a gap. Ids of transactions and large messages derive from the
/// run.
const SKIPPED_RUNS: u32 = 16;

impl Driver<'_> {
    /// Completes all submitted work, and discards the events, which no shard is there to take.
    fn settle(&mut self) -> Result<(), JournalError> {
        self.run_until(Log::quiet)?;
        self.log.poll(SHARD, &mut Vec::new());
        self.log.take_wakes(&mut Vec::new());
        Ok(())
    }

    /// Releases the unused part of a closed log's last segment, as the next start would.
    fn trim(&mut self) -> Result<(), JournalError> {
        let snapshot = self.log.begin_snapshot().expect("no backup is running");
        let truncate = DiskOp::Truncate {
            name: FileName::Segment(snapshot.head.segment),
            length: snapshot.end + TRIM_MARGIN,
        };
        run(self.disk, truncate).map(drop)
    }
}

impl ImportTarget for Driver<'_> {
    type Error = JournalError;

    fn broker(&mut self) -> BrokerId {
        BrokerId(self.log.store())
    }

    fn write(&mut self, mut batch: Batch) -> Result<(), JournalError> {
        batch.require_flush();
        self.log.submit(SHARD, Encoded::new(batch), self.now);
        self.settle()
    }
}

impl Inspection<'_> {
    /// Fills `target`, between the caller's [`begin_copy`](super::begin_copy) and
    /// [`finish_copy`](super::finish_copy). If the log has gaps, every message counts as delivered,
    /// because the gaps may have recorded deliveries.
    ///
    /// # Errors
    /// The target has failed or is full, or see [`Inspection::verify`].
    pub fn salvage(
        mut self,
        target: &mut dyn BlockingDisk,
        options: &Options,
        now: Now,
    ) -> Result<Findings, JournalError> {
        let has_gaps = !self.findings.gaps.is_empty();
        let options = Options {
            shards: 1,
            spare_segments: 0,
            remember: Remember::unexpiring(),
            ..options.clone()
        };
        let volume = run(target, DiskOp::Measure)?.volume();
        let options =
            volume.map_or_else(|| options.clone(), |volume| fit_to_volume(&options, volume));

        let elapsed_ms = |wall_ms| u64::try_from(now.wall_ms.saturating_sub(wall_ms)).unwrap_or(0);
        let skipped_runs = if self.findings.is_damaged() {
            SKIPPED_RUNS
        } else {
            0
        };
        let predecessor = Predecessor {
            broker: BrokerId(self.layout.store),
            run: (self.layout.last_run() + skipped_runs).into(),
            broker_ms: self.time.map_or(0, |(broker_ms, wall_ms)| {
                broker_ms.saturating_add(elapsed_ms(wall_ms))
            }),
        };

        let disk = &mut Unfinished(target);
        let startup = Startup {
            safeguards: Safeguards::default(),
            exit: UncleanExit::Kill,
            predecessor: Some(predecessor),
        };
        let log = recover(disk, &options, now, startup)?.log;

        let mut importer =
            Importer::begin(Driver { log, disk, now }, &self.replay_state.directory())?;
        let queues: Vec<QueueId> = self.replay_state.queue_ids().collect();
        self.walk(&queues, &mut |_, item| {
            match item {
                Item::Large(op) => {
                    importer.target().log.large(SHARD, op);
                    importer.target().settle()?;
                }
                Item::Entry(mut entry, Some(body)) => {
                    if has_gaps {
                        entry.deliveries = entry.deliveries.max(1);
                    }
                    importer.add_entry(entry, body)?;
                }
                Item::Work(op, Some(body)) => importer.add_work(op.txn, op.queue, op.op, body)?,
                Item::Entry(_, None) | Item::Work(_, None) => {}
            }
            Ok(true)
        })?;

        if self.findings.has_losses() {
            self.replay_state.release_stale_handovers();
        }
        let facts = self
            .replay_state
            .other_facts()
            .into_iter()
            .filter_map(|fact| match fact {
                Recovered::Session(session) => session.latest_commits().map(Recovered::Session),
                fact => Some(fact),
            });
        let mut driver = importer.finish(facts.collect())?;

        driver.log.close();
        driver.run_until(Log::settled)?;
        driver.trim()?;
        run(driver.disk, driver.log.head().write())?;
        run(
            driver.disk,
            DiskOp::Sync {
                name: FileName::Head,
            },
        )?;
        Ok(self.finish())
    }
}
