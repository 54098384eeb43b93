//! Audits the shards, and measures what they and the store still hold.

use super::World;
use packhorse_broker::{Command, Level, Lost, Reply};
use packhorse_model::ShardId;
use packhorse_store::Store;
use std::collections::BTreeMap;

impl World {
    /// Checks what holds in every world at any time.
    pub(crate) fn audit(&mut self) {
        for shard in 0..usize::from(self.kind.shards) {
            if let Err(why) = self.driver.shard(shard).audit() {
                panic!("audit of shard {shard}: {why}");
            }
        }
    }

    pub(super) fn finish(&mut self) {
        self.run();
        self.audit();

        let errors: Vec<_> = self
            .logs
            .iter()
            .filter(|(level, _)| *level >= Level::Error)
            .collect();
        assert!(
            self.errors_expected || errors.is_empty(),
            "the broker is in no trouble: {errors:?}"
        );

        if self.failed.is_none() {
            (0..self.pipes.len()).for_each(|pipe| self.cut_pipe(pipe, Lost::Eof));
            self.free_store();

            // A node that loses its peers may just have asked for a home.
            if self.table_sizes().get("requests to the log") > Some(&0) {
                self.pass(60_000);
            }

            let mut leaks = self.table_sizes();
            // A node that has stopped reads no more decisions.
            if !self.stopped.is_empty() {
                leaks.remove("requests to the log");
            }
            // Prepared branches outlive their connections.
            let in_doubt = matches!(self.ask_at(0, Command::Status), Reply::Shard(report) if report.transactions.0.in_doubt > 0);
            leaks.retain(|table, size| {
                *size > 0 && !(in_doubt && matches!(*table, "staged parts" | "watched branches"))
            });
            assert!(
                leaks.is_empty(),
                "tables are empty once all connections are gone: {leaks:?}"
            );
        }
    }

    /// The sizes of the broker's tables, summed over the shards.
    pub(crate) fn table_sizes(&mut self) -> BTreeMap<&'static str, usize> {
        let mut sizes = BTreeMap::new();
        for shard in 0..usize::from(self.kind.shards) {
            for (table, size) in self.driver.shard(shard).table_sizes() {
                *sizes.entry(table).or_default() += size;
            }
        }
        sizes
    }

    /// Returns how many items a restart would recover on shard 0. The records of producers do not
    /// count, because they belong to no queue, and stay until their own limit is reached.
    pub(crate) fn stored_items(&self) -> usize {
        let mut store = self.memory.crash(self.config.shards, 0).handle(ShardId(0));
        let mut items = Vec::new();
        while store.recover(4096, &mut items) {}

        let producer = packhorse_store::MetaKind::ProducerRecord as u8;
        items.retain(
            |item| !matches!(item, packhorse_store::Recovered::Meta(meta) if meta.kind == producer),
        );
        items.len()
    }

    /// The waiting entries that all queues have in memory.
    pub(crate) fn resident_entries(&mut self) -> u64 {
        (0..usize::from(self.kind.shards))
            .map(|shard| self.driver.shard(shard).resident_entries())
            .sum()
    }
}
