//! Counts the messages that a limit on bytes would drop. A queue knows only their mean size, so
//! this reads the sizes of the oldest.

use crate::api::App;
use packhorse_broker::{
    Command, MessageCommand, MessageReply, MessageState, QueuePreview, Reply, Scan,
};

/// The most messages that one preview looks at. Beyond that, it estimates.
const MAX_SCANNED: u64 = 100_000;
/// The most queues that one preview scans.
const MAX_QUEUES: u32 = 200;

/// The number of messages that a queue would drop.
#[derive(Clone, Copy)]
pub(super) struct Dropped {
    pub(super) messages: u64,
    pub(super) is_estimate: bool,
}

pub(super) struct OverflowCounter<'a> {
    app: &'a App,
    scanned_messages: u64,
    scanned_queues: u32,
}

impl OverflowCounter<'_> {
    pub(super) fn new(app: &App) -> OverflowCounter<'_> {
        OverflowCounter {
            app,
            scanned_messages: 0,
            scanned_queues: 0,
        }
    }

    pub(super) async fn count(&mut self, queue: &QueuePreview) -> Dropped {
        let overflow = queue.overflow;
        let depends_on_sizes = overflow.excess_bytes > 0;

        // A scan does not tell bodies from headers.
        let may_scan = !overflow.counts_bodies
            && self.scanned_queues < MAX_QUEUES
            && self.scanned_messages + overflow.messages <= MAX_SCANNED;
        if depends_on_sizes
            && may_scan
            && let Some(messages) = self.scan(queue).await
        {
            return Dropped {
                messages,
                is_estimate: false,
            };
        }

        Dropped {
            messages: overflow.messages,
            is_estimate: depends_on_sizes,
        }
    }

    /// Counts the oldest ready messages that make up a queue's excess. Only their number reaches
    /// the user, so the scan needs none of the user's rights.
    async fn scan(&mut self, queue: &QueuePreview) -> Option<u64> {
        self.scanned_queues += 1;
        let mut scan = Scan {
            states: vec![MessageState::Available],
            ..Scan::default()
        };
        let mut messages = 0;
        let mut bytes = 0;

        while self.scanned_messages < MAX_SCANNED {
            let command = Command::Messages {
                queue: queue.name.clone(),
                command: MessageCommand::Scan(scan.clone()),
            };
            let Ok(Reply::Messages(MessageReply::Slice(slice))) = self.app.ask(command).await
            else {
                return None;
            };
            self.scanned_messages += slice.scanned.max(1);

            for message in &slice.messages {
                messages += 1;
                bytes += message.bytes;
                if messages >= queue.overflow.excess_messages
                    && bytes >= queue.overflow.excess_bytes
                {
                    return Some(messages);
                }
            }

            match slice.next {
                Some(next) => scan.from = next,
                None => return Some(messages),
            }
        }
        None
    }
}
