//! What retention and undo keep, over all existing and deleted queues.

use super::metric;
use packhorse_api::retention::RetainedSpace;
use prometheus_client::encoding::DescriptorEncoder;
use std::fmt;

pub(super) fn encode(out: &mut DescriptorEncoder<'_>, space: &RetainedSpace) -> fmt::Result {
    for (name, help, value) in [
        (
            "retained_messages",
            "Messages kept for replay or undo, in existing and deleted queues",
            space.retained,
        ),
        (
            "retained_bytes",
            "Size of the messages kept for replay or undo, in bytes",
            space.retained_bytes,
        ),
        (
            "retained_deleted_queue_bytes",
            "Size of the retained messages that belong to deleted queues, in bytes",
            space.deleted_queue_bytes,
        ),
        (
            "restorable_messages",
            "Retained messages that a restore would bring back",
            space.restorable,
        ),
        (
            "restorable_bytes",
            "Size of the retained messages that a restore would bring back, in bytes",
            space.restorable_bytes,
        ),
    ] {
        metric(out, name, help, value)?;
    }
    Ok(())
}
