//! Brings a spooled body into its stored form, chunk by chunk, while its message waits in the
//! producer's backlog.

use super::upload::{Sending, Upload};
use super::{
    BUFFERED_BYTES, Backlogged, LARGE_FROM_BYTES, Plan, Producer, Publish, Published, Resumed,
};
use crate::links::relay::Addressee;
use crate::links::{Broker, SpoolReader, TxnWork};
use bytes::Bytes;
use packhorse_content::stream::{ImportStep, Importer};
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::{LinkRef, Payload};
use packhorse_model::LargeId;
use std::task::Poll;

#[derive(Debug)]
enum Read {
    Idle,
    Pending,
    /// `None` if the file is unreadable.
    Done(Option<Bytes>),
}

/// Where the stored form goes.
#[derive(Debug)]
enum Output {
    /// A message may turn out to be small, because Core takes two bytes for each letter.
    Memory(Vec<u8>),
    Files(Upload),
}

#[derive(Debug)]
pub(super) struct Import {
    /// The destination that the message has named, if its producer is a relay.
    addressee: Option<Addressee>,
    sending: Sending,
    body: SpoolReader,
    importer: Importer,
    read: Read,
    output: Output,
}

impl Import {
    pub(super) fn on_read(&mut self, chunk: Option<Bytes>) {
        self.read = Read::Done(chunk);
    }

    pub(super) fn on_written(&mut self, file: LargeId, written: u64) {
        if let Output::Files(upload) = &mut self.output {
            upload.on_written(file, written);
        }
    }

    /// Converts the chunk that has been read, and reads the next one unless the store is behind.
    fn poll(&mut self, broker: &mut Broker<'_>, link: LinkRef) -> Poll<Result<(), Error>> {
        if let Read::Done(chunk) = &mut self.read {
            let chunk = chunk.take();
            self.read = Read::Idle;
            self.convert(broker, chunk)?;
        }
        if self.importer.is_done() {
            return Poll::Ready(Ok(()));
        }

        let is_store_behind =
            matches!(&self.output, Output::Files(upload) if upload.unwritten() > BUFFERED_BYTES);
        if matches!(self.read, Read::Idle) && !is_store_behind {
            self.body.read(broker, link, self.importer.next_read());
            self.read = Read::Pending;
        }
        Poll::Pending
    }

    fn convert(&mut self, broker: &mut Broker<'_>, chunk: Option<Bytes>) -> Result<(), Error> {
        let range = self.importer.next_read();
        let Some(chunk) = chunk.filter(|chunk| chunk.len() as u64 == range.end - range.start)
        else {
            let text = format!(
                "the message's temporary file is unreadable at byte {}; send it again",
                range.start
            );
            return Err(Error::new(ErrorKind::RolledBack, text));
        };

        let bytes = match self.importer.push(chunk)? {
            ImportStep::Measuring => return Ok(()),
            ImportStep::Front {
                bytes,
                stored_length,
            } if stored_length > LARGE_FROM_BYTES as u64 => {
                let (upload, start) = Upload::create(broker, &self.sending, bytes);
                self.output = Output::Files(upload);
                start
            }
            ImportStep::Front { bytes, .. } | ImportStep::Body(bytes) => bytes,
        };
        match &mut self.output {
            Output::Memory(content) => content.extend_from_slice(&bytes),
            Output::Files(upload) => upload.append(broker, bytes)?,
        }
        Ok(())
    }

    pub(super) fn abort(self, broker: &mut Broker<'_>) {
        self.body.close(broker);
        if let Output::Files(upload) = self.output {
            upload.abort(broker);
        }
    }
}

impl Broker<'_> {
    /// As [`Broker::publish`], for a message whose payload `importer` makes from `body`. It is
    /// always backlogged.
    pub(crate) fn publish_spooled(
        &mut self,
        from: &mut Producer,
        txns: &mut TxnWork,
        message: Publish<'static>,
        body: SpoolReader,
        importer: Importer,
    ) -> Published {
        let sending = from.sending(message.files());
        let addressee = from.relay.as_mut().and_then(|relay| relay.next.take());
        let import = Import {
            addressee,
            sending,
            body,
            importer,
            read: Read::Idle,
            output: Output::Memory(Vec::new()),
        };

        self.add_to_backlog(from, txns, Plan::Import(Box::new(import)), message);
        Published::Pending
    }

    /// Advances the import at the front of the backlog. Returns the result of its message once it
    /// has one.
    pub(super) fn continue_import(
        &mut self,
        from: &mut Producer,
        txns: &mut TxnWork,
    ) -> Option<Resumed> {
        let Plan::Import(import) = &mut from.backlog.front_mut()?.to else {
            return None;
        };
        let Poll::Ready(converted) = import.poll(self, from.link) else {
            return None;
        };

        let Some(Backlogged {
            message,
            to: Plan::Import(import),
            position,
            ..
        }) = from.backlog.pop_front()
        else {
            unreachable!("the first message is being imported")
        };
        let Publish { confirm, txn, .. } = message;
        self.release_position(from.link, position);
        txns.count_backlog(txn, -1);
        if let Err(error) = converted {
            import.abort(self);
            self.discard(txns, &message, error.rollback_cause());
            return Some(Resumed {
                confirm,
                txn,
                result: Published::Refused(error),
            });
        }

        // The message may have to wait again, and must then stay ahead of the rest.
        let mut rest = std::mem::take(&mut from.backlog);
        let result = self.publish_imported(from, txns, message, *import);
        let is_backlogged = !from.backlog.is_empty();
        from.backlog.append(&mut rest);

        if is_backlogged {
            self.publish_backlog(from, txns)
        } else {
            Some(Resumed {
                confirm,
                txn,
                result,
            })
        }
    }

    fn publish_imported(
        &mut self,
        from: &mut Producer,
        txns: &mut TxnWork,
        message: Publish<'static>,
        import: Import,
    ) -> Published {
        import.body.close(self);
        if let Some(relay) = &mut from.relay {
            relay.next = import.addressee;
        }

        let payload = match import.output {
            Output::Memory(content) => Payload::Shared(content.into()),
            Output::Files(upload) => {
                assert!(
                    from.upload.is_none(),
                    "no message arrives while an earlier one is being imported"
                );
                from.upload = Some(Box::new(upload));
                self.finish_large(from)
            }
        };
        self.publish(from, txns, Publish { payload, ..message })
    }
}
