//! A message and the metadata that travels beside it.

use super::{Malformed, Wire};
use crate::wire_struct;
use alloc::boxed::Box;
use alloc::vec::Vec;
use packhorse_model::{ContentFormat, DeadLetter, Head, HeadFlags, Overlay, Reason};

/// The flags that may come from a peer. Any other is cleared.
const KNOWN_FLAGS: u8 = HeadFlags::PERSISTENT.0
    | HeadFlags::DURABLE_SAID.0
    | HeadFlags::PRIORITY_SAID.0
    | HeadFlags::GROUPED.0
    | HeadFlags::DELAYED.0
    | HeadFlags::ABSOLUTE_EXPIRY.0
    | HeadFlags::TTL_IMPLIED.0
    | HeadFlags::TTL_IN_SECONDS.0;
const REASONS: [Reason; 6] = [
    Reason::Rejected,
    Reason::DeliveryLimit,
    Reason::BrokerCrash,
    Reason::Overflow,
    Reason::Refused,
    Reason::Expired,
];

wire_struct! {
    /// One message.
    pub struct Transfer<'a> {
        /// The epoch that it left in.
        pub epoch: u64,
        /// Its number in that epoch.
        pub number: u64,
        /// The message's head, with relative times because clocks differ. `arrived_ms` is the
        /// message's age, and `ttl_ms` is the time that it has left.
        ///
        /// A delayed message has the rest of its delay in `arrived_ms`, and its time to live counts
        /// from then.
        pub head: Head,
        /// Earlier deliveries.
        pub deliveries: u32,
        /// Deliveries that count towards the delivery limit.
        pub attempts: u32,
        /// Its sequence number in its origin queue.
        pub home_sequence: u64,
        /// The encoded [`crate::Route`], including this transfer.
        pub route: &'a [u8],
        /// Added annotations, and the history of a dead letter.
        pub overlay: Option<Box<Overlay>>,
        /// Between nodes: the encoded [`packhorse_model::ProducerRecord`], if the source has one.
        pub producer: Option<&'a str>,
        /// The length of a large message, whose content follows in chunks.
        pub streamed: Option<u64>,
        /// The content, unless it is streamed.
        pub content: &'a [u8],
    }
}

/// The key of a producer means something only on its own node, so it is neither sent nor accepted.
impl Wire<'_> for Head {
    fn put(&self, out: &mut Vec<u8>) {
        let head = self.without_producer();
        head.arrived_ms.put(out);
        head.ttl_ms.put(out);
        head.message_format.put(out);
        [head.priority, head.flags.0, head.format as u8].put(out);
    }

    fn get(input: &mut &[u8]) -> Result<Head, Malformed> {
        let arrived_ms = Wire::get(input)?;
        let ttl_ms = Wire::get(input)?;
        let message_format = Wire::get(input)?;
        let [priority, flags, format]: [u8; 3] = Wire::get(input)?;

        let format = ContentFormat::from_code(format).ok_or(Malformed("content format"))?;
        let flags = HeadFlags(flags & KNOWN_FLAGS);
        let head = Head {
            arrived_ms,
            ttl_ms,
            message_format,
            priority,
            flags,
            format,
        };
        Ok(head.without_producer())
    }
}

impl Wire<'_> for Overlay {
    fn put(&self, out: &mut Vec<u8>) {
        self.annotations.put(out);
        self.dead_letter.put(out);
    }

    fn get(input: &mut &[u8]) -> Result<Overlay, Malformed> {
        Ok(Overlay {
            annotations: Wire::get(input)?,
            dead_letter: Wire::get(input)?,
        })
    }
}

impl Wire<'_> for DeadLetter {
    fn put(&self, out: &mut Vec<u8>) {
        (self.reason as u8).put(out);
        self.detail.put(out);
        self.address.put(out);
        self.sequence.put(out);
        self.deliveries.put(out);
    }

    fn get(input: &mut &[u8]) -> Result<DeadLetter, Malformed> {
        let code = u8::get(input)?;
        let reason = REASONS
            .into_iter()
            .find(|reason| *reason as u8 == code)
            .ok_or(Malformed("dead-letter reason"))?;

        Ok(DeadLetter {
            reason,
            detail: Wire::get(input)?,
            address: Wire::get(input)?,
            sequence: Wire::get(input)?,
            deliveries: Wire::get(input)?,
            leaving: false,
        })
    }
}
