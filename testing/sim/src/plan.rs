//! Derives the plan of a world from its seed: brokers, queues, clients and their behavior, and timed faults. The plan
//! is drawn before the run. Each part has its own random stream, so omitting a fault changes nothing else.

mod clients;
pub(crate) mod cluster;
mod network;

pub use network::{NETWORK_SEEDS, address_of, bridge_to, cluster_member, spread_rule};
pub(crate) use network::{Topology, is_spread};

use crate::client::Role;
use crate::draw::Draw;
use crate::fault::Kind;
use crate::host::Setup;
use crate::matching::Matching;
use crate::operator::{self, Action, ActionKind};
use crate::times::{Timing, backoff_rule};
use crate::topics::{self, TOPIC_SEEDS, Topics};
use clients::{Sending, add_clients, add_repliers, add_transactors};
use packhorse_workload::Protocol;

/// The parameters of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The seed from which every random choice is derived.
    pub seed: u64,
    /// Shards per broker. With `None`, the seed decides.
    pub shards: Option<u16>,
    /// Numbers of the planned faults to inject. `None` enables all of them.
    pub faults: Option<Vec<u32>>,
    /// Whether the planned operator actions are performed.
    pub operators: bool,
    /// Whether to record the brokers' logs and the reasons why connections end, for debugging. Does not affect the run.
    pub notes: bool,
}

impl Settings {
    /// Returns the default settings for a seed: all faults and operator actions are enabled.
    pub fn new(seed: u64) -> Settings {
        Settings {
            seed,
            shards: None,
            faults: None,
            operators: true,
            notes: false,
        }
    }
}

/// A planned fault.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fault {
    pub(crate) number: u32,
    pub(crate) at_us: u64,
    pub(crate) kind: Kind,
    pub(crate) host: usize,
    /// Seed for the fault's own random choices.
    pub(crate) seed: u64,
}

/// A planned client.
pub(crate) struct PlannedClient {
    pub(crate) host: usize,
    pub(crate) role: Role,
    pub(crate) connects_at: u64,
}

/// In each billion of seeds, most clients of the worlds from this one on speak AMQP 0-9-1. `--amqp091` adds it to the seeds.
pub const AMQP091_SEEDS: u64 = 500_000_000;

/// Returns whether a client speaks AMQP 0-9-1 instead of the protocol that was drawn for it. Bridges carry no bindings.
pub(crate) fn speaks_amqp091(seed: u64, role: &Role, drawn: Protocol, has_bridges: bool) -> bool {
    let suits = if role.uses_topic() {
        !has_bridges
    } else {
        drawn != Protocol::Stomp && Matching::of_seed(seed) == Matching::None
    };
    seed / AMQP091_SEEDS % 2 == 1
        && seed < 2 * crate::CLUSTER_SEEDS
        && role.speaks_amqp091()
        && suits
}

/// Chooses the protocol of each client. A quarter of the worlds use only AMQP, whose drain makes the check of order
/// exact. In a quarter of the others, Core takes the place of STOMP and of `failover:` clients.
pub(crate) struct Protocols {
    draw: Option<Draw>,
    has_core: bool,
}

impl Protocols {
    pub(crate) fn of_seed(seed: u64) -> Protocols {
        let mut draw = Draw::new(seed, 80);
        Protocols {
            draw: draw.chance(75).then_some(draw),
            has_core: Draw::new(seed, 180).chance(25),
        }
    }

    pub(crate) fn draw(&mut self, role: &Role) -> Protocol {
        match self.draw.as_mut().map_or(Protocol::Amqp, |draw| {
            role.protocols()[draw.below(role.protocols().len())]
        }) {
            Protocol::Stomp | Protocol::OpenWire { failover: true }
                if self.has_core && role.speaks_core() =>
            {
                Protocol::Core
            }
            protocol => protocol,
        }
    }
}

/// Everything that is decided about a world before it runs.
pub(crate) struct Plan {
    pub(crate) hosts: Vec<Setup>,
    /// `None` if the brokers are not linked, or a script links them.
    pub(crate) topology: Option<Topology>,
    pub(crate) clients: Vec<PlannedClient>,
    pub(crate) topics: Topics,
    /// Latest first, so that the next fault can be popped.
    pub(crate) faults: Vec<Fault>,
    /// Extra faults, used if too few of the others hit. Latest first. Their times are relative to when they are
    /// activated.
    pub(crate) reserve: Vec<Fault>,
    /// Operator actions, latest first.
    pub(crate) actions: Vec<Action>,
}

/// Minimum number of faults that must hit work in flight for a run to count as a useful test.
pub(crate) const HITS: u64 = 20;

/// Returns all planned faults of a seed, including the reserve, sorted by number.
pub(crate) fn faults_of(seed: u64) -> Vec<Fault> {
    let Plan {
        faults, reserve, ..
    } = Plan::draw(&Settings::new(seed));
    let mut all = [faults, reserve].concat();
    all.sort_unstable_by_key(|fault| fault.number);
    all
}

/// Minimum number of messages that the producers of a world send.
const MESSAGES: u64 = 2_100;

/// Number of faults in the reserve.
const RESERVE: u32 = 120;

/// Planned interval between two faults of the reserve.
pub(crate) const RESERVE_EVERY_US: u64 = 25_000;

impl Plan {
    pub(crate) fn draw(settings: &Settings) -> Plan {
        if settings.seed > cluster::CLUSTER_SEEDS {
            return cluster::draw(settings);
        }

        let mut draw = Draw::new(settings.seed, 2);
        let topology = Topology::of(settings.seed);

        // The topic workload uses one broker unless they are linked, and the queues only add some load.
        let is_for_topics = settings.seed > TOPIC_SEEDS;
        let (count, messages) = match topology {
            Some(_) if is_for_topics => (2 + draw.below(2), MESSAGES / 8),
            None if is_for_topics => (1, MESSAGES / 8),
            Some(_) => (2 + draw.below(3), MESSAGES),
            None => ([1, 1, 1, 2, 2, 3, 4][draw.below(7)], MESSAGES),
        };

        let shards = settings.shards.unwrap_or(if is_for_topics {
            4
        } else {
            1 + (settings.seed % 2) as u16
        });
        let mut hosts: Vec<Setup> = (0..count).map(|_| Setup::draw(&mut draw, shards)).collect();
        vary_hosts(settings.seed, shards, topology, &mut hosts);

        let work_us = draw.range(1_500_000, 4_000_000);
        let actions = if settings.operators {
            operator::actions(settings.seed, &hosts, work_us)
        } else {
            Vec::new()
        };

        // A queue forgets a duplicate id when it is deleted, after a day, or when the message leaves for another queue.
        // A resend is then stored again, so worlds in which that is likely do not use duplicate ids.
        let deletes = actions.iter().any(|action| {
            matches!(
                action.kind,
                ActionKind::Delete | ActionKind::Move | ActionKind::DeleteSource(_)
            )
        });
        let dead_letters =
            has_low_delivery_limit(settings.seed) || actions.iter().any(|action| action.drops);
        let keeps_duplicate_ids = !has_decade_jumps(settings.seed) && !deletes && !dead_letters;

        let mut clients = Vec::new();
        for (host, setup) in hosts.iter().enumerate() {
            let sending = Sending {
                messages: messages / count as u64,
                keeps_duplicate_ids,
                work_us,
            };
            add_clients(settings.seed, host, setup, sending, &mut clients);
        }

        for (host, setup) in hosts.iter().enumerate() {
            // In a linked world, some brokers have no consumer at all.
            let consumes = topology.is_none_or(|topology| {
                host == count - 1 || (topology != Topology::Pipeline && draw.chance(30))
            });
            add_transactors(settings.seed, host, setup, consumes, work_us, &mut clients);
        }
        if let Some(topology) = topology {
            topology.place_clients(settings.seed, count, &mut clients);
        }

        let topics = topics::draw(settings.seed, topology, &mut hosts, work_us, &mut clients);
        add_repliers(settings.seed, count, &mut clients);
        let (faults, reserve) = faults(settings, count, work_us);
        Plan {
            hosts,
            topology,
            clients,
            topics,
            faults,
            reserve,
            actions,
        }
    }
}

/// Applies the settings that a seed draws once for all its brokers, and links the brokers.
fn vary_hosts(seed: u64, shards: u16, topology: Option<Topology>, hosts: &mut [Setup]) {
    // Half of the worlds exercise the poison guard; in the others it must never dead-letter a message.
    let kills_are_crashes = seed <= TOPIC_SEEDS && Draw::new(seed, 31).chance(50);
    let slow_mail = shards > 1 && Draw::new(seed, 8).chance(50);
    // In half of the worlds all connections stay, so that most messages cross shards.
    let moved_connections = [0, 0, 1, 12][Draw::new(seed, 32).below(4)];
    // Some worlds have a low memory limit for transactions, so that they reach it.
    let has_low_transaction_limit = Draw::new(seed, 10).chance(25);

    for setup in hosts.iter_mut() {
        if has_low_delivery_limit(seed) {
            setup.delivery_limit = 2;
        }
        setup.kills_are_crashes = kills_are_crashes;
        setup.slow_mail = slow_mail;
        setup.moved_connections = moved_connections;
        if has_low_transaction_limit {
            setup.transaction_bytes = u64::from(setup.shards) * (48 << 10);
        }
    }

    if let Some(topology) = topology {
        topology.link(seed, hosts);
    }

    // Few queues of a world reach the usual window, so half of the worlds get a tiny one.
    let has_tiny_window = Draw::new(seed, 70).chance(50);
    for setup in hosts {
        if Timing::of_seed(seed) == Timing::Drawn {
            // The longest back-off stays well below what the checker takes for a stall.
            setup.node.addresses.push(backoff_rule(20));
        }
        setup.window = has_tiny_window.then(|| packhorse_broker::Window::new(32, 8));
        setup
            .node
            .addresses
            .extend(Matching::of_seed(seed).address_rule());
    }
}

/// Some worlds have a low delivery limit, so that messages reach it and are dead-lettered.
fn has_low_delivery_limit(seed: u64) -> bool {
    seed % 4 == 2
}

/// Returns whether the wall clock may jump by years. It does not in half of the worlds, at either shard count, so that
/// duplicate ids, which expire after a day, stay valid there.
fn has_decade_jumps(seed: u64) -> bool {
    (seed / 2).is_multiple_of(2)
}

/// Returns the planned faults and the reserve, each with the latest fault first.
fn faults(settings: &Settings, hosts: usize, work_us: u64) -> (Vec<Fault>, Vec<Fault>) {
    let mut draw = Draw::new(settings.seed, 3);
    // After a clock change, the checker tolerates early expiry and delivery across a restart, so some worlds keep their
    // clocks steady.
    let has_steady_clocks = Draw::new(settings.seed, 71).chance(40);
    let weight = |kind: Kind| match kind {
        _ if has_steady_clocks && kind.changes_the_clock() => 0,
        Kind::ClockDecade if !has_decade_jumps(settings.seed) => 0,
        Kind::Cut | Kind::OldAlive if Topology::of(settings.seed).is_some() => 5 * kind.weight(),
        _ => kind.weight(),
    };

    let count = draw.range(38, 48) as u32;
    let mut faults: Vec<Fault> = (0..count)
        .map(|number| fault(&mut draw, number, hosts, work_us, weight))
        .collect();

    let mut draw = Draw::new(settings.seed, 5);
    // The reserve has only kinds that hit immediately, because the others might miss again.
    let weight = |kind: Kind| if kind.waits() { 0 } else { weight(kind) };
    let mut reserve = Vec::new();
    for index in 0..RESERVE {
        let mut extra = fault(&mut draw, 1_000 + index, hosts, work_us, weight);
        extra.at_us = u64::from(index) * RESERVE_EVERY_US;
        reserve.push(extra);
    }

    if let Some(kept) = &settings.faults {
        faults.retain(|fault| kept.contains(&fault.number));
        reserve.retain(|fault| kept.contains(&fault.number));
    }
    faults.sort_by_key(|fault| std::cmp::Reverse((fault.at_us, fault.number)));
    reserve.reverse();
    (faults, reserve)
}

fn fault(
    draw: &mut Draw,
    number: u32,
    hosts: usize,
    work_us: u64,
    weight: impl Fn(Kind) -> u64,
) -> Fault {
    let kind = weighted_kind(draw, weight);
    Fault {
        number,
        at_us: draw.range(60_000, work_us),
        kind,
        host: draw.below(hosts),
        seed: draw.number(),
    }
}

/// Draws a kind of fault with a probability proportional to its weight.
fn weighted_kind(draw: &mut Draw, weight: impl Fn(Kind) -> u64) -> Kind {
    let total: u64 = Kind::ALL.iter().map(|kind| weight(*kind)).sum();
    let mut remaining = draw.range(0, total - 1);

    for kind in Kind::ALL {
        if remaining < weight(kind) {
            return kind;
        }
        remaining -= weight(kind);
    }
    unreachable!("the weights add up")
}
