//! Keeps activemq-client from dead-lettering healthy messages that its application has not seen.
//! Two of its features can do that: the redelivery limit and the duplicate audit.
//!
//! The client checks the redelivery limit when a message arrives, unless the message has the
//! property `redeliveryDelay`. The broker adds that property where the check would be wrong.
//!
//! Under `failover:`, the audit remembers the producer and number of each message per queue, and
//! reports a second arrival with a poison ack. That may be a message whose acknowledgement was
//! lost, or one that has left the queue and come back. The latter is delivered again under a new
//! producer and number. The application sees neither, because the id keeps its text.

use bytes::Bytes;
use packhorse_content::openwire::Source;
use packhorse_content::replay::replay_of;
use packhorse_engine::error::Error;
use packhorse_engine::mail::Deliver;
use packhorse_model::{HeadFlags, Outcome};
use packhorse_openwire::{MapWriter, Message, MessageId, Primitive, ProducerId, Text};

const REDELIVERY_DELAY: &str = "redeliveryDelay";
/// The encoded AMQP map `{x-opt-packhorse-renumbered: true}`, which marks a renumbered message.
const RENUMBERED: &[u8] = b"\xc1\x1e\x02\xa3\x1ax-opt-packhorse-renumbered\x41";
/// The size of the map's header, which changes when other annotations are merged in.
const MAP_HEADER_BYTES: usize = 3;
/// The client's audit takes numbers as `int`.
const NUMBER_BITS: u32 = 30;

/// The outcome that gives a message back to its queue, to be delivered under a new number. The
/// annotation is stored, so later deliveries keep that number.
pub(super) const RENUMBER: Outcome = Outcome::ReturnModified {
    undeliverable_here: false,
    annotations: Bytes::from_static(RENUMBERED),
};

/// What it means if the client reports a delivery as a duplicate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Duplicate {
    /// The client may remember the message from an earlier stay in this queue, or another copy of
    /// it.
    OfOtherEntry,
    /// The entry was delivered before the broker restarted, which loses acknowledgements.
    AfterRestart,
    /// The entry was delivered to a consumer that was lost.
    AfterLoss,
    /// The entry has a number of its own, and was never delivered.
    Unexplained,
}

impl Duplicate {
    #[inline]
    pub(super) fn of(deliver: &Deliver) -> Duplicate {
        let Deliver {
            head,
            deliveries,
            past,
            overlay,
            ..
        } = deliver;
        let has_moved = || {
            let has_lost_ttl = head.flags.has(HeadFlags::ABSOLUTE_EXPIRY) && head.ttl_ms == 0;
            has_lost_ttl
                || overlay
                    .as_ref()
                    .is_some_and(|overlay| overlay.dead_letter.is_some())
        };
        let has_own_number = is_renumbered(deliver);
        let is_first_delivery = *deliveries == 0;

        if !has_own_number && (is_first_delivery || has_moved()) {
            Duplicate::OfOtherEntry
        } else if is_first_delivery {
            Duplicate::Unexplained
        } else if past.is_recovered && !past.has_failed {
            Duplicate::AfterRestart
        } else {
            Duplicate::AfterLoss
        }
    }
}

/// A replayed message has a new number from the start, because the client has seen its old one.
#[inline]
fn is_renumbered(deliver: &Deliver) -> bool {
    let entry = &RENUMBERED[MAP_HEADER_BYTES..];
    deliver.overlay.as_ref().is_some_and(|overlay| {
        overlay
            .annotations
            .windows(entry.len())
            .any(|bytes| bytes == entry)
            || replay_of(Some(overlay)).is_some()
    })
}

/// What an adapted message borrows from.
#[derive(Debug, Default)]
pub(super) struct Buffers {
    properties: Vec<u8>,
    id: String,
    producer: String,
}

/// Changes a message so that the client's redelivery limit and duplicate audit let it pass.
#[cold]
pub(super) fn adapt<'a>(
    mut message: Message<'a>,
    deliver: &Deliver,
    source: &Source<'_>,
    buffers: &'a mut Buffers,
) -> Result<Message<'a>, Error> {
    let Buffers {
        properties,
        id,
        producer,
    } = buffers;

    // Adding `redeliveryDelay` turns off the client's check of its redelivery limit. Do that if the
    // message has never failed, or if the queue's own settings govern its retries.
    let queue_governs_retries = deliver.past.delay_ms > 0 || deliver.has_queue_type;
    if deliver.deliveries > 0 && (!deliver.past.has_failed || queue_governs_retries) {
        let mut map = MapWriter::new(properties);
        map.copy_from(message.properties()?, |name| {
            name.as_bytes() != REDELIVERY_DELAY.as_bytes()
        });
        map.put(
            REDELIVERY_DELAY,
            Primitive::Long(deliver.past.delay_ms.into()),
        );
        message.marshalled_properties = Some(properties);
    }

    if is_renumbered(deliver) {
        let Source {
            broker,
            entry,
            head,
            ..
        } = source;
        *id = message.message_id.to_string();
        *producer = format!(
            "ID:packhorse-{:032x}-{:x}-renumbered",
            u128::from_be_bytes(broker.0),
            entry.queue.0
        );
        let producer_id = ProducerId {
            connection_id: producer.as_str().into(),
            // The sequence numbers of non-persistent messages can recur after a restart.
            session_id: if head.persistent() {
                0
            } else {
                head.arrived_ms.cast_signed()
            },
            value: (entry.sequence >> NUMBER_BITS).cast_signed(),
        };
        message.message_id = MessageId {
            text_view: Some(Text::from(id.as_str())).filter(|text| text.fits_field()),
            producer_id,
            producer_sequence_id: (entry.sequence % (1 << NUMBER_BITS)).cast_signed(),
            ..MessageId::default()
        };
    }
    Ok(message)
}
