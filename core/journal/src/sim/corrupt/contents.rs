//! Everything that a broker would get from a store, read through an ordinary start and ordinary
//! loads.

use crate::repair::driver::Driver;
use crate::sim::SimDisk;
use crate::{JournalError, Log, Options, Safeguards, Startup, recover};
use bytes::Bytes;
use packhorse_model::{Content, EntryKey, Now, QueueId, QueueName, ShardId, TxnId, Xid};
use packhorse_store::{
    Event, Load, LoadLarge, Recovered, RecoveredEntry, RecoveredWork, Remember, UncleanExit,
};
use std::collections::{BTreeMap, BTreeSet};

const SHARD: ShardId = ShardId(0);
pub(super) const NOW: Now = Now {
    mono_us: 0,
    wall_ms: 1_800_000_000_000,
};

/// A message in a queue, or one that a branch adds.
pub(super) type Key = (Option<Xid>, EntryKey);

#[derive(Debug, Default, PartialEq)]
pub(super) struct Contents {
    pub(super) names: BTreeMap<QueueId, QueueName>,
    /// The content is `None` if the store reports it as damaged.
    pub(super) messages: BTreeMap<Key, (RecoveredEntry, Option<Bytes>)>,
    /// Facts that the loss of a message does not affect, in their `Debug` form.
    pub(super) facts: BTreeSet<String>,
    /// The facts that the loss of a message does affect: branches, lanes and origins.
    pub(super) dependent_facts: BTreeSet<String>,
}

pub(super) fn options(seed: u64) -> Options {
    Options {
        segment_bytes: 16 * 1024,
        spare_segments: 0,
        remember: Remember::unexpiring(),
        ..Options::new(1, seed)
    }
}

impl Contents {
    /// Opens the store, and collects its recovered state with the content of every message.
    pub(super) fn read(
        mut disk: SimDisk,
        verify_large_files: bool,
    ) -> Result<Contents, JournalError> {
        let safeguards = Safeguards {
            verify_large_files,
            ..Safeguards::default()
        };
        let startup = Startup {
            safeguards,
            exit: UncleanExit::Kill,
            predecessor: None,
        };
        let log = recover(&mut disk, &options(7), NOW, startup)?.log;
        let mut driver = Driver {
            log,
            disk: &mut disk,
            now: NOW,
        };

        let mut all = Vec::new();
        while driver.log.recover(SHARD, usize::MAX, &mut all) {}
        let xid = |txn| {
            all.iter().find_map(|fact| match fact {
                Recovered::Branch(branch) if branch.txn == txn => Some(branch.xid.clone()),
                _ => None,
            })
        };

        let mut contents = Contents::default();
        for fact in all.iter().cloned() {
            match fact {
                Recovered::Queue {
                    id, name, settings, ..
                } => {
                    contents
                        .facts
                        .insert(format!("{id:?} {name:?} {settings:?}"));
                    contents.names.insert(id, name);
                }
                Recovered::Entry(entry) => {
                    let content = load(&mut driver, None, &entry)?;
                    let entry = RecoveredEntry {
                        suspect: None,
                        ..*entry
                    };
                    contents
                        .messages
                        .insert((None, entry.key), (entry, content));
                }
                Recovered::BranchOp(op) => {
                    contents.dependent_facts.insert(format!("{op:?}"));
                    let RecoveredWork::Enqueue {
                        index,
                        head,
                        content,
                    } = op.op
                    else {
                        continue;
                    };
                    let key = EntryKey {
                        queue: op.queue,
                        sequence: index.into(),
                    };
                    let entry = RecoveredEntry {
                        key,
                        head,
                        content,
                        deliveries: 0,
                        attempts: 0,
                        suspect: None,
                        overlay: None,
                    };
                    let content = load(&mut driver, Some(op.txn), &entry)?;
                    contents
                        .messages
                        .insert((xid(op.txn), key), (entry, content));
                }
                Recovered::Branch(_) | Recovered::Lane(_) | Recovered::Origins { .. } => {
                    contents.dependent_facts.insert(format!("{fact:?}"));
                }
                Recovered::Session(session) => contents.facts.extend(
                    session
                        .latest_commits()
                        .map(|session| format!("{session:?}")),
                ),
                Recovered::Meta(meta) => {
                    contents.facts.insert(format!("{meta:?} {:?}", meta.value));
                }
                fact => {
                    contents.facts.insert(format!("{fact:?}"));
                }
            }
        }
        Ok(contents)
    }
}

/// Loads a message's content, or returns `None` if it is damaged. `txn` is the branch that adds it.
fn load(
    driver: &mut Driver<'_>,
    txn: Option<TxnId>,
    entry: &RecoveredEntry,
) -> Result<Option<Bytes>, JournalError> {
    let EntryKey { queue, sequence } = entry.key;
    match entry.content {
        Content::Large { id, length } => driver.log.load_large(
            SHARD,
            LoadLarge {
                token: 0,
                id,
                offset: 0,
                length: length as u32,
            },
        ),
        Content::Body(_) => driver.log.export(
            SHARD,
            Load {
                queue,
                level: 0,
                from: sequence,
                count: 1,
                bytes: 1,
            },
            txn,
        ),
    }

    driver.run_until(Log::quiet)?;
    let mut events = Vec::new();
    driver.log.poll(SHARD, &mut events);
    Ok(events.into_iter().find_map(|event| match event {
        // The broker treats a short answer as damage.
        Event::LargeLoaded { bytes, .. } => {
            bytes.filter(|bytes| bytes.len() as u64 == entry.content.length())
        }
        Event::Loaded(loaded) => {
            let (at, length) = loaded
                .bodies
                .iter()
                .find(|body| body.sequence == sequence)?
                .range?;
            Some(loaded.buffer.slice(at as usize..(at + length) as usize))
        }
        _ => None,
    }))
}
