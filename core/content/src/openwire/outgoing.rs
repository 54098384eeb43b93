//! Prepares a stored message of either format for an OpenWire consumer.

use super::{Strings, check_destination, from_amqp10, is_temporary, target, temporary_reply_to};
use crate::Error;
use crate::derived::{self, FAILURE_CAUSE, ORIGINAL_EXPIRATION};
use crate::replay::{REPLAYED, replay_of};
use crate::schedule;
use crate::view::Target;
use packhorse_model::{BrokerId, ContentFormat, DeadLetter, EntryKey, Head, Overlay, Temporary};
use packhorse_openwire::{Destination, DestinationKind, Map, MapWriter, Message, Primitive};

/// A larger buffer is freed at the next delivery.
const KEPT_BYTES: usize = 256 << 10;

/// The state of a delivery from which an OpenWire message is made, in addition to the content.
#[derive(Clone, Copy, Debug)]
pub struct Source<'a> {
    /// The message's head.
    pub head: &'a Head,
    /// What was added to the message since it was stored.
    pub overlay: Option<&'a Overlay>,
    /// The broker that has the message.
    pub broker: BrokerId,
    /// The message's entry.
    pub entry: EntryKey,
    /// The queue or topic as the consumer names it.
    pub destination: Destination<'a>,
    /// How the consumer decodes strings.
    pub strings: Strings,
    /// Broker time, in milliseconds.
    pub broker_ms: u64,
    /// Milliseconds since the Unix epoch.
    pub wall_ms: i64,
}

/// Buffers that one delivery after another borrows from.
#[derive(Debug, Default)]
pub struct Scratch {
    converted: from_amqp10::Buffers,
    reply_to: String,
    properties: Vec<u8>,
}

/// Returns the message to dispatch, given all of its content. The caller sets the counters of the
/// delivery.
pub fn outgoing<'a>(
    source: &Source<'a>,
    content: &'a [u8],
    scratch: &'a mut Scratch,
) -> Result<Message<'a>, Error> {
    if scratch.converted.body.capacity() > KEPT_BYTES {
        *scratch = Scratch::default();
    }

    let mut message = match source.head.format {
        ContentFormat::OpenWire => Message::from_stored(content)?,
        ContentFormat::Amqp10 => from_amqp10::convert(source, content, &mut scratch.converted)?,
    };

    // Another broker's temporary destination goes out under that broker's name for it.
    if let Some(name) = temporary_reply_to(&message)
        && Temporary::parse(name.as_str()).is_some_and(|temporary| temporary.home != source.broker)
    {
        message.reply_to = Some(from_amqp10::destination(
            name.as_str(),
            None,
            source.broker,
            &mut scratch.reply_to,
        )?);
    }

    message.cluster = None;
    message.broker_out_time = source.wall_ms;
    let age_ms = source.broker_ms.saturating_sub(source.head.arrived_ms);
    message.broker_in_time = source.wall_ms.saturating_sub_unsigned(age_ms);

    let letter = source
        .overlay
        .and_then(|overlay| overlay.dead_letter.as_deref());
    if let Some(topic) = derived::annotated_topic(source.overlay) {
        message.destination = destination(topic);
    }
    set_destination(&mut message, source.destination, letter);

    let PropertyChanges {
        needs_job_id,
        is_misread,
    } = examine_properties(&message, source.strings);
    let replay = replay_of(source.overlay);
    if letter.is_some() || needs_job_id || replay.is_some() || is_misread {
        let properties = with_history(
            &message,
            needs_job_id,
            letter,
            replay,
            source.strings,
            &mut scratch.properties,
        )?;
        message.marshalled_properties = Some(properties);
    }

    let wall_offset_ms = source.wall_ms.saturating_sub_unsigned(source.broker_ms);
    message.expiration = derived::expiration(source.head, message.expiration, wall_offset_ms);
    Ok(message)
}

/// Makes the consumed destination the message's own, and keeps an earlier one as its original
/// destination.
///
/// The client detects duplicates per destination, so the copies of a message in two queues must
/// each name their own.
fn set_destination<'a>(
    message: &mut Message<'a>,
    consumed: Destination<'a>,
    letter: Option<&'a DeadLetter>,
) {
    let is_wildcard = || {
        consumed
            .name
            .to_str()
            .split('.')
            .any(|segment| matches!(segment, "*" | ">"))
    };

    // A wildcard subscriber sees the topic that the message was sent to, and not its own pattern.
    if consumed.kind == DestinationKind::Topic && message.destination != consumed && is_wildcard() {
        message.destination.kind = DestinationKind::Topic;
        return;
    }

    let stated = std::mem::replace(&mut message.destination, consumed);
    let sent_to = if stated.name == consumed.name {
        None
    } else {
        Some(stated)
    };
    let was_temporary = sent_to.is_some_and(|to| is_temporary(to.kind));
    let earlier = match letter {
        Some(letter) if !was_temporary => {
            let origin = derived::sent_to(letter.address.as_str(), sent_to.and_then(target));
            Some(destination(origin))
        }
        _ => sent_to,
    };
    let earlier = earlier.filter(|earlier| check_destination(*earlier).is_ok());
    message.original_destination = message.original_destination.or(earlier);
}

fn destination(Target { name, is_topic }: Target<'_>) -> Destination<'_> {
    Destination {
        kind: if is_topic {
            DestinationKind::Topic
        } else {
            DestinationKind::Queue
        },
        name: name.into(),
    }
}

/// The reasons to write the properties of a message anew.
struct PropertyChanges {
    /// See [`needs_job_id`].
    needs_job_id: bool,
    /// The client would misread one of the strings.
    is_misread: bool,
}

fn examine_properties(message: &Message<'_>, strings: Strings) -> PropertyChanges {
    let properties = message.properties().unwrap_or_default();
    let mut is_scheduled = false;
    let mut is_misread = false;
    for (name, value) in properties.iter() {
        is_scheduled |= name.as_bytes() == schedule::DELAY.as_bytes();
        is_misread |= strings.misreads(value);
    }

    PropertyChanges {
        needs_job_id: is_scheduled && needs_job_id(properties),
        is_misread,
    }
}

/// Returns whether forwarding the message would delay it again. Its head cannot tell, because a
/// queue clears the delay when that ends.
pub(super) fn needs_job_id(properties: Map<'_>) -> bool {
    let has = |name| {
        properties
            .get(name)
            .is_some_and(|value| value != Primitive::Null)
    };
    has(schedule::DELAY) && !has(schedule::JOB_ID)
}

/// Returns the properties in the client's encoding, with those that Classic adds to dead letters
/// and to scheduled messages, and the mark of a replay.
#[cold]
fn with_history<'a>(
    message: &Message<'_>,
    needs_job_id: bool,
    letter: Option<&DeadLetter>,
    replay: Option<&str>,
    strings: Strings,
    out: &'a mut Vec<u8>,
) -> Result<&'a [u8], Error> {
    out.clear();
    let mut properties = MapWriter::new(out);
    for (name, value) in message.properties()?.iter() {
        match &*name.to_str() {
            FAILURE_CAUSE | ORIGINAL_EXPIRATION if letter.is_some() => {}
            schedule::JOB_ID if needs_job_id => {}
            REPLAYED if replay.is_some() => {}
            _ => strings.put(&mut properties, name, value),
        }
    }

    if let Some(letter) = letter {
        strings.put(
            &mut properties,
            FAILURE_CAUSE,
            Primitive::String(derived::failure_cause(letter).into()),
        );
        properties.put(ORIGINAL_EXPIRATION, Primitive::Long(message.expiration));
    }
    if let Some(replay) = replay {
        strings.put(&mut properties, REPLAYED, Primitive::String(replay.into()));
    }
    if needs_job_id {
        let id = message.message_id.to_string();
        strings.put(
            &mut properties,
            schedule::JOB_ID,
            Primitive::String(id.as_str().into()),
        );
    }
    Ok(out)
}
