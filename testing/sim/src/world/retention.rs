//! Worlds whose queues retain their messages. Operators begin replays just before brokers crash,
//! and in half of the worlds they change the retention. The recorded outcomes are audited for I16 during the survey, and again when all is consumed.

mod audit;
mod changes;

pub(super) use audit::{begin_audit, complete_audit, finish};

use super::cluster::{Request, is_meshed};
use super::{CHECK_INTERVAL_US, Due, World};
use crate::books::queue_name;
use crate::draw::Draw;
use crate::fault::Kind;
use crate::operator::has_operators;
use crate::plan::{Settings, Topology};
use crate::verdict::Breach;
use changes::Changes;
use packhorse_broker::{
    Command, ReplayCommand, ReplayReply, ReplayReport, ReplayRequest, ReplayState, Reply,
};
use packhorse_history::Event;
use packhorse_model::{AddressRule, Pattern, PolicyPatch};
use std::task::Poll;

/// In each half billion of seeds, the worlds from this one on have retention. `--retention` adds it
/// to the seeds.
pub const RETENTION_SEEDS: u64 = 250_000_000;

/// Outlasts the jumps of the clock.
const RETAIN_MS: u64 = 99 * 365 * 86_400_000;
const MAX_REPLAYS: usize = 5;
/// An earlier replay would find little to copy.
const FIRST_REPLAY_US: u64 = 500_000;
/// A replay begins at most this long before the crash that is to interrupt it.
const MAX_LEAD_US: u64 = 4_000;
/// Virtual time within which a command must be answered, and a replay must end, without faults.
const TIMEOUT_US: u64 = 60_000_000;

/// The replays of a world with retention.
pub(super) struct Retention {
    draw: Draw,
    may_replay: bool,
    /// A full disk trims retained messages, so their outcomes cannot be audited.
    may_trim: bool,
    replays: Vec<Replay>,
    changes: Option<Changes>,
}

struct Replay {
    host: usize,
    /// The source, as the history names it.
    queue: String,
    target: String,
    is_partial: bool,
    request: Request,
    /// The number of copies, once the broker has reported the replay as done.
    messages: Option<u64>,
}

impl Replay {
    fn event(&self) -> Event<'_> {
        Event::Replay {
            queue: &self.queue,
            target: &self.target,
            filtered: self.is_partial,
            messages: self.messages,
        }
    }

    fn await_end(&mut self, world: &mut World) -> Result<(), String> {
        let deadline_us = world.now_us + TIMEOUT_US;
        let was_accepted = matches!(await_reply(world, &self.request)?, Some(Reply::Replay(_)));

        loop {
            let reply = call(world, self.host, ReplayCommand::List.on(""))?;
            let Reply::Replay(ReplayReply::Jobs(jobs)) = reply else {
                return Err(format!("not a list of replays: {reply:?}"));
            };

            let job = match jobs.into_iter().find(|job| job.to == self.target) {
                Some(job) => job,
                None if was_accepted => {
                    return Err(format!("the replay to {} is forgotten", self.target));
                }
                None => return Ok(()),
            };

            match job.state {
                ReplayState::Done => {
                    self.messages = Some(job.messages);
                    return Ok(());
                }
                // The checker decides whether those messages were owed.
                ReplayState::Failed if lacks_messages(&job) => {
                    self.messages = Some(job.messages);
                    return Ok(());
                }
                ReplayState::Running if world.now_us < deadline_us => pass_time(world),
                // An operator may have deleted its queue.
                ReplayState::Failed if has_operators(world.seed) => return Ok(()),
                ReplayState::Failed if is_refused_by_drain(&job) => return Ok(()),
                _ => return Err(format!("a replay does not complete: {job:?}")),
            }
        }
    }
}

fn lacks_messages(job: &ReplayReport) -> bool {
    let detail = job.detail.as_deref().unwrap_or_default();
    detail.contains("damaged, or no longer retained")
}

/// A node that is handing its retained messages over tells the operator to replay later.
fn is_refused_by_drain(job: &ReplayReport) -> bool {
    let detail = job.detail.as_deref().unwrap_or_default();
    detail.contains("try again when it has drained")
}

/// Turns retention on if the seed asks for it. Call it before the brokers start.
pub(super) fn set_up(world: &mut World, settings: &Settings) {
    if (settings.seed / RETENTION_SEEDS).is_multiple_of(2)
        || settings.seed >= 2 * crate::CLUSTER_SEEDS
    {
        return;
    }

    let mut policy = PolicyPatch::default();
    policy
        .set("retain_ms", &RETAIN_MS.to_string())
        .expect("the setting is valid");
    for host in &mut world.hosts {
        host.setup
            .node
            .addresses
            .push(AddressRule::new(Pattern::any(), policy.clone()));
    }

    let mut draw = Draw::new(settings.seed, 95);
    let may_trim = draw.chance(10);
    for faults in [&mut world.faults, &mut world.reserve] {
        for fault in faults {
            if !may_trim && matches!(fault.kind, Kind::DiskFull | Kind::DiskFullAtStart) {
                fault.kind = Kind::Kill;
            }
        }
    }

    let mut draw_changes = Draw::new(settings.seed, 96);
    let has_changes = settings.operators && draw_changes.chance(50);

    world.retention = Some(Retention {
        changes: has_changes.then(|| Changes::new(draw_changes)),
        draw,
        may_trim,
        may_replay: settings.operators,
        replays: Vec::new(),
    });
}

/// Lets the operator change the retention, in a world that has one who does.
pub(super) fn change(world: &mut World) {
    with_retention(world, |world, retention| {
        if let Some(changes) = &mut retention.changes {
            changes.step(world);
        }
        Ok(())
    });
}

/// Schedules a replay if a broker is about to crash or stop.
pub(super) fn aim_replay(world: &mut World) {
    let Some(retention) = &mut world.retention else {
        return;
    };
    if !retention.may_replay
        || retention.replays.len() >= MAX_REPLAYS
        || world.now_us < FIRST_REPLAY_US
    {
        return;
    }

    let from_us = world.now_us + MAX_LEAD_US;
    let soon = from_us..from_us + CHECK_INTERVAL_US;
    let crash = world
        .faults
        .iter()
        .rfind(|fault| soon.contains(&fault.at_us) && ends_process(fault.kind));
    let Some(crash) = crash.copied() else { return };

    // In a cluster, the crash may also hit a node from which the replay reads.
    let host = if world.topology == Some(Topology::Cluster) {
        retention.draw.below(world.hosts.len())
    } else {
        crash.host
    };
    let lead_us = retention.draw.range(1, MAX_LEAD_US);
    world.at(crash.at_us - lead_us, Due::Replay(host));
}

fn ends_process(kind: Kind) -> bool {
    matches!(
        kind,
        Kind::Kill
            | Kind::Stop
            | Kind::SlowStart
            | Kind::PowerLost
            | Kind::PowerTorn512
            | Kind::PowerTorn4096
            | Kind::PowerReordered
            | Kind::PowerInRecovery
    )
}

/// Replays the acknowledged messages of a random queue into a new one.
pub(super) fn begin_replay(world: &mut World, host: usize) {
    let is_running = world.hosts[host].is_running();
    let Some(mut retention) = world.retention.take_if(|_| is_running) else {
        return;
    };

    let queues = &world.hosts[host].setup.queues;
    let name = queues[retention.draw.below(queues.len())].clone();
    let target = format!("replayed-{}", retention.replays.len());

    let request = Box::new(ReplayRequest {
        outcomes: vec!["acknowledged".into()],
        to: Some(target.clone()),
        ..ReplayRequest::default()
    });

    let replay = Replay {
        host,
        queue: queue_name(host, &name),
        target,
        is_partial: retention.may_trim || !covers_whole_queues(world),
        request: Request::send(world, host, ReplayCommand::Replay(request).on(&name)),
        messages: None,
    };
    world.history().put(&replay.event());
    retention.replays.push(replay);
    world.retention = Some(retention);
}

/// A replay leaves out deleted queues of the same name, and brokers that are not in its cluster.
fn covers_whole_queues(world: &mut World) -> bool {
    match world.topology {
        _ if has_operators(world.seed) => false,
        None => true,
        Some(Topology::Cluster) => {
            world
                .hosts
                .iter()
                .all(|host| host.setup.joins_at_us <= world.now_us)
                && is_meshed(world)
        }
        Some(_) => false,
    }
}

/// Lets the world run until the retention is as at the start, and all replays have ended.
pub(super) fn await_replays(world: &mut World) {
    with_retention(world, |world, retention| {
        if let Some(changes) = &mut retention.changes {
            changes.finish(world)?;
        }

        retention
            .replays
            .iter_mut()
            .try_for_each(|replay| replay.await_end(world))
    });
}

/// Runs `work` if the world has retention, and reports its error as a breach.
fn with_retention(world: &mut World, work: fn(&mut World, &mut Retention) -> Result<(), String>) {
    let Some(mut retention) = world.retention.take() else {
        return;
    };

    if let Err(what) = work(world, &mut retention) {
        world.breaches.push(Breach::new("retention", what));
    }

    world.retention = Some(retention);
}

fn pass_time(world: &mut World) {
    let until_us = world.now_us + CHECK_INTERVAL_US;
    world.at(until_us, Due::Nothing);
    while world.now_us < until_us && world.next_event() {}
}

/// Lets the world run until a command is answered. The command is repeated if its broker ends.
///
/// Only the periodic check may call this: its next run is not scheduled yet, so the phase stays.
fn call(world: &mut World, host: usize, command: Command) -> Result<Reply, String> {
    let deadline_us = world.now_us + TIMEOUT_US;
    while world.now_us < deadline_us {
        let request = Request::send(world, host, command.clone());
        match await_reply(world, &request) {
            Ok(Some(reply)) => return Ok(reply),
            Ok(None) => pass_time(world),
            Err(_) => break,
        }
    }

    Err(format!(
        "{} does not answer {command:?}",
        world.hosts[host].name
    ))
}

/// Returns `None` if the broker has ended without a reply.
fn await_reply(world: &mut World, request: &Request) -> Result<Option<Reply>, String> {
    let deadline_us = world.now_us + TIMEOUT_US;
    loop {
        if let Poll::Ready(reply) = request.poll(world) {
            return Ok(reply);
        }

        if world.now_us > deadline_us || !world.next_event() {
            return Err(format!("{request:?} gets no reply"));
        }
    }
}
