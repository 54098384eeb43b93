//! Deliveries that are read and sent in chunks, and the conversion of content for a consumer's protocol.

use super::{Consumer, DeliveryId};
use crate::content;
use crate::content::stream::{CHUNK_BYTES, Converter, Progress, Target};
use crate::error::Error;
use crate::io::Level;
use crate::links::Broker;
use crate::mail::{Deliver, Request};
use bytes::Bytes;
use packhorse_model::{Content, LargeId, Outcome};
use packhorse_queue::DeliveryKey;
use std::ops::Range;

#[derive(Debug)]
enum Source {
    File(LargeId),
    /// A file that is read whole before anything is sent, and the chunks so far.
    Preloading(LargeId, Vec<u8>),
    Memory(Bytes),
}

/// A message that is being read.
#[derive(Debug)]
pub(super) struct Download {
    source: Source,
    /// The length of the stored content.
    length: u64,
    key: DeliveryKey,
    delivery: Option<DeliveryId>,
    /// Where the next chunk starts, unless the converter decides that.
    offset: u64,
    converter: Option<Converter>,
    is_reading: bool,
}

impl Download {
    pub(super) fn of_file(file: LargeId, length: u64, key: DeliveryKey, delivery: Option<DeliveryId>) -> Box<Download> {
        Download::new(Source::File(file), length, key, delivery)
    }

    fn new(source: Source, length: u64, key: DeliveryKey, delivery: Option<DeliveryId>) -> Box<Download> {
        Box::new(Download { source, length, key, delivery, offset: 0, converter: None, is_reading: false })
    }

    pub(super) fn is_reading(&self) -> bool {
        self.is_reading
    }

    fn has_unread(&self) -> bool {
        self.converter.as_ref().map_or(self.offset < self.length, |converter| !converter.is_done())
    }

    fn next_read(&self) -> Range<u64> {
        match &self.converter {
            Some(converter) if !matches!(self.source, Source::Preloading(..)) => converter.next_read(),
            _ => self.offset..self.length.min(self.offset + CHUNK_BYTES),
        }
    }

    fn push(&mut self, chunk: Bytes) -> Result<Progress, Error> {
        self.is_reading = false;
        self.offset += chunk.len() as u64;
        if let Source::Preloading(_, content) = &mut self.source {
            content.extend_from_slice(&chunk);
            if self.offset == self.length {
                self.source = Source::Memory(std::mem::take(content).into());
            }
            return Ok(Progress::Preparing);
        }
        match &mut self.converter {
            Some(converter) => Ok(converter.push(&chunk)?),
            None => Ok(Progress::Chunk(chunk)),
        }
    }
}

impl Consumer {
    /// Returns whether more chunks of the current message follow.
    pub(crate) fn has_unread(&self) -> bool {
        self.download.as_ref().is_some_and(|download| download.has_unread())
    }
}

impl Broker<'_> {
    /// Replaces a body of another format with its AMQP form, before the delivery begins.
    ///
    /// Returns false if that needs [`Broker::begin_conversion`], and `None` if the message was dead-lettered instead.
    #[inline(never)]
    pub(crate) fn convert_to_amqp10(&mut self, of: &mut Consumer, deliver: &mut Deliver) -> Option<bool> {
        let Content::Body(place) = &mut deliver.content else { return Some(false) };
        let converted = content::to_amqp10(&deliver.head, deliver.body.as_deref().unwrap_or_else(|| self.body(*place)));
        let converted = converted
            .map_err(Error::from)
            .inspect_err(|why| self.reject_unconvertible(of, deliver.key, None, why))
            .ok()?;
        let Some(body) = converted else { return Some(false) };
        // The queue has kept even a pre-settled message, in case the conversion fails.
        if of.spec.subscription.pre_settled {
            self.settle_key(of, deliver.key, Outcome::Acknowledge, None);
        }
        (place.length, deliver.body) = (body.len() as u32, Some(body));
        Some(true)
    }

    /// Begins to convert a delivery in chunks. Call it after [`Consumer::begin_delivery`].
    #[cold]
    pub(crate) fn begin_conversion(
        &mut self,
        of: &mut Consumer,
        deliver: &Deliver,
        delivery: Option<DeliveryId>,
        target: Target,
    ) {
        let length = deliver.content.length();
        // A consumer may take a browsed message, and its file with it. Only AMQP can abort a delivery that has begun.
        let may_vanish = of.spec.subscription.browses && target != Target::Amqp10;
        let source = match deliver.content {
            Content::Body(place) => Source::Memory(deliver.body.clone().unwrap_or_else(|| self.share_body(place))),
            Content::Large { id, .. } if may_vanish && self.try_read_whole(of, length) => {
                Source::Preloading(id, Vec::with_capacity(length as usize))
            }
            Content::Large { id, .. } => Source::File(id),
        };
        let download = of.download.insert(Download::new(source, length, deliver.key, delivery));
        download.converter = Some(Converter::new(&deliver.head, length, target));
        self.read_large(of);
    }

    /// Requests the next chunk of the current message, unless a read is in progress or nothing is left.
    pub(crate) fn read_large(&mut self, of: &mut Consumer) {
        let is_due = |download: &&mut Box<Download>| !download.is_reading && download.has_unread() && !of.stale_read;
        let Some(download) = of.download.as_mut().filter(is_due) else { return };
        download.is_reading = true;
        let (Range { start, end }, files) = (download.next_read(), self.cx.storage.large());
        match &download.source {
            Source::Memory(content) => files.defer(of.link, content.slice(start as usize..end as usize)),
            _ if start == end => files.defer(of.link, Bytes::new()),
            Source::File(file) | Source::Preloading(file, _) => {
                files.read(of.link, *file, start, (end - start) as u32);
            }
        }
    }

    /// Handles `Answer::LargeLoaded`, and reads on while nothing can be sent yet.
    ///
    /// `None` means that the message is damaged or cannot be converted, and that its delivery must be aborted.
    pub(crate) fn on_large_loaded(&mut self, of: &mut Consumer, chunk: Option<Bytes>) -> Option<Progress> {
        let download = of.download.as_mut()?;
        let (Range { start, end }, key, delivery) = (download.next_read(), download.key, download.delivery);
        let Some(chunk) = chunk.filter(|chunk| chunk.len() as u64 == end - start) else {
            if let Source::File(file) | Source::Preloading(file, _) = self.take_download(of)?.source {
                let text = format!("large message {}: its file cannot be read or is damaged at byte {start}", file.0);
                self.log(Level::Warn, of.link.connection, text);
            }
            if let Some(delivery) = delivery {
                of.unsettled.remove(delivery);
            }
            self.request(of.queue, Request::Unreadable { key });
            return None;
        };
        let progress = download.push(chunk).inspect_err(|why| self.reject_unconvertible(of, key, delivery, why)).ok();
        if let Some(Progress::Preparing) = progress {
            self.read_large(of);
        }
        progress
    }

    /// Ends a delivery that was sent in chunks. A pre-settled one is acknowledged only now.
    #[inline]
    pub(crate) fn end_delivery(&mut self, of: &mut Consumer) {
        if let Some(download) = self.take_download(of).filter(|download| download.delivery.is_none()) {
            self.settle_key(of, download.key, Outcome::Acknowledge, None);
        }
    }

    #[inline]
    pub(super) fn take_download(&mut self, of: &mut Consumer) -> Option<Box<Download>> {
        of.download.take().inspect(|_| self.end_whole_read(of))
    }

    /// Dead-letters a message that the consumer's protocol cannot carry. A browser only skips it.
    #[cold]
    pub(crate) fn reject_unconvertible(
        &mut self,
        of: &mut Consumer,
        key: DeliveryKey,
        delivery: Option<DeliveryId>,
        why: &Error,
    ) {
        self.take_download(of);
        if let Some(delivery) = delivery {
            of.unsettled.remove(delivery);
        }
        let detail = format!("cannot be converted: {}", why.text);
        self.log(Level::Warn, of.link.connection, format!("message {} {detail}", key.sequence));
        self.settle_key(of, key, Outcome::Reject { detail }, None);
    }
}
