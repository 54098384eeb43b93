//! Large bodies, which stream into and out of files of their own.

use super::spools::Spools;
use crate::mail::{
    Answer, Body, CommandStep, LanesMail, LargeEvent, LinkRef, LinksMail, ProducerSignal,
    QueuesMail, ReplayMail,
};
use crate::outbox::Outbox;
use bytes::Bytes;
use packhorse_model::{EntryKey, LargeId, QueueId, ShardId, SortedMap};
use packhorse_store::{LargeOp, LoadLarge, Store};

/// Who waits for a file operation: a link, the lanes of a queue, or an operator's command.
#[derive(Clone, Copy)]
pub enum Client {
    /// A client's link.
    Link(LinkRef),
    /// The connection that writes a spool, or the producer that reads one.
    Spool(LinkRef),
    /// The lanes of this queue.
    Lanes(QueueId),
    /// A queue that needs the fields of this entry.
    Prefix(EntryKey),
    /// The retained list of this queue.
    Retained(QueueId),
    /// The operator's command with this id.
    Command(u64),
    /// The job with this id that writes a file, or the request with this token that reads one.
    Replay(u64),
}

impl Client {
    fn answer_read(self, token: u64, bytes: Option<Bytes>, outbox: &mut Outbox) {
        match self {
            Client::Command(id) => outbox.post(CommandStep::Chunk(bytes).of(id)),
            Client::Replay(request) => outbox.post(ReplayMail::FileRead(request, bytes).into()),
            Client::Link(link) => outbox.answer(link, Answer::LargeLoaded(bytes)),
            Client::Spool(link) => signal_backlog(link, ProducerSignal::SpoolRead(bytes), outbox),
            Client::Lanes(queue) => outbox.post(Body::Lanes(LanesMail::Large(
                queue,
                LargeEvent::Read(token, bytes),
            ))),
            Client::Retained(queue) => {
                outbox.post(Body::Queues(QueuesMail::RetainedRead(queue, bytes)))
            }
            Client::Prefix(key) => outbox.post(Body::Queues(QueuesMail::PrefixRead(key, bytes))),
        }
    }
}

/// Sends a signal that reaches a producer's backlog even if its connection has ended.
fn signal_backlog(link: LinkRef, signal: ProducerSignal, outbox: &mut Outbox) {
    outbox.post(Body::Links(LinksMail::Backlog { link, signal }));
}

impl From<LinkRef> for Client {
    fn from(link: LinkRef) -> Client {
        Client::Link(link)
    }
}

impl From<QueueId> for Client {
    fn from(queue: QueueId) -> Client {
        Client::Lanes(queue)
    }
}

/// Pending file operations, and who waits for their results.
#[derive(Default)]
pub struct LargeBodies {
    /// The run and the shard, which make file ids unique across restarts.
    id_prefix: u64,
    files_created: u32,
    last_token: u64,
    writes: Vec<LargeOp>,
    pub(super) reads: Vec<LoadLarge>,
    /// Who waits for each file that is being written, by the file's id.
    writers: SortedMap<u64, Client>,
    /// Who waits for each read, by its token.
    pub(super) readers: SortedMap<u64, Client>,
    /// Chunks that were in memory already, for the next turn.
    deferred: Vec<(Client, Bytes)>,
    pub(super) spools: Spools,
}

impl LargeBodies {
    pub(super) fn new(run: u64, shard: ShardId) -> LargeBodies {
        LargeBodies {
            // A file id has 24 bits for the run, 8 for the shard, and 32 for a counter.
            id_prefix: run << 40 | u64::from(shard.0) << 32,
            ..LargeBodies::default()
        }
    }

    /// Creates a file whose progress is reported to `writer`.
    pub fn create(&mut self, writer: impl Into<Client>) -> LargeId {
        self.files_created += 1;
        let id = LargeId(self.id_prefix | u64::from(self.files_created));
        self.writers.insert(id.0, writer.into());
        self.writes.push(LargeOp::Begin { id });
        id
    }

    pub fn append(&mut self, id: LargeId, bytes: Bytes) {
        self.writes.push(LargeOp::Chunk { id, bytes });
    }

    /// Syncs the complete file.
    pub fn finish(&mut self, id: LargeId) {
        self.writes.push(LargeOp::End { id });
    }

    /// Removes a file that no entry refers to.
    pub fn abort(&mut self, id: LargeId) {
        self.writers.remove(&id.0);
        self.writes.push(LargeOp::Abort { id });
    }

    /// Requests a range of a file. Returns the token that identifies the result.
    pub fn read(
        &mut self,
        reader: impl Into<Client>,
        id: LargeId,
        offset: u64,
        length: u32,
    ) -> u64 {
        let read = self.register_read(reader.into(), id, offset, length);
        self.reads.push(read);
        self.last_token
    }

    pub(super) fn register_read(
        &mut self,
        reader: Client,
        id: LargeId,
        offset: u64,
        length: u32,
    ) -> LoadLarge {
        self.last_token += 1;
        self.readers.insert(self.last_token, reader);
        LoadLarge {
            token: self.last_token,
            id,
            offset,
            length,
        }
    }

    /// Answers a read from memory in the next turn, so that a long conversion does not hold up the
    /// shard.
    pub fn defer(&mut self, reader: impl Into<Client>, chunk: Bytes) {
        self.deferred.push((reader.into(), chunk));
    }

    pub fn answer_deferred(&mut self, outbox: &mut Outbox) {
        for (reader, chunk) in self.deferred.drain(..) {
            reader.answer_read(0, Some(chunk), outbox);
        }
    }

    pub fn on_written(&mut self, id: LargeId, written: u64, outbox: &mut Outbox) {
        match self.writers.get(&id.0).copied() {
            Some(Client::Link(link)) => {
                signal_backlog(link, ProducerSignal::LargeWritten { id, written }, outbox)
            }
            Some(Client::Replay(job)) => outbox.post(
                ReplayMail::FileWritten {
                    job,
                    bytes: written,
                }
                .into(),
            ),
            Some(Client::Spool(origin)) => {
                self.on_spool_written(origin.connection, id, written);
                outbox.answer(origin, Answer::Producer(ProducerSignal::StoreChanged));
            }
            Some(Client::Lanes(queue)) => outbox.post(Body::Lanes(LanesMail::Large(
                queue,
                LargeEvent::Written(id, written),
            ))),
            Some(Client::Prefix(_) | Client::Retained(_) | Client::Command(_)) | None => {}
        }
    }

    pub fn on_synced(&mut self, id: LargeId, outbox: &mut Outbox) {
        match self.writers.remove(&id.0) {
            Some(Client::Replay(job)) => outbox.post(ReplayMail::FileSynced { job }.into()),
            Some(Client::Command(command)) => outbox.post(CommandStep::FileSynced(id).of(command)),
            Some(Client::Link(link)) => {
                signal_backlog(link, ProducerSignal::LargeSynced(id), outbox)
            }
            Some(Client::Lanes(queue)) => {
                outbox.post(Body::Lanes(LanesMail::Large(queue, LargeEvent::Synced(id))))
            }
            Some(Client::Prefix(_) | Client::Retained(_) | Client::Spool(_)) | None => {}
        }
    }

    pub fn on_read(&mut self, token: u64, bytes: Option<Bytes>, outbox: &mut Outbox) {
        if let Some(reader) = self.readers.remove(&token) {
            reader.answer_read(token, bytes, outbox);
        }
    }

    pub(super) fn submit(&mut self, store: &mut impl Store) {
        for op in self.writes.drain(..) {
            store.large(op);
        }
        for read in self.reads.drain(..) {
            store.load_large(read);
        }
    }

    pub(super) fn has_unsubmitted(&self) -> bool {
        !self.writes.is_empty() || !self.reads.is_empty() || !self.deferred.is_empty()
    }

    pub(super) fn transfers(&self) -> usize {
        self.writers.len() + self.readers.len() + self.deferred.len()
    }
}
