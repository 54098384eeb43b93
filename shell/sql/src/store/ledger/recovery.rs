//! Reads a node's state, and builds the block that begins a run.
//!
//! That block drops what does not survive a restart, flags what may have been delivered, and
//! reserves sequence numbers.

use super::messages::Scan;
use super::work::{Parts, Work, WorkRow};
use super::{Bodies, History, Lanes, Ledger, Queues};
use crate::error::Error;
use crate::store::block::{Block, MovedKeys};
use crate::store::pages::Pages;
use crate::store::reader::{PAGE_ROWS, Reader};
use crate::store::recovered::RecoveredStore;
use crate::store::table::{Row, Table};
use packhorse_model::{EntryKey, QueueId, SortedMap, SortedSet, TxnId, Xid};
use packhorse_store::{Meta, MetaKind, Recovered, RecoveredOp, Remember};
use tokio_postgres::types::Type;

/// The circumstances of a start.
pub(crate) struct Start {
    pub(crate) remember: Remember,
    pub(crate) next_queue: QueueId,
    pub(crate) now_ms: u64,
    pub(crate) page_entries: Option<u64>,
    /// The broker time at which the previous run crashed, if it did.
    pub(crate) crashed_ms: Option<u64>,
}

impl Ledger {
    /// Reads the node's state into a ledger, and what the shards need into `out`. Nothing in `out`
    /// may be used before the ledger's first block is durable.
    pub(in crate::store) async fn recover(
        reader: &mut Reader,
        start: &Start,
        out: &mut RecoveredStore,
    ) -> Result<Ledger, Error> {
        let sql = "SELECT least(min(id), 0) FROM packhorse.body";
        let lowest_body = reader.query(sql, &[]).await?.remove(0).get(0);
        let mut ledger = Ledger {
            block: Block::new(MovedKeys::read(reader).await?),
            pages: start.page_entries.map(Pages::new),
            bodies: Bodies::new(lowest_body),
            queues: Queues::read(reader).await?,
            parts: Parts::new(reader.node()),
            branches: Table::read(reader).await?,
            history: History::read(reader, start.remember, start.now_ms).await?,
            lanes: Lanes::read(reader).await?,
            definitions: Table::read(reader).await?,
        };

        // This removes large bodies whose upload was interrupted.
        ledger.block.more.released = large_bodies(reader).await?;

        // The original of a restored database may have delivered any message since the dump.
        if ledger.last_ran_outside(reader.database_identity()) {
            ledger.queues.mark_all();
        }

        let Scan { held, origins, .. } = ledger.recover_messages(reader, start, out).await?;
        out.extend(ledger.queues.restart());
        out.push(Recovered::NextQueueId(start.next_queue));

        ledger.recover_work(reader, &held, out).await?;
        out.extend(ledger.history.recover_identities());
        for branch in ledger.branches.range(..) {
            let parts = ledger.parts.totals(branch.txn.0);
            out.push(branch.recover(parts));
        }
        out.extend(ledger.history.recover_outcomes());

        for (queue, runs) in origins {
            out.extend(
                runs.into_iter()
                    .map(|run| Recovered::Origins { queue, run }),
            );
        }
        out.extend(ledger.lanes.recover());
        out.extend(ledger.definitions.range(..).map(|row| {
            Recovered::Meta(Box::new(Meta {
                kind: row.kind,
                key: row.key.0.clone(),
                value: Some(row.value.0.clone()),
            }))
        }));

        Ok(ledger)
    }

    /// Returns whether the node last ran in another database than the one with this identity.
    /// `core/network/src/peers/restore.rs` writes the key.
    fn last_ran_outside(&self, identity: &str) -> bool {
        let rows = self.definitions.range(..);
        let flags = rows.filter(|row| row.kind == MetaKind::NodeFlag as u8);
        let mut databases = flags.filter_map(|row| row.key.0.strip_prefix(b"database:"));
        databases.any(|database| database != identity.as_bytes())
    }

    /// Recovers the work of prepared branches, and drops that of open transactions.
    async fn recover_work(
        &mut self,
        reader: &mut Reader,
        held: &SortedSet<EntryKey>,
        out: &mut RecoveredStore,
    ) -> Result<(), Error> {
        let xids: SortedMap<TxnId, Xid> = self
            .branches
            .range(..)
            .map(|branch| (branch.txn.0, branch.key()))
            .collect();

        let recover = |version, row: WorkRow| {
            let txn = row.txn.0;
            let queue = QueueId(row.queue);
            let Some(xid) = xids.get(&txn) else {
                // The transaction was still open, and has ended with the previous run.
                self.block.more.dropped_work.insert(version, version);
                return;
            };

            // A removal whose message is gone was that of a non-persistent message.
            if let Work::Remove { sequence, .. } = row.work
                && !held.contains(&EntryKey { queue, sequence })
            {
                self.block.more.dropped_work.insert(version, version);
                self.branches.update(xid, |branch| branch.volatile += 1);
                return;
            }

            let op = row.work.clone().recover();
            out.push(Recovered::BranchOp(Box::new(RecoveredOp {
                txn,
                queue,
                op,
            })));
            self.parts.track(version, row).prepared = true;
        };

        reader.read_table("work", recover).await?;
        Ok(())
    }
}

/// Returns the ids of the node's large bodies.
async fn large_bodies(reader: &mut Reader) -> Result<Vec<i64>, Error> {
    // The reader binds `$1` (the node) to `$3` itself, so the parameters below are `$4` and `$5`.
    let sql = "SELECT id FROM packhorse.body WHERE id > $4 AND node = $1 ORDER BY id LIMIT $5";
    let mut ids: Vec<i64> = Vec::new();
    loop {
        let after = ids.last().copied().unwrap_or(-1);
        let rows = reader
            .query(sql, &[(&after, Type::INT8), (&PAGE_ROWS, Type::INT8)])
            .await?;

        ids.extend(rows.iter().map(|row| row.get::<_, i64>(0)));
        if rows.len() < PAGE_ROWS as usize {
            return Ok(ids);
        }
    }
}
