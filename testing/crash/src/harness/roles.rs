//! The workloads of the clients, sized so that hundreds of messages are in flight at every kill.

use super::options::ClientOptions;
use packhorse_workload::Protocol;
use packhorse_workload::client::{
    Consumer, In, Manager, Manner, Out, Producer, Queue, Role, Transactor, Use, Work,
};
use packhorse_workload::draw::Draw;
use packhorse_workload::matching::Matching;
use packhorse_workload::message::{Habits, Press};
use packhorse_workload::times::Timing;

/// The queue whose links are pre-settled.
pub(super) const ONCE: &str = "once";

/// More messages or transactions than any run reaches.
const UNLIMITED: u64 = 1 << 40;

/// A longer interval between bursts does not slow transactions down any further.
const MAX_PACED_INTERVAL_MS: u64 = 500;

/// The kind of a client process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Keeps its windows full.
    Producer,
    /// Holds deliveries, settles them with every outcome, and ends its links in every possible way.
    Consumer,
    /// Works in local transactions.
    Transactor,
    /// Keeps several XA branches in doubt.
    Manager,
}

impl Kind {
    /// Returns the subcommand, which is also the prefix of the client's name in the history.
    pub(super) fn name(self) -> &'static str {
        ["producer", "consumer", "transactor", "manager"][self as usize]
    }

    pub(super) fn protocols(self) -> &'static [Protocol] {
        if self == Kind::Manager {
            Protocol::XA
        } else {
            &Protocol::ALL
        }
    }
}

pub(super) fn press(run: u64, wall_offset_ms: i64) -> Press {
    let mut press = Press::default();
    press.run = run;
    press.timing = Timing::Drawn;
    press.wall_offset_ms = Some(wall_offset_ms);
    press.matching_by_queue = vec![
        ("queue-2", Matching::Selective),
        ("queue-3", Matching::Neutral),
    ];
    press
}

/// Returns the client's queues, each with whether its link is pre-settled.
fn queues(options: &ClientOptions) -> impl Iterator<Item = (Queue, bool)> {
    let all = options
        .queue
        .iter()
        .map(|name| (name, false))
        .chain(options.once.iter().map(|name| (name, true)));
    all.map(|(name, presettled)| {
        (
            Queue {
                name: name.clone(),
                full: name.clone(),
            },
            presettled,
        )
    })
}

const HABITS: Habits = Habits {
    volatile: 10,
    priorities: 20,
    settled: 0,
    huge: u32::MAX,
    huge_percent: 4,
};

/// How much work the clients ask for.
struct Pace {
    /// The approximate number of messages that a producer sends on each link at once.
    burst: u64,
    burst_interval_us: u64,
    /// The approximate time after which a producer closes its connection.
    reconnect_interval_us: u64,
    /// The approximate time between two steps of a local transaction.
    transaction_step_us: u64,
    /// The approximate time between two steps of an XA branch.
    branch_step_us: u64,
    habits: Habits,
}

impl Pace {
    fn of(options: &ClientOptions) -> Pace {
        let Some(interval_ms) = options.burst_interval_ms else {
            return Pace {
                burst: 100,
                burst_interval_us: 2_000,
                reconnect_interval_us: 3_000_000,
                transaction_step_us: 3_000,
                branch_step_us: 2_000,
                habits: HABITS,
            };
        };

        // Transactions slow down with the bursts, but a slow run must still finish some.
        let paced_ms = interval_ms.min(MAX_PACED_INTERVAL_MS);
        Pace {
            burst: 25,
            burst_interval_us: interval_ms * 1_000,
            // A producer that resends begins a large message anew on each connection. On a slow
            // broker it would never get past that message if connections were short.
            reconnect_interval_us: interval_ms * 60_000,
            transaction_step_us: paced_ms * 120,
            branch_step_us: paced_ms * 80,
            // Fewer messages need a greater share of large ones for a fault to meet any.
            habits: Habits {
                huge_percent: 12,
                ..HABITS
            },
        }
    }
}

pub(super) fn draw(kind: Kind, options: &ClientOptions, draw: &mut Draw) -> Role {
    let own = Draw::new(options.seed, 1);
    let pace = Pace::of(options);
    match kind {
        Kind::Producer => Role::Produce(Producer::new(
            outs(options, pace.habits, draw),
            own,
            pace.burst,
            pace.burst_interval_us,
            pace.reconnect_interval_us,
        )),
        Kind::Consumer => Role::Consume(Consumer::new(
            ins(options, draw),
            Use::Consume,
            own,
            1_200_000,
        )),
        Kind::Transactor => Role::Transact(Box::new(Transactor::new(
            work(options),
            0,
            own,
            UNLIMITED,
            pace.transaction_step_us,
        ))),
        Kind::Manager => {
            let mut manager =
                Manager::new(work(options), 0, own, UNLIMITED, pace.branch_step_us, None);
            manager.postponed = 4;
            Role::Manage(Box::new(manager))
        }
    }
}

/// Returns a consumer that accepts everything in the client's queues.
pub(super) fn final_consumer(options: &ClientOptions, draw: &mut Draw) -> Role {
    let mut consumer = Consumer::new(
        ins(options, draw),
        Use::Consume,
        Draw::new(options.seed, 2),
        UNLIMITED,
    );
    consumer.calm = true;
    Role::Consume(consumer)
}

/// Returns a producer's links. Most producers do not resend, because that would hide a loss. One in three does, and the
/// broker must not store its messages twice.
fn outs(options: &ClientOptions, habits: Habits, draw: &mut Draw) -> Vec<Out> {
    let out = |(queue, presettled)| {
        if presettled {
            // Half of the messages are pre-settled. The window of one applies to the other half, and limits the rate.
            return Out::new(
                queue,
                Habits {
                    volatile: 0,
                    settled: 50,
                    huge: 0,
                    ..HABITS
                },
                1,
                UNLIMITED,
            );
        }

        let out = Out::new(queue, habits, draw.range(48, 208) as usize, UNLIMITED);
        match options.protocol {
            _ if !options.number.is_multiple_of(3) => out,
            Protocol::Amqp => out.numbered(u128::from(draw.number()).to_be_bytes()),
            _ if options.no_duplicate_ids => out,
            _ => out.identified(),
        }
    };
    queues(options).map(out).collect()
}

fn ins(options: &ClientOptions, draw: &mut Draw) -> Vec<In> {
    let input = |(queue, presettled)| {
        let hold = draw.range(24, 124);
        let credit = (hold + draw.range(60, 430)) as u32;
        let manner = Manner {
            careful: draw.chance(88),
            presettled,
            credit,
            hold: hold as usize,
            hold_us: 2_000_000,
            accepts: 92,
        };
        In::new(queue, Use::Consume, manner)
    };
    queues(options).map(input).collect()
}

/// Returns the links of a transactional client, which receives from its first queue and sends to all.
fn work(options: &ClientOptions) -> Work {
    let manner = Manner {
        careful: false,
        presettled: false,
        credit: 12,
        hold: 4,
        hold_us: 5_000,
        accepts: 92,
    };

    let outs = queues(options).map(|(queue, _)| Out::new(queue, HABITS, 100, 0));
    Work::new(
        outs.collect(),
        queues(options)
            .take(1)
            .map(|(queue, _)| In::new(queue, Use::Consume, manner))
            .collect(),
    )
}
