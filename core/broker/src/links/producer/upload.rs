//! A large message on its way into its files. Each queue that may get a copy needs a file of its own.

use super::Producer;
use crate::content::fields_length;
use crate::error::Error;
use crate::links::Broker;
use crate::mail::Payload;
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
    pub(crate) fn write_large(&mut self, from: &mut Producer, bytes: Bytes) -> Result<(), Error> {
        let count = from.upload.as_ref().map_or_else(|| from.most_copies(self), |upload| upload.files.len());
        if !self.cx.storage.can_store((bytes.len() * count) as u64) {
            return Err(Error::disk_full());
        }
        let large = self.cx.storage.large();
        let upload = from.upload.get_or_insert_with(|| {
            let files = (0..count).map(|_| large.create(from.link)).collect();
            let fields = Bytes::copy_from_slice(&bytes[..fields_length(&bytes).unwrap_or(bytes.len())]);
            Box::new(Upload { files, fields, submitted: 0, written: 0 })
        });
        upload.submitted += bytes.len() as u64;
        upload.files.iter().for_each(|file| large.append(*file, bytes.clone()));
        Ok(())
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
            upload.files.iter().for_each(|file| self.cx.storage.large().abort(*file));
        }
    }
}
