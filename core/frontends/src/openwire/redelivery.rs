//! Keeps the redelivery limit of activemq-client from dead-lettering healthy messages.
//!
//! The client checks that limit when a message arrives, unless the message has the property
//! `redeliveryDelay`. The broker adds that property where the check would be wrong.

use packhorse_engine::error::Error;
use packhorse_engine::mail::Deliver;
use packhorse_openwire::{MapWriter, Message, Primitive};

const REDELIVERY_DELAY: &str = "redeliveryDelay";

/// Turns off the client's check for a redelivered message, if that has never failed or the queue's
/// own settings govern its retries.
#[cold]
pub(super) fn lift_limit<'a>(
    mut message: Message<'a>,
    deliver: &Deliver,
    properties: &'a mut Vec<u8>,
) -> Result<Message<'a>, Error> {
    let queue_governs_retries = deliver.past.delay_ms > 0 || deliver.past.has_queue_type;
    if deliver.past.attempts > 0 && !queue_governs_retries {
        return Ok(message);
    }

    let mut map = MapWriter::new(properties);
    map.copy_from(message.properties()?, |name| {
        name.as_bytes() != REDELIVERY_DELAY.as_bytes()
    });
    map.put(
        REDELIVERY_DELAY,
        Primitive::Long(deliver.past.delay_ms.into()),
    );

    message.marshalled_properties = Some(properties);
    Ok(message)
}
