//! Removes the messages of deleted virtual hosts from the system queues.
//!
//! This only frees their space early. A message that it misses, as after a crash, is discarded when
//! it is due.

use super::{SWEEP_COMMAND, ScheduledJob, dead_letters, delayed};
use crate::links::Broker;
use packhorse_content::FIELDS_BYTES;
use packhorse_engine::command::{
    Command, MessageCommand, MessageReply, MessageReport, Removal, Reply, Scan, Slice,
};
use packhorse_engine::mail::CommandStep;
use packhorse_model::{DELAY_QUEUE, REROUTING_QUEUE, SCHEDULER_QUEUE, Sequence};
use std::ops::Range;

const WHOLE_QUEUE: Range<Sequence> = 0..Sequence::MAX;

#[derive(Default)]
pub(super) struct HostSweep {
    /// The queues that remain. The last one is being searched.
    queues: Vec<&'static str>,
    /// The sequence numbers that remain to be searched in the current queue.
    rest: Range<Sequence>,
    /// Another host was deleted after the search had begun.
    must_repeat: bool,
}

impl HostSweep {
    pub(super) fn begin(&mut self, broker: &mut Broker<'_>) {
        let is_running = !self.queues.is_empty();
        if is_running {
            self.must_repeat = true;
            return;
        }

        self.queues = vec![DELAY_QUEUE, SCHEDULER_QUEUE, REROUTING_QUEUE];
        self.rest = WHOLE_QUEUE;
        self.scan(broker);
    }

    pub(super) fn on_reply(&mut self, broker: &mut Broker<'_>, reply: Reply) {
        match reply {
            Reply::Messages(MessageReply::Slice(slice)) => self.on_slice(broker, &slice),
            Reply::Refused(_) => self.leave_queue(broker),
            _ => self.scan(broker),
        }
    }

    /// Deletes the scanned messages whose virtual host is gone, or scans on if there are none.
    fn on_slice(&mut self, broker: &mut Broker<'_>, slice: &Slice) {
        let end = self.rest.end.min(slice.end);
        self.rest = slice.next.unwrap_or(end)..end;

        let ended = slice
            .messages
            .iter()
            .filter(|message| has_lost_host(broker, &slice.queue.name, message));
        let sequences = Vec::from_iter(ended.map(|message| message.sequence));
        if sequences.is_empty() {
            return self.scan(broker);
        }
        let command = MessageCommand::Remove {
            queue: slice.queue.id,
            sequences,
            removal: Removal::Delete,
        };
        self.run(broker, command);
    }

    fn scan(&mut self, broker: &mut Broker<'_>) {
        if self.rest.is_empty() {
            return self.leave_queue(broker);
        }

        // A dead letter's virtual host is recorded in its overlay, so its content need not be read.
        let content_bytes = if self.queues.last() == Some(&REROUTING_QUEUE) {
            0
        } else {
            FIELDS_BYTES.into()
        };
        let scan = Scan {
            from: self.rest.start,
            below: self.rest.end,
            content_bytes,
            ..Scan::default()
        };
        self.run(broker, MessageCommand::Scan(scan));
    }

    fn leave_queue(&mut self, broker: &mut Broker<'_>) {
        self.queues.pop();
        if !self.queues.is_empty() {
            self.rest = WHOLE_QUEUE;
            self.scan(broker);
        } else if std::mem::take(&mut self.must_repeat) {
            self.begin(broker);
        }
    }

    fn run(&self, broker: &mut Broker<'_>, command: MessageCommand) {
        let queue = self
            .queues
            .last()
            .expect("a queue is being searched")
            .to_string();
        broker
            .cx
            .outbox
            .post(CommandStep::Run(Command::Messages { queue, command }).of(SWEEP_COMMAND));
    }
}

fn has_lost_host(broker: &Broker<'_>, queue: &str, message: &MessageReport) -> bool {
    let content = message.content.as_deref().unwrap_or_default();
    match queue {
        REROUTING_QUEUE => dead_letters::has_lost_host(broker, &message.overlay),
        DELAY_QUEUE => delayed::has_lost_host(broker, content),
        _ => {
            ScheduledJob::read(content).is_some_and(|job| job.live_destinations(broker).is_empty())
        }
    }
}
