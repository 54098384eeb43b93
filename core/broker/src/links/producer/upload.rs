//! A large message on its way into its files. Each queue that may get a copy needs a file of its own.

use super::Producer;
use crate::content::fields_length;
use crate::error::Error;
use crate::links::Broker;
use crate::mail::{LinkRef, Payload};
use bytes::Bytes;
use packhorse_model::LargeId;

#[derive(Debug)]
pub(super) struct Upload {
    /// The files that no message has taken yet.
    pub(super) files: Vec<LargeId>,
    /// What precedes the message's body.
    pub(super) fields: Bytes,
    submitted: u64,
    written: u64,
}

impl Upload {
    /// Creates the files. `start` is the first piece of the message, with all of its fields, and is not written yet.
    pub(super) fn create(broker: &mut Broker<'_>, link: LinkRef, copies: usize, start: &[u8]) -> Upload {
        let files = (0..copies).map(|_| broker.cx.storage.large().create(link)).collect();
        let fields = Bytes::copy_from_slice(&start[..fields_length(start).unwrap_or(start.len())]);
        Upload { files, fields, submitted: 0, written: 0 }
    }

    pub(super) fn append(&mut self, broker: &mut Broker<'_>, bytes: Bytes) -> Result<(), Error> {
        if !broker.cx.storage.can_store((bytes.len() * self.files.len()) as u64) {
            return Err(Error::disk_full());
        }
        if bytes.is_empty() {
            return Ok(());
        }

        self.submitted += bytes.len() as u64;
        for file in &self.files {
            broker.cx.storage.large().append(*file, bytes.clone());
        }
        Ok(())
    }

    pub(super) fn abort(self, broker: &mut Broker<'_>) {
        for file in self.files {
            broker.cx.storage.large().abort(file);
        }
    }

    pub(super) fn unwritten(&self) -> u64 {
        (self.submitted - self.written) * self.files.len() as u64
    }

    pub(super) fn on_written(&mut self, file: LargeId, written: u64) {
        if self.files.last() == Some(&file) {
            self.written = written;
        }
    }
}

impl Broker<'_> {
    /// Appends to the producer's large message. The first piece begins it, and must have all of its fields.
    /// After an error, call [`Broker::abort_large`].
    pub(crate) fn write_large(&mut self, from: &mut Producer, bytes: Bytes) -> Result<(), Error> {
        let upload = match from.upload.take() {
            Some(upload) => upload,
            None => {
                let copies = from.most_copies(self);
                Box::new(Upload::create(self, from.link, copies, &bytes))
            }
        };
        from.upload.insert(upload).append(self, bytes)
    }

    /// Completes the producer's large message. The payload must be passed to [`Broker::publish`] next.
    pub(crate) fn finish_large(&mut self, from: &mut Producer) -> Payload<'static> {
        let upload = from.upload.as_mut().expect("a large message was begun");
        let id = upload.files.pop().expect("a large message has a file");
        self.cx.storage.large().finish(id);
        Payload::Large { id, length: upload.submitted }
    }

    /// Discards the producer's incomplete files, if there are any.
    pub(crate) fn abort_large(&mut self, from: &mut Producer) {
        if let Some(upload) = from.upload.take() {
            upload.abort(self);
        }
    }
}
