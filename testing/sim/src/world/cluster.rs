//! Directs the work phase of a cluster world. The cluster forms, goes through faults, partitions and the replacement of
//! a node, and heals. A calm period then bounds how long messages wait, and at last the catalogs are compared.

mod catalog;
mod removals;
mod replacement;

pub(super) use removals::Removals;

use super::World;
use crate::books::host_name;
use crate::client::{Person, Role};
use crate::draw::Draw;
use crate::plan::Settings;
use crate::plan::cluster::FAULTS_US;
use crate::verdict::Breach;
use catalog::Operator;
use packhorse_broker::{ClusterReport, Command, LinkState, NetworkCommand, NetworkReply, Reply};
use packhorse_model::ShardId;
use packhorse_workload::cluster::{self, Rule, WAIT_LIMIT_US};
use replacement::Replacement;
use std::task::Poll;

/// Interval between two steps of the director.
pub(super) const STEP_US: u64 = 100_000;

/// Long enough to notice a message that waits.
const CALM_US: u64 = WAIT_LIMIT_US * 5 / 4;

/// How long connected nodes may take to agree on their definitions.
const CONVERGENCE_US: u64 = 5_000_000;

/// How long visitors may take to make progress in the calm period.
const PROGRESS_US: u64 = 20_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Forming,
    Declaring,
    Faults,
    Healing,
    /// Holds how often the rule was checked before.
    Calm(u64),
    Reconnecting,
    Comparing,
    Done,
}

/// Links that are broken for a while.
#[derive(Debug)]
struct Partition {
    links: Vec<(usize, usize)>,
    until_us: u64,
}

/// The progress of a cluster world.
#[derive(Debug)]
pub(super) struct Director {
    stage: Stage,
    since_us: u64,
    draw: Draw,
    /// A world has the visitors of one rule, which keeps it cheap.
    rule: Rule,
    /// Without this there are no partitions, replacements, removals or changes to the catalog.
    has_operators: bool,
    operator: Operator,
    partition: Option<Partition>,
    replacement: Option<Replacement>,
}

impl Director {
    pub(super) fn new(settings: &Settings) -> Director {
        let draw = Draw::new(settings.seed, 90);
        let has_operators = settings.operators;
        let (since_us, operator, partition, replacement) = Default::default();
        let rule = Rule::ALL[(settings.seed % Rule::ALL.len() as u64) as usize];
        Director {
            stage: Stage::Forming,
            rule,
            since_us,
            draw,
            has_operators,
            operator,
            partition,
            replacement,
        }
    }

    /// Takes the next step of the world's director. Returns false if it has none, or that is done.
    pub(super) fn step(world: &mut World) -> bool {
        let Some(mut director) = world
            .director
            .take_if(|director| director.stage != Stage::Done)
        else {
            return false;
        };

        director.operator.read_replies(world);
        director
            .replacement
            .take_if(|replacement| replacement.advance(world));
        if let Some(Partition { links, .. }) = director
            .partition
            .take_if(|partition| partition.until_us <= world.now_us)
        {
            set_links(world, &links, false);
        }

        if let Some(stage) = director.advance(world) {
            world.note(|_| format!("the cluster enters the stage {stage:?}"));
            director.stage = stage;
            director.since_us = world.now_us;
        }

        world.books.cluster.is_sending = matches!(director.stage, Stage::Faults | Stage::Calm(_))
            || director.partition.is_some();
        world.director = Some(director);
        true
    }

    /// Returns the next stage if this one is over.
    fn advance(&mut self, world: &mut World) -> Option<Stage> {
        let elapsed_us = world.now_us - self.since_us;
        match self.stage {
            Stage::Forming if is_meshed(world) => {
                self.operator.declare(world, self.rule, &mut self.draw);
                // Removals need the ordinary queue, which a world with a topic does not use.
                if world.removals.is_none() && self.draw.chance(40) {
                    let subscribers = cluster::subscribers(&mut world.books.topics, true);
                    self.add_clients(world, subscribers);
                }
                Some(Stage::Declaring)
            }
            Stage::Declaring if self.operator.is_idle() && world.books.topics.are_subscribed() => {
                let mut roles = cluster::workers(&mut self.draw, 18, FAULTS_US / 18);
                // A world has either the topic or the ordinary queue.
                let has_topic = !world.books.topics.listeners.is_empty();
                roles.retain(|role| {
                    matches!(role, Role::Publish(_)) == has_topic
                        && (has_topic || self.draw.chance(60))
                });
                roles.extend(self.rule.visitors(&mut self.draw));
                self.add_clients(world, roles);
                world.faults = std::mem::take(&mut world.reserve);
                for fault in world.faults.iter_mut() {
                    fault.at_us += world.now_us;
                }

                world.arm_fault();
                Some(Stage::Faults)
            }
            Stage::Faults if elapsed_us >= FAULTS_US && world.faults.is_empty() => {
                Some(Stage::Healing)
            }
            Stage::Faults if self.has_operators => {
                self.disturb(world);
                None
            }
            Stage::Healing if self.is_healed(world) => {
                Removals::try_finish(world).then(|| self.begin_calm(world))
            }
            Stage::Calm(before) if elapsed_us >= self.calm_us() && self.partition.is_none() => {
                let oracle = &mut world.books.cluster.oracle;
                if self.rule.count(oracle.checks()) == before {
                    if elapsed_us < PROGRESS_US {
                        return None;
                    }
                    let what = format!(
                        "the visitors of {:?} make no progress without faults",
                        self.rule
                    );
                    world.breaches.push(Breach::new("liveness", what));
                }

                oracle.end_quiet_period(world.now_us);
                Some(Stage::Reconnecting)
            }
            Stage::Reconnecting if self.is_healed(world) => Some(Stage::Comparing),
            Stage::Comparing => match catalog::difference(world) {
                Some(_) if elapsed_us < CONVERGENCE_US => None,
                difference => {
                    world.breaches.extend(difference.map(breach));
                    Some(Stage::Done)
                }
            },
            _ => None,
        }
    }

    fn add_clients(&mut self, world: &mut World, roles: Vec<Role>) {
        for role in roles {
            let mut protocol = role.protocols()[self.draw.below(role.protocols().len())];
            if crate::plan::speaks_amqp091(world.seed, &role, protocol, false) {
                protocol = packhorse_workload::Protocol::Amqp091;
            }
            if let Role::Subscribe(subscriber) = &role {
                world.books.topics.listeners[subscriber.index].protocol = protocol;
            }
            world
                .join(0, role, world.now_us + self.draw.range(1, 20_000))
                .protocol = protocol;
        }
    }

    fn disturb(&mut self, world: &mut World) {
        let draw = &mut self.draw;
        let count = world.hosts.len();
        while draw.chance(30) {
            self.operator.change(world, draw);
        }

        if draw.chance(10) {
            disconnect(world, |person| {
                matches!(person.role, Role::Subscribe(_) | Role::Publish(_)) && draw.chance(50)
            });
        }
        if self.replacement.is_none() && draw.chance(2) {
            self.replacement = Some(Replacement::new(draw.below(count)));
        }

        if self.partition.is_none() && draw.chance(6) {
            // Some partitions outlast the timeouts of requests between nodes.
            let us = if draw.chance(if self.rule == Rule::ClientId { 20 } else { 3 }) {
                draw.range(5_000_000, 12_000_000)
            } else {
                draw.range(100_000, 1_500_000)
            };
            let links = if draw.chance(65) { count - 1 } else { 1 };
            self.separate(world, links, us);
        }

        Removals::maybe_begin(world, self.partition.is_some());
    }

    /// Breaks so many links of one node.
    fn separate(&mut self, world: &mut World, links: usize, us: u64) {
        let host = self.draw.below(world.hosts.len());
        let count = world.hosts.len();
        let links: Vec<_> = (1..=links)
            .map(|distance| (host, (host + distance) % count))
            .collect();
        set_links(world, &links, true);
        self.partition = Some(Partition {
            links,
            until_us: world.now_us + us,
        });
    }

    fn is_healed(&self, world: &mut World) -> bool {
        let has_faults =
            world.active_faults.iter().any(|fault| !fault.over) || !world.stream_faults.is_empty();
        !has_faults && self.partition.is_none() && self.replacement.is_none() && is_meshed(world)
    }

    /// Returns whether the rule bounds the waiting in a queue with a home.
    fn times_a_home(&self) -> bool {
        matches!(self.rule, Rule::Busy | Rule::Brief)
    }

    /// Returns the least duration of the calm period.
    fn calm_us(&self) -> u64 {
        if self.times_a_home() {
            CALM_US
        } else {
            STEP_US
        }
    }

    fn begin_calm(&mut self, world: &mut World) -> Stage {
        // The messages of a spread queue must go round a broken link, including those that were in transit on it. A node
        // that cannot reach a home waits for it.
        let may_break_link = self.has_operators && world.hosts.len() > 2 && !self.times_a_home();
        let breaks_link = may_break_link && self.draw.chance(20);
        if breaks_link {
            self.separate(world, 1, CALM_US);
        }
        let oracle = &mut world.books.cluster.oracle;
        oracle.begin_quiet_period(world.now_us, WAIT_LIMIT_US);
        Stage::Calm(self.rule.count(oracle.checks()))
    }

    /// Adds the client that empties the rule's queue.
    pub(super) fn add_final_visitor(world: &mut World) {
        if let Some(role) = world
            .director
            .as_mut()
            .map(|director| director.rule.final_visitor(&mut director.draw))
        {
            world.join(0, role, world.now_us + 1_000);
        }
    }

    /// Returns whether the load balancer gives a node a client. Publishers also try nodes that are not ready, which
    /// must not confirm what they cannot route.
    pub(super) fn admits(world: &mut World, host: usize, client: usize) -> bool {
        let replacement = world
            .director
            .as_ref()
            .and_then(|director| director.replacement.as_ref());
        !replacement.is_some_and(|replacement| replacement.excludes(host))
            && (matches!(world.people[client].role, Role::Publish(_)) || is_ready(world, host))
    }
}

/// Turns a finding of the cluster oracle, which begins with its kind, into a breach.
pub(super) fn breach(what: String) -> Breach {
    Breach {
        code: what.split(':').next().unwrap_or_default().into(),
        what,
    }
}

/// Notes what a visitor has just observed.
pub(super) fn note_trace(world: &mut World, client: usize) {
    for (connection, verb, number) in world
        .books
        .cluster
        .trace
        .as_mut()
        .map(std::mem::take)
        .unwrap_or_default()
    {
        let host = host_name(world.people[client].host);
        world.note(|_| {
            format!(
                "client {client}, connection {connection} to {host}, has {verb} message {number}"
            )
        });
    }
}

fn set_links(world: &mut World, links: &[(usize, usize)], are_broken: bool) {
    world.note(|_| {
        format!(
            "the links {links:?} are {}",
            if are_broken { "broken" } else { "repaired" }
        )
    });
    world.record_fault("partition", links[0].0, are_broken);
    for &(a, b) in links.iter() {
        world.set_partition(a, b, are_broken);
    }
}

fn disconnect(world: &mut World, mut selects: impl FnMut(&Person) -> bool) {
    for client in 0..world.people.len() {
        if let Some(stream) = world.people[client]
            .stream
            .filter(|_| selects(&world.people[client]))
        {
            world.hang_up(client, stream);
            world.schedule_client(client);
        }
    }
}

/// Runs a command that does not wait for the disk. Slow mail is delivered in further turns at the same instant.
fn query(world: &mut World, host: usize, command: Command) -> Option<Reply> {
    let mut reply = world.ask(host, 0, command);
    let id = world.asked;
    for _ in 0..100 {
        if reply.is_some() || !world.hosts[host].is_running() {
            break;
        }
        world.turn(host);
        reply = take_reply(world, id);
    }
    reply
}

fn take_reply(world: &mut World, id: u64) -> Option<Reply> {
    let at = world.replies.iter().position(|(of, _)| *of == id)?;
    Some(world.replies.swap_remove(at).1)
}

/// A command whose reply comes later.
#[derive(Debug)]
pub(super) struct Request {
    id: u64,
    host: usize,
    starts: u32,
}

impl Request {
    pub(super) fn send(world: &mut World, host: usize, command: Command) -> Request {
        world.asked += 1;
        let id = world.asked;
        let shards = world.hosts[host].setup.shards;
        world.note(|world| format!("operator asks {} {id}: {command:?}", world.hosts[host].name));
        if let Some(process) = &mut world.hosts[host].process {
            process
                .commands
                .push((ShardId(id as u16 % shards), id, command));
        }

        world.want_turn(host, 1);
        Request {
            id,
            host,
            starts: world.hosts[host].starts,
        }
    }

    /// The result is `None` if the process has ended without a reply.
    pub(super) fn poll(&self, world: &mut World) -> Poll<Option<Reply>> {
        let reply = take_reply(world, self.id);
        if reply.is_none()
            && world.hosts[self.host].is_up()
            && world.hosts[self.host].starts == self.starts
        {
            return Poll::Pending;
        }

        world.note(|_| {
            format!(
                "operator hears of {}: {:.300}",
                self.id,
                format!("{reply:?}")
            )
        });
        Poll::Ready(reply)
    }
}

fn is_ready(world: &mut World, host: usize) -> bool {
    matches!(
        query(world, host, Command::Network(NetworkCommand::CheckReady)),
        Some(Reply::Network(_))
    )
}

fn status(world: &mut World, host: usize) -> Option<Box<ClusterReport>> {
    match query(world, host, Command::Network(NetworkCommand::ClusterStatus))? {
        Reply::Network(NetworkReply::Cluster(report)) => Some(report),
        _ => None,
    }
}

/// Returns whether all nodes whose time to join has come are ready and connected to each other.
pub(super) fn is_meshed(world: &mut World) -> bool {
    let count = world
        .hosts
        .iter()
        .filter(|host| host.setup.joins_at_us <= world.now_us)
        .count();
    (0..count).all(|host| {
        let peers = status(world, host)
            .map(|report| report.peers)
            .unwrap_or_default();
        let direct = peers.iter().filter(|peer| {
            peer.stall
                .as_ref()
                .is_none_or(|stall| stall.code != "relayed")
        });
        direct.filter(|peer| peer.state == LinkState::Up).count() + 1 == count
            && is_ready(world, host)
    })
}
