//! Reads a slice of a queue's messages. Bodies that come from the store bypass the queue and the
//! cache.

use super::{Executor, Step, not_found};
use bytes::Bytes;
use packhorse_content::FIELDS_BYTES;
use packhorse_engine::command::{
    Command, Holder, MessageCommand, MessageReply, MessageReport, Refusal, Reply, Scan, Slice,
};
use packhorse_engine::storage::Client;
use packhorse_model::{Content, DeadLetter, LargeId, Sequence, SortedMap};
use packhorse_queue::entry::State;
use packhorse_queue::{EntryView, Queue};
use packhorse_session::services::routed_letter;
use packhorse_store::Loaded;

/// Maximum entries that one slice looks at.
const SLICE_ENTRIES: u64 = 8192;
/// Maximum messages in one slice.
const SLICE_MESSAGES: usize = 1024;
/// A slice ends with the message that takes its content to this size.
const SLICE_BYTES: u64 = 1 << 20;
/// Size of one read from a large message's file.
const CHUNK_BYTES: u64 = 256 << 10;

/// The reply that a slice is read for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Purpose {
    Scan,
    ExplainMessage,
    ExplainQueue,
}

/// A slice that waits for content.
#[derive(Debug)]
pub(super) struct Reading {
    slice: Slice,
    scan: Scan,
    purpose: Purpose,
    /// The priority level of each message whose body is not cached.
    bodies: SortedMap<Sequence, u8>,
    files: Vec<FileRead>,
}

#[derive(Debug)]
struct FileRead {
    sequence: Sequence,
    file: LargeId,
    wanted: u64,
    bytes: Vec<u8>,
}

impl Reading {
    fn fill(&mut self, sequence: Sequence, content: Bytes) {
        if let Ok(index) = self
            .slice
            .messages
            .binary_search_by_key(&sequence, |message| message.sequence)
        {
            self.slice.messages[index].content = Some(content);
        }
    }
}

fn includes(scan: &Scan, entry: &EntryView<'_>) -> bool {
    let letter = entry
        .overlay
        .and_then(|overlay| overlay.dead_letter.as_deref());

    // Without a list of states, a scan includes the entries that count toward the queue's depth.
    let has_state = if scan.states.is_empty() {
        entry.state.in_depth()
    } else {
        scan.states.contains(&entry.state)
    };

    // Without a record, only the content shows whether the message is a dead letter.
    has_state && (letter.is_none() || allows_letter(scan, letter))
}

/// Returns whether a message with this death passes the scan's `reason` and `origin`.
fn allows_letter(scan: &Scan, letter: Option<&DeadLetter>) -> bool {
    let allows = |wanted: &Option<String>, actual: Option<&str>| {
        wanted.is_none() || wanted.as_deref() == actual
    };
    allows(&scan.reason, letter.map(|letter| letter.reason.as_str()))
        && allows(&scan.origin, letter.map(|letter| letter.address.as_str()))
}

/// Returns how much of a message the scan must read.
fn bytes_to_read(scan: &Scan, message: &MessageReport) -> u64 {
    let needs_letter = scan.finds_dead_letters || scan.reason.is_some() || scan.origin.is_some();
    if needs_letter && message.dead_letter().is_none() {
        scan.content_bytes.max(FIELDS_BYTES.into())
    } else {
        scan.content_bytes
    }
}

/// Recognizes the letters of dead-letter exchanges, and applies the scan's conditions to them.
fn select_letters(scan: &Scan, slice: &mut Slice) {
    for message in &mut slice.messages {
        if message.dead_letter().is_none()
            && let Some(start) = &message.content
        {
            message.routed_letter =
                routed_letter(&message.head, start, &slice.queue.name).map(Box::new);
        }
        // A user who has asked for no content may lack the right to see it.
        if scan.content_bytes == 0 {
            message.content = None;
        }
    }
    slice
        .messages
        .retain(|message| allows_letter(scan, message.dead_letter()));
}

impl Executor<'_> {
    /// Keeps the first entries of a slice in memory. Returns `false` if some must be paged in
    /// first.
    fn pin_slice(
        &mut self,
        id: u64,
        name: &str,
        scan: &Scan,
        purpose: Purpose,
    ) -> Result<bool, Refusal> {
        let queue = self.local_queue(name)?;
        let resident = queue
            .indexed()
            .entries(scan.from)
            .next()
            .map(|entry| entry.sequence);
        let first = resident
            .into_iter()
            .chain(queue.indexed().first_paged(scan.from))
            .min()
            .unwrap_or(scan.below);

        let retry = || Command::Messages {
            queue: name.into(),
            command: match purpose {
                Purpose::Scan => MessageCommand::Scan(scan.clone()),
                Purpose::ExplainMessage => MessageCommand::Explain(Some(scan.from)),
                Purpose::ExplainQueue => MessageCommand::Explain(None),
            },
        };
        let below = scan.below.min(queue.entries().next_sequence());
        let sequences = (first..below).take(SLICE_MESSAGES);
        let queue = queue.id();
        Ok(self.queues.pin(self.cx, id, queue, sequences, retry))
    }

    /// Lists the next slice of the messages that `scan` selects. Takes their content from the cache
    /// where possible, and reads the rest from the store before it replies.
    pub(super) fn scan(&mut self, id: u64, name: &str, scan: &Scan, purpose: Purpose) -> Step {
        if !self.pin_slice(id, name, scan, purpose)? {
            return Ok(None);
        }

        self.cx.storage.seal_volatile();
        let queue = self.local_queue(name)?;
        let mut slice = Slice {
            queue: self.queue_report(queue),
            messages: Vec::new(),
            scanned: 0,
            // The slice ends before the first entry that is not in memory.
            next: queue
                .indexed()
                .first_paged(scan.from)
                .filter(|paged| *paged < scan.below),
            end: queue.entries().next_sequence(),
        };

        let mut bodies = SortedMap::default();
        let mut files = Vec::new();
        let mut bytes = 0;
        let below = slice.next.unwrap_or(scan.below);
        for entry in queue
            .indexed()
            .entries(scan.from)
            .take_while(|entry| entry.sequence < below)
        {
            if slice.messages.len() >= scan.limit.min(SLICE_MESSAGES)
                || slice.scanned >= SLICE_ENTRIES
                || bytes >= SLICE_BYTES
            {
                slice.next = Some(entry.sequence);
                break;
            }

            slice.scanned += 1;
            // A lent message is listed on the node that has borrowed it.
            let is_lent = entry.state == State::Moving
                && queue.lanes().loan_lane_of(entry.sequence).is_some();
            if is_lent || !includes(scan, &entry) {
                continue;
            }

            let mut message = self.message_report(queue, &entry);
            let content_bytes = bytes_to_read(scan, &message);
            match entry.content {
                _ if content_bytes == 0 => {}
                Content::Body(place) => {
                    bytes += message.bytes;
                    message.content = self.cx.storage.cache().get(place);
                    if message.content.is_none() {
                        bodies.insert(entry.sequence, entry.head.level());
                    }
                }
                Content::Large { id: file, length } => {
                    let wanted = length.min(content_bytes);
                    bytes += wanted;
                    files.push(FileRead {
                        sequence: entry.sequence,
                        file,
                        wanted,
                        bytes: Vec::with_capacity(wanted as usize),
                    });
                }
            }
            slice.messages.push(message);
        }

        let reading = Reading {
            slice,
            scan: scan.clone(),
            purpose,
            bodies,
            files,
        };
        self.read_next(id, reading)
    }

    fn message_report(&self, queue: &Queue, entry: &EntryView<'_>) -> MessageReport {
        let now_ms = self.cx.broker_ms();
        MessageReport {
            sequence: entry.sequence,
            state: entry.state,
            head: entry.head,
            bytes: entry.content.length(),
            content: None,
            deliveries: entry.deliveries,
            attempts: entry.attempts,
            overlay: entry.overlay.cloned().unwrap_or_default(),
            routed_letter: None,
            holder: self.holder(entry),
            due_in_ms: queue
                .indexed()
                .due_ms(entry.head.level(), entry.sequence)
                .map(|due_ms| due_ms.saturating_sub(now_ms)),
            now_ms,
        }
    }

    pub(super) fn holder(&self, entry: &EntryView<'_>) -> Option<Holder> {
        let (consumer, since_ms) = entry.holder?;
        let held_ms = self.cx.broker_ms().saturating_sub(since_ms);
        Some(Holder {
            link: self.queues.link_of(consumer)?.id(),
            sequence: entry.sequence,
            held_ms,
        })
    }

    /// Asks for the next missing content, or replies if there is none.
    fn read_next(&mut self, id: u64, reading: Reading) -> Step {
        if let Some((&from, &level)) = reading.bodies.first_key_value() {
            // One load reads from a single priority level.
            let count = reading
                .bodies
                .values()
                .filter(|other| **other == level)
                .count();
            self.cx
                .storage
                .peek(id, reading.slice.queue.id, level, from, count as u32);
        } else if let Some(FileRead {
            file,
            wanted,
            bytes,
            ..
        }) = reading.files.last()
        {
            let offset = bytes.len() as u64;
            self.cx.storage.large().read(
                Client::Command(id),
                *file,
                offset,
                CHUNK_BYTES.min(wanted - offset) as u32,
            );
        } else {
            return self.finish_scan(reading);
        }

        self.admin.readings.insert(id, reading);
        Ok(None)
    }

    pub(super) fn on_peeked(&mut self, id: u64, loaded: &Loaded) -> Step {
        let Some(mut reading) = self.admin.readings.remove(&id) else {
            return Ok(None);
        };

        for body in &loaded.bodies {
            let is_wanted = reading.bodies.remove(&body.sequence).is_some();
            if is_wanted && let Some((offset, length)) = body.range {
                // A copy, because a few small bodies must not keep whole buffers in memory.
                let content =
                    Bytes::copy_from_slice(&loaded.buffer[offset as usize..][..length as usize]);
                reading.fill(body.sequence, content);
            }
        }

        // Stop waiting for the bodies that the store has skipped. It omits messages that are gone
        // or that an in-doubt branch holds.
        let last = loaded
            .bodies
            .last()
            .map_or(loaded.load.from, |body| body.sequence);
        reading
            .bodies
            .retain(|sequence, level| *sequence > last || *level != loaded.load.level);
        self.read_next(id, reading)
    }

    /// Adds a chunk to the large message that is being read, and continues the scan. If the read
    /// has failed or the file ends early, that message stays without content.
    pub(super) fn on_chunk(&mut self, id: u64, chunk: Option<Bytes>) -> Step {
        let Some(mut reading) = self.admin.readings.remove(&id) else {
            return Ok(None);
        };
        if let Some(mut read) = reading.files.pop()
            && let Some(chunk) = chunk
            && !chunk.is_empty()
        {
            read.bytes.extend_from_slice(&chunk);
            if (read.bytes.len() as u64) < read.wanted {
                reading.files.push(read);
            } else {
                reading.fill(read.sequence, read.bytes.into());
            }
        }
        self.read_next(id, reading)
    }

    fn finish_scan(&self, reading: Reading) -> Step {
        let Reading {
            mut slice,
            scan,
            purpose,
            ..
        } = reading;
        let queue = self
            .queues
            .get(slice.queue.id)
            .ok_or_else(|| not_found(&slice.queue.name))?;

        // Drop the messages that were consumed during the read. They have no content, and would
        // otherwise look damaged.
        slice.messages.retain(|message| {
            message.content.is_some()
                || queue.indexed().entry(message.sequence).is_some()
                || queue.indexed().is_paged(message.sequence)
        });
        select_letters(&scan, &mut slice);

        Ok(Some(Reply::Messages(match purpose {
            Purpose::Scan => MessageReply::Slice(Box::new(slice)),
            Purpose::ExplainMessage => {
                MessageReply::Diagnosis(Box::new(self.diagnose_message(queue, slice)?))
            }
            Purpose::ExplainQueue => {
                MessageReply::Diagnosis(Box::new(self.diagnose_queue(queue, slice)))
            }
        })))
    }
}
