//! Tells a deleting node what this node has in a queue, and whether that prevents the deletion.

use super::final_counts::{FinalCounts, MAX_COUNTS, digest};
use super::{find_local, send_unless_produced};
use packhorse_catalog::Key;
use packhorse_engine::command::{By, Command};
use packhorse_engine::context::Context;
use packhorse_engine::coordinator::Part;
use packhorse_engine::mail::{
    Attempt, Caller, CommandStep, DefinitionsMail, DeletionTerms, FinalCount, Inquiry,
    ROLLBACK_COMMANDS, UsageRules,
};
use packhorse_engine::queues::{self, QueueSet};
use packhorse_engine::topology::Topology;
use packhorse_lane::wire::Wire;
use packhorse_lane::{wire_enum, wire_struct};
use packhorse_model::{Address, QueueId, QueueKind, SortedMap};
use packhorse_queue::Queue;

wire_struct! {
    /// A call about one generation of a queue. The response is a [`Usage`].
    pub(super) struct Request {
        pub(super) key: Key,
        pub(super) generation: u64,
        pub(super) inquiry: Inquiry,
    }
}

wire_enum! {
    /// Why a node objects to a deletion. The first variant takes precedence.
    #[derive(Copy, PartialOrd, Ord)]
    pub(super) enum Obstacle {
        0 => InDoubt,
        1 => InUse,
        2 => NotEmpty,
    }
}

wire_struct! {
    /// One node's part of a queue.
    #[derive(Copy, Default)]
    pub(super) struct Usage {
        pub(super) messages: u64,
        /// For a topic, its subscriptions.
        pub(super) consumers: u64,
        /// See [`queues::arrivals`].
        pub(super) arrivals: u64,
        pub(super) obstacle: Option<Obstacle>,
    }
}

impl Usage {
    pub(super) fn is_in_doubt(&self) -> bool {
        self.obstacle == Some(Obstacle::InDoubt)
    }
}

impl Part for Usage {
    fn messages(&self) -> u64 {
        self.messages
    }

    fn consumers(&self) -> u64 {
        self.consumers
    }
}

/// The calls that the registry has yet to answer, and what it keeps for later ones.
#[derive(Debug, Default)]
pub(super) struct Inquiries {
    /// The callers that wait for a rollback, by its command id.
    rollbacks: SortedMap<u64, Caller>,
    last_rollback: u64,
    /// The [`digest`] of each queue that is being evicted.
    evicting: SortedMap<QueueId, u64>,
    final_counts: FinalCounts,
}

impl Inquiries {
    /// Passes a call on to the shard of its queue.
    pub(super) fn on_request(
        &mut self,
        cx: &mut Context,
        topology: &Topology,
        caller: Caller,
        payload: &[u8],
    ) {
        let Ok(request) = Request::decode(payload) else {
            return cx.respond(caller, Vec::new());
        };

        if let Inquiry::Recount {
            rules,
            subscriptions,
        } = &request.inquiry
        {
            let queue = digest(&request.key, request.generation);
            let usage = self.recount(queue, subscriptions, *rules);
            return cx.respond(
                caller,
                usage.map(|usage| usage.encode()).unwrap_or_default(),
            );
        }

        // A provisional queue is about to adopt the generation.
        let is_meant = |id: &QueueId| {
            topology
                .generation(*id)
                .is_none_or(|own| own == request.generation)
        };
        let id = find_local(topology, &request.key).filter(is_meant);
        let Some(queue) = id.and_then(|id| topology.directory().by_id(id)) else {
            return cx.respond(caller, Usage::default().encode());
        };

        let inquire = |inquiry| DefinitionsMail::Inquire(caller, queue.id, inquiry);
        match request.inquiry {
            Inquiry::RollBack { who, reason } => {
                self.last_rollback += 1;
                let id = ROLLBACK_COMMANDS.start + self.last_rollback;
                self.rollbacks.insert(id, caller);

                let command = Command::QueueDelete {
                    name: Address::Queue(queue.name.clone()).qualified(),
                    force: true,
                    by: Some(By { who, reason }),
                };
                cx.outbox.post(CommandStep::Run(command).of(id));
            }
            Inquiry::Count(terms) if terms.rules == UsageRules::AutoDelete => {
                send_unless_produced(cx, queue.id, inquire(Inquiry::Count(terms)))
            }
            inquiry => cx
                .outbox
                .send(cx.outbox.owner(queue.id), inquire(inquiry).into()),
        }
    }

    /// Returns what a deletion has removed here, unless this node does not know all of it.
    fn recount(&mut self, queue: u64, subscriptions: &[u64], rules: UsageRules) -> Option<Usage> {
        if subscriptions.len() >= MAX_COUNTS {
            return None;
        }

        let mut messages = self.final_counts.take(queue, rules)?;
        for subscription in subscriptions {
            messages += self.final_counts.take(*subscription, rules)?;
        }
        Some(Usage {
            messages,
            ..Usage::default()
        })
    }

    pub(super) fn on_evicting(&mut self, id: QueueId, key: &Key, generation: u64) {
        self.evicting.insert(id, digest(key, generation));
    }

    pub(super) fn on_evicted(&mut self, id: QueueId, count: FinalCount) {
        if let Some(digest) = self.evicting.remove(&id) {
            self.final_counts.insert(digest, count);
        }
    }

    pub(super) fn on_settled(&mut self, id: QueueId) {
        self.evicting.remove(&id);
    }

    pub(super) fn on_rolled_back(&mut self, cx: &mut Context, command: u64) {
        if let Some(caller) = self.rollbacks.remove(&command) {
            cx.respond(caller, Usage::default().encode());
        }
    }
}

/// Objects to the automatic deletion of a queue that has a producer.
pub(super) fn report_producer(cx: &mut Context, caller: Caller) {
    let usage = Usage {
        obstacle: Some(Obstacle::InUse),
        ..Usage::default()
    };
    cx.respond(caller, usage.encode());
}

/// Answers a call on the shard of its queue.
pub(super) fn answer(
    cx: &mut Context,
    queues: &mut QueueSet,
    caller: Caller,
    id: QueueId,
    inquiry: &Inquiry,
) {
    let of_caller = |number| Attempt {
        node: caller.node,
        number,
    };

    let usage = match *inquiry {
        Inquiry::Count(terms) => measure(cx, queues, id, terms).unwrap_or_default(),
        Inquiry::Seal {
            terms,
            attempt,
            arrivals,
        } => {
            let mut usage = measure(cx, queues, id, terms).unwrap_or_default();

            // The nodes count at different times, so a message that moves between them can be
            // missed by all. It has then arrived somewhere since the first count.
            if terms.if_empty && arrivals != 0 && usage.arrivals > arrivals {
                usage.obstacle.get_or_insert(Obstacle::NotEmpty);
            }
            if usage.obstacle.is_none() {
                queues
                    .publisher()
                    .seal(cx, id, of_caller(attempt), terms.if_empty);
            }
            usage
        }
        Inquiry::Unseal { attempt } => {
            queues.publisher().unseal(cx, id, of_caller(attempt));
            Usage::default()
        }
        Inquiry::RollBack { .. } | Inquiry::Recount { .. } => {
            unreachable!("the registry answers these")
        }
    };
    cx.respond(caller, usage.encode());
}

/// Counts a queue's messages, including the uncommitted ones.
pub(super) fn count_messages(queue: &Queue) -> u64 {
    let stats = queue.stats();
    stats.depth + stats.staged - queue.transactions().rolling_back()
}

fn measure(
    cx: &mut Context,
    queues: &mut QueueSet,
    id: QueueId,
    terms: DeletionTerms,
) -> Option<Usage> {
    let counts = queues.consumers(cx).queue_counts(id)?;
    let queue = queues.get(id)?;
    let stats = queue.stats();

    let mut messages = count_messages(queue);
    let mut consumers = stats.consumers;
    if id.kind() == QueueKind::Topic {
        let topics = queues.topics();
        for subscription in topics.exact_subscriptions(queue.name()) {
            consumers += 1;
            messages += topics
                .describe(subscription)
                .map_or(0, |(_, (backlog, _))| backlog);
        }
    }

    let mut is_used = consumers > 0;
    let mut is_empty = messages == 0;
    let mut is_in_doubt = queue.in_doubt();
    match terms.rules {
        UsageRules::Operator => {}
        UsageRules::TopicOperator => is_in_doubt &= id.kind() != QueueKind::Subscription,
        UsageRules::RabbitMq => {
            messages = counts.messages;
            is_used = counts.consumers > 0;
            // A message whose confirm or commit waits for a flush must not be deleted.
            is_empty = counts.depth == counts.unacknowledged
                && queue.entries().count_unflushed() == 0
                && queue
                    .transactions()
                    .undecided()
                    .all(|txn| queue.transactions().is_open(txn));
        }
        UsageRules::Client => is_used |= queue.has_work_in_progress(),
        UsageRules::AutoDelete => is_used = !queues.is_idle(id),
    }

    let obstacle = if is_in_doubt {
        Some(Obstacle::InDoubt)
    } else if terms.if_unused && is_used {
        Some(Obstacle::InUse)
    } else if terms.if_empty && !is_empty {
        Some(Obstacle::NotEmpty)
    } else {
        None
    };
    Some(Usage {
        messages,
        consumers,
        arrivals: queues::arrivals(queue),
        obstacle,
    })
}
