//! Holds what recovery has read until the shards take it.

use packhorse_model::{Content, EntryKey, Head, LargeId, QueueId, Resident, Sequence};
use packhorse_store::{Recovered, RecoveredEntry};
use std::collections::VecDeque;

/// Entries per page. Each page is freed as soon as its shard has taken it.
const PAGE_ENTRIES: usize = 4096;

/// Describes stored content, given the column `body`. Only a large message has an id there that is
/// not negative.
pub(super) fn content(body: Option<i64>, length: u64) -> Content {
    match body.and_then(|id| u64::try_from(id).ok()) {
        Some(id) => Content::Large {
            id: LargeId(id),
            length,
        },
        None => Content::Body(Resident {
            buffer: 0,
            offset: 0,
            length: length as u32,
        }),
    }
}

/// Most entries of a backlog were never delivered, and need less than half the memory of a
/// [`RecoveredEntry`].
enum Entry {
    Plain {
        sequence: Sequence,
        head: Head,
        length: u64,
    },
    Other(Box<RecoveredEntry>),
}

fn plain(key: EntryKey, head: Head, length: u64) -> RecoveredEntry {
    RecoveredEntry {
        key,
        head,
        content: content(None, length),
        deliveries: 0,
        attempts: 0,
        suspect: None,
        overlay: None,
    }
}

/// One shard's share, in the order of [`packhorse_store::Store::recover`].
#[derive(Default)]
pub(super) struct ShardRecovery {
    queues: VecDeque<Recovered>,
    pages: VecDeque<(QueueId, VecDeque<Entry>)>,
    rest: VecDeque<Recovered>,
}

impl ShardRecovery {
    fn next_entry(&mut self) -> Option<Recovered> {
        self.pages.pop_front_if(|(_, page)| page.is_empty());
        let (queue, page) = self.pages.front_mut()?;

        let entry = match page.pop_front()? {
            Entry::Plain {
                sequence,
                head,
                length,
            } => {
                let key = EntryKey {
                    queue: *queue,
                    sequence,
                };
                Box::new(plain(key, head, length))
            }
            Entry::Other(entry) => entry,
        };
        Some(Recovered::Entry(entry))
    }
}

impl Iterator for ShardRecovery {
    type Item = Recovered;

    fn next(&mut self) -> Option<Recovered> {
        self.queues
            .pop_front()
            .or_else(|| self.next_entry())
            .or_else(|| self.rest.pop_front())
    }
}

pub(super) struct RecoveredStore {
    pub(super) shards: Vec<ShardRecovery>,
    pub(super) messages: u64,
}

impl RecoveredStore {
    pub(super) fn new(shards: u16) -> RecoveredStore {
        RecoveredStore {
            shards: (0..shards).map(|_| ShardRecovery::default()).collect(),
            messages: 0,
        }
    }

    fn owner(&mut self, queue: QueueId) -> &mut ShardRecovery {
        let shard = queue.owner(self.shards.len() as u16);
        &mut self.shards[usize::from(shard.0)]
    }

    /// Queues an entry for its shard, in the compact form if that loses nothing.
    pub(super) fn push_entry(&mut self, entry: RecoveredEntry) {
        if !entry.key.queue.is_retention_queue() {
            self.messages += 1;
        }

        let key = entry.key;
        let head = entry.head;
        let length = entry.content.length();
        let entry = if entry == plain(key, head, length) {
            Entry::Plain {
                sequence: key.sequence,
                head,
                length,
            }
        } else {
            Entry::Other(Box::new(entry))
        };

        let pages = &mut self.owner(key.queue).pages;
        match pages.back_mut() {
            Some((queue, page)) if *queue == key.queue && page.len() < PAGE_ENTRIES => {
                page.push_back(entry)
            }
            _ => pages.push_back((key.queue, [entry].into())),
        }
    }

    pub(super) fn extend(&mut self, items: impl IntoIterator<Item = Recovered>) {
        for item in items {
            self.push(item);
        }
    }

    /// Passes an item to the shards that need it.
    pub(super) fn push(&mut self, item: Recovered) {
        match item {
            Recovered::Entry(entry) => self.push_entry(*entry),

            // Every shard needs the definitions.
            Recovered::Queue { .. } | Recovered::NextQueueId(_) => {
                for shard in &mut self.shards {
                    shard.queues.push_back(item.clone());
                }
            }
            Recovered::Meta(_) => {
                for shard in &mut self.shards {
                    shard.rest.push_back(item.clone());
                }
            }

            Recovered::Branch(_) | Recovered::Completed { .. } | Recovered::Session(_) => {
                self.shards[0].rest.push_back(item);
            }

            // The rest goes to the shard that owns the queue.
            Recovered::Page(ref page) => {
                if !page.queue.is_retention_queue() {
                    self.messages += page.count();
                }
                self.owner(page.queue).rest.push_back(item);
            }
            Recovered::BranchOp(ref op) => self.owner(op.queue).rest.push_back(item),
            Recovered::Producer(ref producer) => self.owner(producer.queue).rest.push_back(item),
            Recovered::Lane(ref lane) => self.owner(lane.id.queue).rest.push_back(item),
            Recovered::DuplicateId { queue, .. } | Recovered::Origins { queue, .. } => {
                self.owner(queue).rest.push_back(item);
            }
        }
    }
}
