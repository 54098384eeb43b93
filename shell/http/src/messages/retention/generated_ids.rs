//! The ids that STOMP and OpenWire consumers see on messages that were sent without one. They are
//! not stored, and name the message's position instead.

use super::listing;
use crate::Node;
use crate::messages::QueueHandle;
use crate::problem::Problem;
use packhorse_broker::{MessageReport, RetainedReport, RetentionReport};
use packhorse_content::{generated_entry, generated_id};
use packhorse_model::{BrokerId, EntryKey, QueueId};

/// An id that this node may have generated.
#[derive(Clone, Copy)]
pub(super) struct GeneratedId<'a> {
    text: &'a str,
    broker: BrokerId,
    entry: EntryKey,
}

impl<'a> GeneratedId<'a> {
    pub(super) fn parse(node: &Node, text: &'a str) -> Option<GeneratedId<'a>> {
        let entry = generated_entry(text)?;
        let broker = u128::from_str_radix(&node.broker_id()?.replace('-', ""), 16).ok()?;
        Some(GeneratedId {
            text,
            broker: BrokerId(broker.to_be_bytes()),
            entry,
        })
    }

    /// Returns whether a message has this id. Its position alone can recur, as on another node.
    pub(super) fn names(self, queue: QueueId, message: &MessageReport) -> bool {
        if queue != self.entry.queue || message.sequence != self.entry.sequence {
            return false;
        }

        let mut buffer = String::new();
        generated_id(self.broker, self.entry, &message.head, &mut buffer).to_string() == self.text
    }

    /// Returns the message if `source` has retained it.
    pub(super) async fn read(
        self,
        handle: &QueueHandle,
        source: &RetentionReport,
    ) -> Result<Option<RetainedReport>, Problem> {
        if source.id != self.entry.queue {
            return Ok(None);
        }

        let retained = listing::read(handle, source, self.entry.sequence).await?;
        Ok(retained.filter(|retained| self.names(source.id, &retained.message)))
    }
}
