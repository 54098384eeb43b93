//! The duplicate id that a plain bridge puts on a message, so that its destination can recognize a
//! resend.

use super::times::DELIVERY_DELAY;
use super::{DUPLICATE_ID, Front, merge_annotations, put_front};
use crate::schedule;
use packhorse_amqp10::Limits;
use packhorse_amqp10::codec::{self, ValueWriter};
use packhorse_amqp10::message::{MessageView, Section};
use packhorse_model::{BrokerId, EntryKey, Head};

const ANNOTATION: &str = "x-opt-packhorse-duplicate-id";
const PREFIX: &str = "packhorse:";
/// Where a producer's own id goes. The destination may have seen that id before, if the message
/// came from there, and would then drop the only copy.
const ORIGINAL_ID: &str = "_PACKHORSE_ORIG_DUPL_ID";

/// A duplicate id that identifies an entry of one broker.
#[derive(Clone, Debug)]
pub struct Stamp {
    id: String,
}

impl Stamp {
    /// Makes the id of an entry. It includes the arrival time, because a restored data directory
    /// reuses sequence numbers.
    #[cold]
    pub fn new(broker: BrokerId, entry: EntryKey, head: &Head) -> Box<Stamp> {
        let id = format!(
            "{PREFIX}{:032x}/{entry}/{}",
            u128::from_be_bytes(broker.0),
            head.arrived_ms
        );
        Box::new(Stamp { id })
    }

    /// As [`put_front`]. The id goes into an annotation, and into the property that Artemis and
    /// Packhorse check.
    #[cold]
    pub(super) fn put(
        &self,
        out: &mut Vec<u8>,
        front: &Front,
        content: &[u8],
        whole: u64,
        now_ms: u64,
        limits: &Limits,
    ) -> Option<usize> {
        let mut front = Front {
            stamp: None,
            qualifies_reply_to: false,
            adds_replay_property: false,
            ..front.clone()
        };
        // The peer does not know that the queue made the message persistent.
        if front.head.persistent() {
            front.head.say_durable();
        }

        let Ok(Some(view)) = MessageView::parse_prefix(content, Some(whole), limits) else {
            front.overlay = None;
            return put_front(out, &front, content, whole, now_ms, limits);
        };

        let overlay = front.overlay.get_or_insert_default();
        let mut annotation = Vec::new();
        ValueWriter::map(&mut annotation, |map| {
            codec::put_symbol(map.next(), ANNOTATION);
            codec::put_string(map.next(), &self.id);
            // The message has served its delay here.
            if view.message_annotation(DELIVERY_DELAY).is_some() {
                codec::put_symbol(map.next(), DELIVERY_DELAY);
                codec::put_long(map.next(), 0);
            }
        });
        overlay.annotations = merge_annotations(&overlay.annotations, &annotation);
        let replaced = put_front(out, &front, content, whole, now_ms, limits)?;

        // Copy the content up to the application properties, and write those anew.
        let mut section = view.layout().application_properties();
        if section.is_empty() {
            let body_start = view.layout().body_start();
            section = body_start..body_start;
        }
        out.extend_from_slice(&content[replaced..section.start]);
        self.put_application_properties(out, &view);
        Some(section.end)
    }

    /// Appends the message's application properties, with this stamp as the duplicate id.
    fn put_application_properties(&self, out: &mut Vec<u8>, view: &MessageView<'_>) {
        // Keep the id that a producer has set, but not the stamp of an earlier bridge.
        let original = view
            .application_property(DUPLICATE_ID)
            .filter(|id| !id.is_null() && id.as_text().is_none_or(|id| !id.starts_with(PREFIX)));
        let has = |name| {
            view.application_property(name)
                .is_some_and(|value| !value.is_null())
        };
        // A job id keeps the destination from applying the delay again.
        let needs_job_id = has(schedule::DELAY) && !has(schedule::JOB_ID);
        let is_replaced = |key: &str| {
            key == DUPLICATE_ID
                || (key == ORIGINAL_ID && original.is_some())
                || (key == schedule::JOB_ID && needs_job_id)
        };

        codec::put_descriptor(out, Section::ApplicationProperties.code().into());
        ValueWriter::map(out, |map| {
            let properties = view.application_properties().unwrap_or_default();
            for (key, value) in properties.iter() {
                if !key.as_text().is_some_and(is_replaced) {
                    codec::put_value(map.next(), &key);
                    codec::put_value(map.next(), &value);
                }
            }

            if let Some(id) = &original {
                codec::put_string(map.next(), ORIGINAL_ID);
                codec::put_value(map.next(), id);
            }
            if needs_job_id {
                codec::put_string(map.next(), schedule::JOB_ID);
                codec::put_string(map.next(), &self.id);
            }
            codec::put_string(map.next(), DUPLICATE_ID);
            codec::put_string(map.next(), &self.id);
        });
    }
}
