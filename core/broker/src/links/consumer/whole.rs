//! Deliveries that need all of their content at once, because it is converted or goes into a single frame.

use super::{Consumer, DeliveryId};
use crate::content;
use crate::error::Error;
use crate::io::Level;
use crate::links::Broker;
use crate::mail::Deliver;
use bytes::Bytes;
use packhorse_model::{Content, Outcome};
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
    /// Replaces an OpenWire body with its AMQP form, before the delivery begins. Of a large message it only checks the
    /// size. Returns false if the message was dead-lettered instead.
    #[inline(never)]
    pub(crate) fn convert_to_amqp10(&mut self, of: &mut Consumer, deliver: &mut Deliver) -> bool {
        let result = match &mut deliver.content {
            Content::Large { length, .. } => content::check_whole(*length),
            Content::Body(place) => {
                let converted = content::to_amqp10(deliver.body.as_deref().unwrap_or_else(|| self.body(*place)));
                // The queue has kept even a pre-settled message, in case this fails.
                if converted.is_ok() && of.spec.subscription.pre_settled {
                    self.settle_key(of, deliver.key, Outcome::Acknowledge, None);
                }
                converted.map(|body| (place.length, deliver.body) = (body.len() as u32, Some(body)))
            }
        };
        result.inspect_err(|why| self.reject_unconvertible(of, deliver.key, None, why)).is_ok()
    }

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
