//! Deliveries that need all of their content at once, because it is converted or goes into a single frame.

use super::{Consumer, DeliveryId};
use crate::error::Error;
use crate::io::Level;
use crate::links::Broker;
use bytes::Bytes;
use packhorse_model::Outcome;
use packhorse_queue::DeliveryKey;

/// The state of a large message that is read into memory.
#[derive(Debug)]
pub(crate) enum Assembled {
    /// Another `Answer::LargeLoaded` follows.
    Reading,
    /// The file is damaged, and the delivery is over.
    Damaged,
    Whole(Bytes),
}

impl Broker<'_> {
    /// Handles `Answer::LargeLoaded` by collecting the chunk and requesting the next one.
    pub(crate) fn assemble_large(&mut self, of: &mut Consumer, chunk: Option<Bytes>) -> Assembled {
        let Some((chunk, download)) = self.on_large_loaded(of, chunk).zip(of.download.as_mut()) else {
            return Assembled::Damaged;
        };
        download.assembled.reserve_exact(download.length as usize - download.assembled.len());
        download.assembled.extend_from_slice(&chunk);
        if download.offset == download.length {
            return Assembled::Whole(std::mem::take(&mut download.assembled).into());
        }
        self.read_large(of);
        Assembled::Reading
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
        of.download = None;
        if let Some(delivery) = delivery {
            of.unsettled.remove(delivery);
        }
        let detail = format!("cannot be converted: {}", why.text);
        self.log(Level::Warn, of.link.connection, format!("message {} {detail}", key.sequence));
        self.settle_key(of, key, Outcome::Reject { detail }, None);
    }
}
