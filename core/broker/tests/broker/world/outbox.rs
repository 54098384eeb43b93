//! A model of the PostgreSQL store's outbox table, for a database with one node.

use bytes::Bytes;
use packhorse_store::{
    Batch, Event, MetaKind, Op, OutboxEvent, OutboxRequest, OutboxRow, Recovered,
};
use std::collections::BTreeSet;
use std::sync::Arc;

#[derive(Clone)]
struct Row {
    address: Arc<str>,
    message: Vec<u8>,
    error: Option<String>,
    is_deleted: bool,
}

impl Row {
    fn is_waiting(&self) -> bool {
        !self.is_deleted && self.error.is_none()
    }
}

#[derive(Default)]
pub(crate) struct Outbox {
    /// A row's id is its index.
    rows: Vec<Row>,
    /// Addresses that the broker was offered and has not closed.
    offered: BTreeSet<Arc<str>>,
    pub(super) events: Vec<Event>,
}

impl Outbox {
    /// Commits a row with an AMQP 1.0 message, and returns its id.
    pub(crate) fn insert(&mut self, address: &str, message: Vec<u8>) -> u64 {
        self.rows.push(Row {
            address: address.into(),
            message,
            error: None,
            is_deleted: false,
        });
        self.rows.len() as u64 - 1
    }

    pub(crate) fn is_refused(&self, row: u64) -> bool {
        self.rows[row as usize].error.is_some()
    }

    /// Offers the addresses that have rows, as the store does whenever it polls the table.
    pub(crate) fn offer(&mut self) {
        for row in &self.rows {
            if row.is_waiting() && self.offered.insert(row.address.clone()) {
                let offer = (row.address.clone(), OutboxEvent::Offer);
                self.events.push(Event::Outbox(Box::new(offer)));
            }
        }
    }

    pub(super) fn answer(&mut self, address: Arc<str>, request: OutboxRequest) {
        let event = match request {
            OutboxRequest::Fetch(limit) => OutboxEvent::Rows(self.fetch(&address, limit)),
            OutboxRequest::FetchForTopic(limit, _) => {
                OutboxEvent::TopicRows(self.fetch(&address, limit), Vec::new())
            }
            OutboxRequest::LookUp(_) => OutboxEvent::Found {
                queue: false,
                topic: false,
            },
            OutboxRequest::Finish(refused) => {
                for (row, error) in refused {
                    self.rows[row as usize].error = error;
                }
                return;
            }
            OutboxRequest::Close(error) => {
                for row in &mut self.rows {
                    if row.is_waiting() && row.address == address {
                        row.error = error.clone();
                    }
                }
                self.offered.remove(&address);
                return;
            }
        };

        self.events.push(Event::Outbox(Box::new((address, event))));
    }

    fn fetch(&self, address: &str, limit: u32) -> Vec<OutboxRow> {
        (0..)
            .zip(&self.rows)
            .filter(|(_, row)| row.is_waiting() && &*row.address == address)
            .take(limit as usize)
            .map(|(id, row)| (id, Ok(row.message.clone())))
            .collect()
    }

    /// Deletes the rows that a batch takes. Each deletion becomes a keyed value in the batch, so
    /// that it survives a crash exactly if the batch does.
    pub(super) fn record_deletions(&mut self, batch: &mut Batch) {
        for op in batch.ops_mut() {
            if let Some(row) = op.taken_outbox_row()
                && let Op::Meta(meta) = op
            {
                let row = &mut self.rows[row as usize];
                assert!(!row.is_deleted, "a row of the outbox is deleted twice");
                row.is_deleted = true;
                meta.value = Some(Bytes::new());
            }
        }
    }

    /// Returns the table without its deletions. [`Outbox::recover_deletions`] repeats the durable
    /// ones.
    pub(super) fn next_run(&self) -> Outbox {
        let mut rows = self.rows.clone();
        for row in &mut rows {
            row.is_deleted = false;
        }
        Outbox {
            rows,
            ..Outbox::default()
        }
    }

    /// Applies the recovered deletions, and hides them from the broker.
    pub(super) fn recover_deletions(&mut self, recovered: &mut Vec<Recovered>) {
        recovered.retain(|item| match item {
            Recovered::Meta(meta) if meta.kind == MetaKind::OutboxRow as u8 => {
                let row = u64::from_be_bytes(meta.key[..].try_into().unwrap());
                self.rows[row as usize].is_deleted = true;
                false
            }
            _ => true,
        });
    }
}
