//! Offers the rows of `packhorse.outbox` to shard 0, and records what became of them.

mod message;

use super::Tasks;
use super::block::{STEP_ROWS, json};
use super::reader::Reader;
use super::shared::Completion;
use super::writer::Write;
use crate::fence::Transaction;
use crate::{Error, Param, other_nodes};
use packhorse_model::{ShardId, SortedMap};
use packhorse_store::{Event, OutboxEvent, OutboxRequest};
use serde::Serialize;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::{Mutex, oneshot};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_postgres::Row;
use tokio_postgres::types::Type;
use uuid::Uuid;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// For a node that does not read the outbox, and the limit for slow polls.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);
const ALARM_INTERVAL: Duration = Duration::from_secs(2);
const ADDRESSES_PER_POLL: i32 = 256;
const ROWS_PER_FETCH: u32 = 1000;
/// No rows are fetched while the writer is this far behind.
const MAX_UNFLUSHED_BYTES: u64 = 16 << 20;

/// Refuses the next `$5` rows of the address `$2` after the id `$4`. `BETWEEN` keeps the planner
/// off the primary key.
const REFUSE_ROWS: &str = "
    WITH refused AS (
        UPDATE packhorse.outbox SET error = $3 WHERE id = ANY (ARRAY(
            SELECT id FROM packhorse.outbox WHERE error IS NULL AND address BETWEEN $2 AND $2 AND id > $4
            ORDER BY address, id LIMIT $5))
        RETURNING id)
    SELECT count(*), max(id) FROM refused";

#[derive(Serialize)]
struct Refusal {
    address: String,
    /// `None` refuses all rows of the address.
    id: Option<u64>,
    error: String,
}

impl Refusal {
    fn covers_address(&self) -> bool {
        self.id.is_none()
    }
}

/// The argument of `packhorse.settle_outbox`.
#[derive(Default, Serialize)]
pub(super) struct Settlement {
    taken: Vec<(u64, String)>,
    refused: Vec<Refusal>,
}

impl Settlement {
    pub(super) fn is_empty(&self) -> bool {
        self.taken.is_empty() && self.refused.is_empty()
    }

    /// Returns whether this may change more rows than one statement should. A refused address can
    /// have any number.
    pub(super) fn needs_steps(&self) -> bool {
        self.taken.len() + self.refused.len() > STEP_ROWS
            || self.refused.iter().any(Refusal::covers_address)
    }

    /// Has the effect of `packhorse.settle_outbox`, in statements of bounded size.
    pub(super) async fn apply_in_steps(
        &self,
        transaction: &mut Transaction<'_>,
    ) -> Result<(), Error> {
        let (rows, addresses): (Vec<&Refusal>, Vec<&Refusal>) = self
            .refused
            .iter()
            .partition(|refusal| !refusal.covers_address());

        let taken = self
            .taken
            .chunks(STEP_ROWS)
            .map(|taken| serde_json::json!({ "taken": taken, "refused": [] }));
        let refused = rows
            .chunks(STEP_ROWS)
            .map(|refused| serde_json::json!({ "taken": [], "refused": refused }));
        for part in taken.chain(refused) {
            // `$1` is taken: the transaction always binds it to the node.
            let sql = "SELECT packhorse.settle_outbox($2::jsonb)";
            transaction
                .query(sql, &[(&json(&part).get(), Type::TEXT)])
                .await?;
        }

        for refusal in addresses {
            refuse_address(transaction, refusal).await?;
        }
        Ok(())
    }
}

/// Refuses all rows of an address, [`STEP_ROWS`] at a time.
async fn refuse_address(transaction: &mut Transaction<'_>, refusal: &Refusal) -> Result<(), Error> {
    let limit = STEP_ROWS as i64;
    let mut after = i64::MIN;
    loop {
        let params: [Param<'_>; 4] = [
            (&refusal.address, Type::TEXT),
            (&refusal.error, Type::TEXT),
            (&after, Type::INT8),
            (&limit, Type::INT8),
        ];
        let row = transaction.query(REFUSE_ROWS, &params).await?.remove(0);

        let refused: i64 = row.get(0);
        if refused < limit {
            return Ok(());
        }
        after = row.get(1);
    }
}

/// What the poller tells the writer.
pub(super) enum Update {
    /// The id and UUID of each row that the broker has fetched.
    Fetched(Vec<(u64, Uuid)>),
    /// The sender is dropped once a new query can no longer return a row that is taken or refused.
    Finished(Finished, oneshot::Sender<()>),
}

/// What became of the rows of a fetch.
pub(super) struct Finished {
    /// The rows to delete, except those that are also in `unused`.
    confirmed: Vec<u64>,
    /// The rows that the broker has not taken, which stay in the table.
    unused: Vec<u64>,
    refused: Vec<Refusal>,
}

/// The writer's side: the rows that the broker has fetched and no block has deleted.
#[derive(Default)]
pub(super) struct InFlight {
    rows: SortedMap<u64, Uuid>,
    waiters: Vec<oneshot::Sender<()>>,
}

impl InFlight {
    pub(super) fn take(&mut self, row: u64, settlement: &mut Settlement) {
        if let Some(uuid) = self.rows.remove(&row) {
            settlement.taken.push((row, uuid.to_string()));
        }
    }

    pub(super) fn update(&mut self, update: Update, settlement: &mut Settlement) {
        match update {
            Update::Fetched(rows) => self.rows.extend(rows),
            Update::Finished(finished, waiter) => self.finish(finished, waiter, settlement),
        }
    }

    fn finish(
        &mut self,
        finished: Finished,
        waiter: oneshot::Sender<()>,
        settlement: &mut Settlement,
    ) {
        for row in &finished.unused {
            self.rows.remove(row);
        }
        // A confirmed row is still in flight if no message was stored for it, as for a topic
        // without subscribers.
        for row in finished.confirmed {
            self.take(row, settlement);
        }
        settlement.refused.extend(finished.refused);

        // With nothing to commit, the waiter is dropped at once.
        if !settlement.is_empty() {
            self.waiters.push(waiter);
        }
    }

    pub(super) fn on_durable(&mut self) {
        self.waiters.clear();
    }
}

struct Poller<'a> {
    tasks: &'a Tasks,
    reader: &'a Mutex<Reader>,
    /// The addresses that the broker has not closed, each with the rows of its unfinished fetch.
    offered: SortedMap<Arc<str>, Vec<u64>>,
    /// Where the next poll continues.
    last_address: String,
}

pub(super) async fn run(
    tasks: &Tasks,
    reader: &Mutex<Reader>,
    mut requests: UnboundedReceiver<(Arc<str>, OutboxRequest)>,
) -> Result<(), Error> {
    let mut poller = Poller {
        tasks,
        reader,
        offered: SortedMap::new(),
        last_address: String::new(),
    };
    let mut next_poll = Instant::now() + POLL_INTERVAL;
    loop {
        tokio::select! {
            biased;
            () = sleep_until(next_poll) => next_poll = poller.poll().await?,
            Some((address, request)) = requests.recv() => poller.handle(address, request).await?,
        }
    }
}

impl Poller<'_> {
    fn notify_shard(&self, address: Arc<str>, event: OutboxEvent) {
        let events = vec![(ShardId(0), Event::Outbox(Box::new((address, event))))];
        self.tasks.shared.complete(Completion {
            events,
            ..Completion::default()
        });
    }

    async fn query(&self, sql: &str, params: &[Param<'_>]) -> Result<Vec<Row>, Error> {
        self.reader.lock().await.query(sql, params).await
    }

    fn notify_writer(&self, update: Update) {
        let _ = self.tasks.writes.send(Write::Outbox(update));
    }

    /// Offers the addresses that have new rows, and returns the time of the next poll.
    ///
    /// The pause grows with the time that the query took, because the query gets slow while dead
    /// rows cannot be vacuumed.
    async fn poll(&mut self) -> Result<Instant, Error> {
        let started = Instant::now();
        let after = std::mem::take(&mut self.last_address);

        // The reader binds `$1` to the node, and `params` from `$4` on.
        let sql = "SELECT packhorse.outbox_addresses($1, $4, $5)";
        let params: [Param<'_>; _] = [(&after, Type::TEXT), (&ADDRESSES_PER_POLL, Type::INT4)];
        let rows = self.query(sql, &params).await?;
        let Some(addresses) = rows[0].get::<_, Option<Vec<&str>>>(0) else {
            // This node is not the one that reads the outbox.
            return Ok(Instant::now() + MAX_POLL_INTERVAL);
        };

        // After a full list the next poll continues behind it, and otherwise it starts over.
        if let Some(last) = addresses.get(ADDRESSES_PER_POLL as usize - 1) {
            self.last_address.push_str(last);
        }
        for address in addresses {
            if !self.offered.contains_key(address) {
                self.offered.insert(address.into(), Vec::new());
                self.notify_shard(address.into(), OutboxEvent::Offer);
            }
        }

        let pause = (started.elapsed() * 10).clamp(POLL_INTERVAL, MAX_POLL_INTERVAL);
        Ok(Instant::now() + pause)
    }

    /// Carries out the broker's request about the outbox rows of `address`.
    async fn handle(&mut self, address: Arc<str>, request: OutboxRequest) -> Result<(), Error> {
        let refusal = |id, error: String| Refusal {
            address: address.to_string(),
            id,
            error: error.replace('\0', ""),
        };

        let finished = match request {
            OutboxRequest::Fetch(count) => return self.fetch(address, count, None).await,
            OutboxRequest::FetchForTopic(count, topic) => {
                return self.fetch(address, count, Some(&topic)).await;
            }
            OutboxRequest::LookUp(name) => return self.look_up(address, &name).await,
            // The fetched rows are deleted, except the failed ones. The address stays on offer.
            OutboxRequest::Finish(failed) => Finished {
                confirmed: self
                    .offered
                    .insert(address.clone(), Vec::new())
                    .unwrap_or_default(),
                unused: failed.iter().map(|(row, _)| *row).collect(),
                refused: failed
                    .into_iter()
                    .filter_map(|(row, error)| Some(refusal(Some(row), error?)))
                    .collect(),
            },
            // The offer ends and its rows stay. An error refuses all rows of the address.
            OutboxRequest::Close(error) => Finished {
                confirmed: Vec::new(),
                unused: self.offered.remove(&address).unwrap_or_default(),
                refused: error
                    .map(|error| refusal(None, error))
                    .into_iter()
                    .collect(),
            },
        };

        // No query runs before the outcome is durable, or it could return the same rows again.
        let (waiter, settled) = oneshot::channel();
        self.notify_writer(Update::Finished(finished, waiter));
        let _ = settled.await;
        Ok(())
    }

    /// Tells the broker whether any node has a queue or a topic called `name`.
    async fn look_up(&self, address: Arc<str>, name: &str) -> Result<(), Error> {
        let rows = self
            .query(other_nodes::LOOK_UP, &[(&name, Type::TEXT)])
            .await?;
        let found = OutboxEvent::Found {
            queue: rows[0].get("queue"),
            topic: rows[0].get("topic"),
        };
        self.notify_shard(address, found);
        Ok(())
    }

    /// Reads rows of `address` for the broker. With a `topic`, the other nodes' subscriptions go
    /// along.
    async fn fetch(
        &mut self,
        address: Arc<str>,
        count: u32,
        topic: Option<&str>,
    ) -> Result<(), Error> {
        while self.tasks.shared.unflushed_bytes() > MAX_UNFLUSHED_BYTES {
            sleep(POLL_INTERVAL).await;
        }

        // The reader binds `$1` to the node, and the given parameters from `$4` on.
        let sql = "SELECT * FROM packhorse.read_outbox($1, $4, $5)";
        let count = i64::from(count.min(ROWS_PER_FETCH));
        let rows = self
            .query(sql, &[(&&*address, Type::TEXT), (&count, Type::INT8)])
            .await?;

        let mut ids = Vec::with_capacity(rows.len());
        let mut uuids = Vec::with_capacity(rows.len());
        let mut messages = Vec::with_capacity(rows.len());
        for row in &rows {
            let id = row.get::<_, i64>(0) as u64;
            ids.push(id);
            uuids.push((id, row.get::<_, Uuid>(1)));
            messages.push((id, message::encode(row)));
        }
        self.offered.insert(address.clone(), ids);
        self.notify_writer(Update::Fetched(uuids));

        let topic = if messages.is_empty() { None } else { topic };
        let Some(topic) = topic else {
            self.notify_shard(address, OutboxEvent::Rows(messages));
            return Ok(());
        };

        // Reading the other nodes after the rows finds every subscription that was acknowledged
        // before one of those was sent.
        let may_match = "position($4 IN value) + position('*'::bytea IN value) + position('#'::bytea IN value) > 0";
        let sql = other_nodes::query("id <> $1", may_match);
        let nodes = self
            .query(&sql, &[(&topic.as_bytes(), Type::BYTEA)])
            .await?;
        self.notify_shard(
            address,
            OutboxEvent::TopicRows(messages, other_nodes::parse(&nodes)),
        );
        Ok(())
    }
}

/// Keeps an alarm raised while the outbox has refused rows.
pub(super) async fn watch_refusals(tasks: &Tasks, reader: &Mutex<Reader>) -> Result<(), Error> {
    let sql = "SELECT address, error FROM packhorse.outbox WHERE error IS NOT NULL ORDER BY created LIMIT 1";
    loop {
        sleep(ALARM_INTERVAL).await;

        let alarm = reader.lock().await.query(sql, &[]).await?.pop().map(|row| {
            let address: &str = row.get(0);
let error: &str = row.get(1);
            format!(
                "rows of packhorse.outbox were refused, the oldest for {address:?}: {error}; set their error to NULL \
                 to send them again, or delete them"
            )
        });
        tasks.alarms.set("outbox-refused", alarm);
    }
}
