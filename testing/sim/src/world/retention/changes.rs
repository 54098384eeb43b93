//! An operator who keeps shortening the retention of a world, and then takes that back. Messages
//! that had left before must stay.

use super::{RETAIN_MS, call};
use crate::draw::Draw;
use crate::plan::Topology;
use crate::world::World;
use crate::world::cluster::Request;
use packhorse_broker::{
    Command, PolicyCommand, PolicyDefinition, PolicyId, Reply, RoutingCommand, SettingsCommand,
};
use packhorse_history::Event;
use packhorse_model::PolicyPatch;
use std::task::Poll;

const POLICY: &str = "brief";
/// The short periods. 0 turns retention off.
const PERIODS_MS: [u64; 4] = [0, 1, 50, 400];
const SIZE_LIMIT_BYTES: u64 = 20_000;
/// Bounds of the time until the next change, and of how long a change stays.
const MIN_PAUSE_US: u64 = 200_000;
const MAX_PAUSE_US: u64 = 1_500_000;
const MAX_DURATION_US: u64 = 500_000;

/// A policy, or a setting of one queue.
struct Change {
    host: usize,
    /// `None` for the policy.
    queue: Option<String>,
    setting: &'static str,
    value: u64,
}

impl Change {
    fn draw(world: &World, draw: &mut Draw) -> Change {
        let host = draw.below(world.hosts.len());
        let queues = &world.hosts[host].setup.queues;
        let queue = queues[draw.below(queues.len())].clone();

        let (setting, value) = if draw.chance(10) {
            ("retain_bytes", SIZE_LIMIT_BYTES)
        } else {
            ("retain_ms", PERIODS_MS[draw.below(PERIODS_MS.len())])
        };
        Change {
            host,
            queue: draw.chance(40).then_some(queue),
            setting,
            value,
        }
    }

    fn is_size_limit(&self) -> bool {
        self.setting == "retain_bytes"
    }

    fn command(&self) -> Command {
        let mut settings = PolicyPatch::default();
        settings
            .set(self.setting, &self.value.to_string())
            .expect("the setting is valid");

        if let Some(name) = self.queue.clone() {
            return Command::Settings(SettingsCommand::Update {
                name,
                set: settings,
                unset: Vec::new(),
            });
        }

        let mut policy = PolicyDefinition::new(policy_id(), "#", false);
        policy.settings = settings;
        policy_command(PolicyCommand::Put(Box::new(policy)))
    }

    fn reversal(&self) -> Command {
        match self.queue.clone() {
            Some(name) => Command::Settings(SettingsCommand::Update {
                name,
                set: PolicyPatch::default(),
                unset: vec![self.setting.into()],
            }),
            None => policy_command(PolicyCommand::Delete(policy_id())),
        }
    }
}

fn policy_id() -> PolicyId {
    PolicyId::new("/", POLICY, false)
}

fn policy_command(command: PolicyCommand) -> Command {
    Command::Routing(RoutingCommand::Policies(command))
}

/// Returns whether a reply proves that a change is no longer in force.
fn confirms_reversal(reply: &Reply) -> bool {
    match reply {
        Reply::Refused(refusal) => refusal.code.ends_with("not-found"),
        _ => true,
    }
}

/// Makes one change at a time.
pub(super) struct Changes {
    draw: Draw,
    next_us: u64,
    /// The change that may be in force.
    current: Option<Change>,
    request: Option<Request>,
    is_reversing: bool,
    /// The earlier changes of a cluster. A node that was down or cut off may still apply them.
    lingering: Vec<Change>,
}

impl Changes {
    pub(super) fn new(mut draw: Draw) -> Changes {
        Changes {
            next_us: draw.range(MIN_PAUSE_US, MAX_PAUSE_US),
            draw,
            current: None,
            request: None,
            is_reversing: false,
            lingering: Vec::new(),
        }
    }

    /// Takes the next step, if it is due.
    pub(super) fn step(&mut self, world: &mut World) {
        if let Some(request) = &self.request {
            let Poll::Ready(reply) = request.poll(world) else {
                return;
            };
            self.request = None;
            if self.is_reversing && reply.as_ref().is_some_and(confirms_reversal) {
                self.on_reversed(world);
            }
        }
        if world.now_us < self.next_us {
            return;
        }

        match &self.current {
            Some(change) if world.hosts[change.host].is_running() => {
                self.is_reversing = true;
                self.request = Some(Request::send(world, change.host, change.reversal()));
            }
            Some(_) => {}
            None => self.begin(world),
        }
    }

    fn begin(&mut self, world: &mut World) {
        let change = Change::draw(world, &mut self.draw);
        if !world.hosts[change.host].is_running() {
            return;
        }

        self.request = Some(Request::send(world, change.host, change.command()));
        self.is_reversing = false;
        self.next_us = world.now_us + self.draw.range(1, MAX_DURATION_US);
        self.current = Some(change);
        self.record_period(world);
    }

    fn on_reversed(&mut self, world: &mut World) {
        let change = self.current.take().expect("a change was reversed");
        self.next_us = world.now_us + self.draw.range(MIN_PAUSE_US, MAX_PAUSE_US);

        if world.topology == Some(Topology::Cluster) {
            self.lingering.push(change);
        } else if change.is_size_limit() {
            world.history().put(&Event::Trimmed);
        }
        self.record_period(world);
    }

    /// Records the shortest period that may be in force.
    fn record_period(&self, world: &mut World) {
        let changes = self.current.iter().chain(&self.lingering);
        let periods = changes.filter(|change| !change.is_size_limit());

        // Broker time follows the wall clock across a restart, so a jump can end a period at once.
        let retain_ms = if periods.count() > 0 { 0 } else { RETAIN_MS };
        world.history().put(&Event::Retention { retain_ms });
    }

    /// Takes back all changes that may be in force. The brokers must be up and connected.
    pub(super) fn finish(&mut self, world: &mut World) -> Result<(), String> {
        if let Some(request) = self.request.take() {
            super::await_reply(world, &request)?;
        }

        let changes = std::mem::take(&mut self.lingering);
        for change in changes.into_iter().chain(self.current.take()) {
            let deadline_us = world.now_us + super::TIMEOUT_US;
            while !confirms_reversal(&call(world, change.host, change.reversal())?) {
                if world.now_us > deadline_us {
                    return Err(format!("{:?} is refused", change.reversal()));
                }
                super::pass_time(world);
            }

            if change.is_size_limit() {
                world.history().put(&Event::Trimmed);
            }
        }

        self.record_period(world);
        Ok(())
    }
}
