//! A large message on its way into its file.

use super::Producer;
use super::routed::mark_start;
use crate::links::relay::{Addressee, Delayed};
use crate::links::{Broker, TxnWork};
use bytes::Bytes;
use packhorse_content::fields_length;
use packhorse_engine::error::Error;
use packhorse_engine::mail::{LinkRef, Payload, Principal};
use packhorse_model::LargeId;
use std::sync::Arc;

/// How many files a large message with several destinations gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Files {
    /// All copies share one file.
    Shared,
    /// Each copy has its own. A transaction needs that, because each queue removes the file of a
    /// staged message that it drops.
    PerCopy,
}

impl Files {
    /// Chooses for a message that has yet to say whether it belongs to one of these transactions.
    pub(crate) fn for_connection(txns: &TxnWork) -> Files {
        if txns.active().next().is_some() {
            Files::PerCopy
        } else {
            Files::Shared
        }
    }
}

/// Who sends a large message, and where it may go.
#[derive(Debug)]
pub(super) struct Sending {
    link: LinkRef,
    user: Principal,
    to: Addressee,
    files: Files,
}

impl Producer {
    /// Describes the message that is arriving.
    pub(super) fn sending(&self, files: Files) -> Sending {
        let to = self
            .relay
            .as_ref()
            .and_then(|relay| relay.next.clone().or_else(|| relay.fixed.clone()));
        Sending {
            link: self.link,
            user: self.user.clone(),
            to: to.unwrap_or(Addressee::of_route(self.route, self.is_qualified)),
            files,
        }
    }
}

#[derive(Debug)]
pub(super) struct Upload {
    /// The files that no message has taken yet.
    pub(super) files: Vec<LargeId>,
    /// What precedes the message's body.
    pub(super) fields: Bytes,
    /// Set if an exchange delays the message.
    pub(super) delayed: Option<Arc<Delayed>>,
    submitted: u64,
    written: u64,
}

impl Upload {
    /// Creates the files. `start` is the first piece of the message, with all of its fields.
    /// Returns what must be appended in its place.
    pub(super) fn create(
        broker: &mut Broker<'_>,
        sending: &Sending,
        start: Bytes,
    ) -> (Upload, Bytes) {
        let (start, delayed) = mark_start(broker, &sending.user, &sending.to, start);
        let count = match (sending.files, &delayed) {
            (Files::Shared, _) => 1,
            (Files::PerCopy, Some(delayed)) => broker.most_targets(&delayed.addresses(broker)),
            (Files::PerCopy, None) => broker.most_targets(&broker.addresses_of(&sending.to)),
        };

        let files = (0..count)
            .map(|_| broker.cx.storage.large().create(sending.link))
            .collect();
        let fields = Bytes::copy_from_slice(&start[..fields_length(&start).unwrap_or(start.len())]);
        (
            Upload {
                files,
                fields,
                delayed,
                submitted: 0,
                written: 0,
            },
            start,
        )
    }

    pub(super) fn append(&mut self, broker: &mut Broker<'_>, bytes: Bytes) -> Result<(), Error> {
        if !broker
            .cx
            .storage
            .can_store((bytes.len() * self.files.len()) as u64)
        {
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
    /// Appends to the producer's large message. The first piece begins it, and must have all of its
    /// fields. After an error, call [`Broker::abort_large`].
    pub(crate) fn write_large(
        &mut self,
        from: &mut Producer,
        bytes: Bytes,
        files: Files,
    ) -> Result<(), Error> {
        if let Some(upload) = &mut from.upload {
            return upload.append(self, bytes);
        }

        let sending = from.sending(files);
        let (upload, start) = Upload::create(self, &sending, bytes);
        from.upload.insert(Box::new(upload)).append(self, start)
    }

    /// Completes the producer's large message. The payload must be passed to [`Broker::publish`]
    /// next.
    pub(crate) fn finish_large(&mut self, from: &mut Producer) -> Payload<'static> {
        let upload = from.upload.as_mut().expect("a large message was begun");
        let id = upload.files.pop().expect("a large message has a file");
        self.cx.storage.large().finish(id);
        Payload::Large {
            id,
            length: upload.submitted,
        }
    }

    /// Discards the producer's incomplete files, if there are any.
    pub(crate) fn abort_large(&mut self, from: &mut Producer) {
        if let Some(upload) = from.upload.take() {
            upload.abort(self);
        }
    }
}
