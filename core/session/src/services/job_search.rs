//! Browses or removes the scheduled messages of one node: the jobs, and the messages with a single
//! delay, which wait in their own queues and topics.

use super::job::{ID_PREFIX, MAX_CONTENT_BYTES};
use super::{REQUEST_COMMAND, ScheduledJob, Sender};
use crate::links::{BARE_IS_QUEUE, Broker};
use packhorse_access::Right;
use packhorse_content::classic::{Purpose, copy_scheduled, states_delay};
use packhorse_content::view::Target;
use packhorse_content::{FIELDS_BYTES, fields_length};
use packhorse_engine::command::{
    Command, MessageCommand, MessageReply, MessageReport, RefusalKind, Removal, Reply, Scan, Slice,
};
use packhorse_engine::mail::{CommandStep, Inventory, Principal, Query, hex};
use packhorse_model::{Address, QueueId, QueueKind, SCHEDULER_QUEUE, Sequence};
use packhorse_queue::entry::State;
use std::ops::Range;

/// The prefix of the job id of a message with a single delay. Its node, queue, sequence number and
/// due time follow.
const DELAY_PREFIX: &str = "ID:packhorse-delay-";

/// Lists the queues and topics of this shard that the request may concern.
pub(super) fn add_queues(broker: &Broker<'_>, inventory: &mut Inventory) {
    let ids = broker.queues.iter().map(|queue| queue.id());
    let id = wanted_id(&inventory.query);
    let ids = match id.and_then(position) {
        Some((queue, _)) => vec![queue],
        None if id.is_some_and(|id| id.starts_with(ID_PREFIX)) => {
            Vec::from_iter(broker.topology.id_of(&ScheduledJob::queue()))
        }
        None => ids
            .filter(|id| {
                matches!(id.kind(), QueueKind::Queue | QueueKind::Topic) && !id.is_transient()
            })
            .collect(),
    };

    for queue in ids.into_iter().filter_map(|id| broker.queues.get(id)) {
        let has_scheduled = queue.name().as_str() == SCHEDULER_QUEUE
            || (queue.capacity().occupancy().0 > queue.ready() && queue.stats().scheduled > 0);
        if has_scheduled && let Some(address) = broker.topology.address_of(queue.id()) {
            inventory.scheduled.push((queue.id(), address));
        }
    }
}

fn wanted_id(query: &Query) -> Option<&str> {
    if let Query::RemoveJobs { id, .. } = query {
        id.as_deref()
    } else {
        None
    }
}

/// Returns the queue and the sequence number in the id of a message with a single delay.
fn position(id: &str) -> Option<(QueueId, Sequence)> {
    // The prefix is followed by `NODE-QUEUE-SEQUENCE-DUE`.
    let mut numbers = id
        .strip_prefix(DELAY_PREFIX)?
        .split('-')
        .skip(1)
        .map(|text| text.parse().ok());
    let queue = QueueId(numbers.next()??);
    let sequence = numbers.next()??;
    Some((queue, sequence))
}

/// The kind of queue that a search reads.
#[derive(Clone, Copy)]
pub(super) enum Searched {
    /// The scheduler's queue, in which every message is a job.
    Jobs,
    /// An ordinary queue or topic, of which only the delayed messages count.
    Destination,
}

pub(super) struct JobSearch {
    /// The request, and the queues that remain. The last queue is being searched.
    inventory: Inventory,
    reply_to: String,
    /// The sequence numbers that remain in the current queue, once its search has begun.
    rest: Option<Range<Sequence>>,
    pub(super) is_waiting: bool,
    pub(super) failure: Option<String>,
}

impl JobSearch {
    pub(super) fn new(inventory: Inventory, reply_to: String) -> JobSearch {
        JobSearch {
            inventory,
            reply_to,
            rest: None,
            is_waiting: false,
            failure: None,
        }
    }

    /// Moves on if the current queue is finished. Returns the kind of queue to scan next, or `None`
    /// if the search is over.
    pub(super) fn next_queue(&mut self) -> Option<Searched> {
        if self.rest.take_if(|rest| rest.start >= rest.end).is_some() {
            self.inventory.scheduled.pop();
        }

        let (_, address) = self.inventory.scheduled.last()?;
        if *address == ScheduledJob::queue() {
            Some(Searched::Jobs)
        } else {
            Some(Searched::Destination)
        }
    }

    /// Asks the current queue for its next messages. If the request's id names one message, asks
    /// only for that.
    pub(super) fn scan(&mut self, broker: &mut Broker<'_>, searched: Searched) {
        let only = wanted_id(&self.inventory.query)
            .and_then(position)
            .map(|(_, at)| at..at.saturating_add(1));
        let rest = self.rest.get_or_insert(only.unwrap_or(0..Sequence::MAX));
        let states = match searched {
            Searched::Jobs => Vec::new(),
            Searched::Destination => vec![State::Scheduled],
        };

        let scan = Scan {
            from: rest.start,
            below: rest.end,
            states,
            content_bytes: FIELDS_BYTES.into(),
            ..Scan::default()
        };

        self.run(broker, MessageCommand::Scan(scan));
    }

    fn run(&mut self, broker: &mut Broker<'_>, command: MessageCommand) {
        let (_, address) = self
            .inventory
            .scheduled
            .last()
            .expect("a queue is being searched");
        self.is_waiting = true;
        broker.cx.outbox.post(
            CommandStep::Run(Command::Messages {
                queue: address.qualified(),
                command,
            })
            .of(REQUEST_COMMAND),
        );
    }

    pub(super) fn on_reply(&mut self, broker: &mut Broker<'_>, replies: &mut Sender, reply: Reply) {
        self.is_waiting = false;
        match reply {
            Reply::Messages(MessageReply::Slice(slice)) => {
                let Slice {
                    queue,
                    messages,
                    next,
                    end,
                    ..
                } = *slice;
                if let Some(rest) = &mut self.rest {
                    rest.start = next.unwrap_or(rest.end);
                    rest.end = rest.end.min(end);
                }

                let sequences = Vec::from_iter(
                    messages
                        .into_iter()
                        .filter_map(|message| self.examine(broker, replies, message)),
                );
                if !sequences.is_empty() {
                    let command = MessageCommand::Remove {
                        queue: queue.id,
                        sequences,
                        removal: Removal::Delete,
                    };
                    self.run(broker, command);
                }
            }
            Reply::Refused(refusal) => {
                // An empty range skips the rest of this queue.
                self.rest = Some(0..0);
                if self.failure.is_none() && refusal.kind != RefusalKind::NotFound {
                    self.failure = Some(refusal.detail);
                }
            }
            _ => {}
        }
    }

    /// Sends a message to the browsing client, or returns its sequence number if it is to be
    /// removed.
    fn examine(
        &mut self,
        broker: &mut Broker<'_>,
        replies: &mut Sender,
        mut message: MessageReport,
    ) -> Option<Sequence> {
        let Inventory {
            query,
            user,
            scheduled,
            ..
        } = &self.inventory;
        let (Query::BrowseJobs { due } | Query::RemoveJobs { due, .. }) = query else {
            return None;
        };
        let (queue, address) = scheduled.last()?;
        let due_ms = broker.cx.wall_ms() + message.due_in_ms.unwrap_or(0);
        if !(due.0..=due.1).contains(&due_ms) {
            return None;
        }

        let Scheduled {
            id,
            is_own,
            destinations,
        } = if *address == ScheduledJob::queue() {
            unwrap_job(broker, user, &mut message)?
        } else {
            describe_delayed(broker, *queue, address, &message)?
        };

        let wanted = wanted_id(query);
        let removes = matches!(query, Query::RemoveJobs { .. });
        if wanted.is_some_and(|wanted| wanted != id && message.jms_id().as_deref() != Some(wanted))
        {
            return None;
        }

        let has_right = |address| is_allowed(broker, user, address, removes);
        if !is_own && !destinations.iter().all(has_right) {
            if wanted.is_some() {
                self.failure = Some(format!(
                    "user {:?} lacks the manage permission on the job's destination",
                    user.name()
                ));
            }
            return None;
        }

        if removes {
            return Some(message.sequence);
        }

        let content = message.content?;
        let content = if content.len() <= MAX_CONTENT_BYTES {
            &content
        } else {
            &content[..fields_length(&content)?]
        };
        let destination = destinations[0].qualified();
        let purpose = Purpose::Browse(Target::parse(&destination, BARE_IS_QUEUE));
        replies.reply(broker, &self.reply_to, |stamp| {
            copy_scheduled(&message.head, content, &id, stamp, purpose)
        });
        None
    }
}

/// What a search must know about a job or a delayed message.
struct Scheduled {
    /// The job id that clients see.
    id: String,
    /// The searching user is known to have scheduled it.
    is_own: bool,
    destinations: Vec<Address>,
}

/// Reads a job, and replaces `message` with the message that the job sends. Returns `None` if the
/// job is unreadable or has no destination left.
fn unwrap_job(
    broker: &Broker<'_>,
    user: &Principal,
    message: &mut MessageReport,
) -> Option<Scheduled> {
    let content = message.content.as_ref()?;
    let job = ScheduledJob::read(content)?;
    let is_own = job.belongs_to(&broker.cx.access, user);
    let destinations = job.live_destinations(broker);
    if destinations.is_empty() {
        return None;
    }
    message.head = job.head;
    message.bytes = job.content.len() as u64;
    message.content = Some(job.content);
    Some(Scheduled {
        id: job.id,
        is_own,
        destinations,
    })
}

/// Describes a message that its sender has delayed. Returns `None` for any other, such as one that
/// waits for a redelivery.
fn describe_delayed(
    broker: &Broker<'_>,
    queue: QueueId,
    address: &Address,
    message: &MessageReport,
) -> Option<Scheduled> {
    let content = message.content.as_ref()?;
    let is_delayed_by_sender = message.deliveries == 0
        && message.due_in_ms.is_some()
        && states_delay(&message.head, content);
    if !is_delayed_by_sender {
        return None;
    }

    let node = hex(broker.cx.storage.broker_id());
    let id = format!(
        "{DELAY_PREFIX}{node}-{queue}-{}-{}",
        message.sequence, message.head.arrived_ms
    );
    Some(Scheduled {
        id,
        is_own: false,
        destinations: vec![address.clone()],
    })
}

/// Returns whether a user may browse or remove another user's scheduled message for `address`.
fn is_allowed(broker: &Broker<'_>, user: &Principal, address: &Address, removes: bool) -> bool {
    if broker
        .topology
        .check_exclusive_user(broker.cx, user, address.name().as_str())
        .is_err()
    {
        return false;
    }

    let is_topic = address.kind() != QueueKind::Queue;
    let scope = broker.topology.scope(address.name().as_str(), is_topic);
    let has = |right| {
        broker
            .topology
            .allows(&broker.cx.access, user, right, scope)
    };
    if !super::statistics::is_visible(broker, user, scope) {
        return false;
    }

    if removes {
        // On a queue, the right to receive is enough, since a consumer could take the message too.
        // On a topic it is not, because a subscriber can take only its own copy.
        has(Right::Manage) || (address.kind() == QueueKind::Queue && has(Right::Receive))
    } else {
        has(Right::Browse)
    }
}
