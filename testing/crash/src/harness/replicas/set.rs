//! The members of a run, and the wait for their health.

use super::Campaign;
use super::disks::Disk;
use super::files;
use super::member::Member;
use super::names::{Resolver, host_name};
use super::network::Network;
use super::scenario::Scenario;
use super::traffic;
use crate::Random;
use crate::harness::run::ADDRESSES;
use packhorse_test_support::{Conditions, Signal, SlowFlush, Wait};
use std::fs;
use std::path::Path;
use std::time::Duration;

const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];
const SECRET: &str = "a secret of the replica set";

/// The state of a set in which all running members vote and are ready.
#[derive(Clone, Copy)]
pub(super) struct Health {
    pub(super) leader: usize,
    pub(super) lowest_applied: u64,
    pub(super) highest_applied: u64,
}

pub(super) struct ReplicaSet {
    pub(super) members: Vec<Member>,
    pub(super) network: Network,
    /// Timeout for anything that must eventually happen.
    pub(super) timeout: Duration,
    /// Present in a slow run.
    disk: Option<SlowFlush>,
}

impl ReplicaSet {
    /// Prepares the members in `dir`, without starting them.
    pub(super) fn new(
        campaign: &Campaign,
        scenario: &Scenario,
        dir: &Path,
        random: &mut Random,
    ) -> Result<ReplicaSet, String> {
        let mut set = ReplicaSet {
            members: Vec::new(),
            network: Network::default(),
            timeout: campaign.timeout,
            disk: None,
        };

        let config = dir.join("packhorse.toml");
        let addresses = format!("address = [{ADDRESSES}{}]", traffic::ADDRESSES);
        fs::write(&config, addresses).map_err(|error| files::describe(&config, &error))?;

        let names = &NAMES[..scenario.members];
        for name in names {
            let mut member = Member::new(name, &campaign.bin, dir)?;
            member.setup.settings.clone_from(&scenario.plan.settings);
            member.setup.shards = *random.pick(&scenario.plan.shards);
            member.setup.environment = vec![
                ("PACKHORSE_CONFIG".into(), config.display().to_string()),
                ("PACKHORSE_REPLICATION__SECRET".into(), SECRET.into()),
            ];
            member
                .setup
                .environment
                .extend(campaign.environment.clone());

            match scenario.disk {
                Disk::Plain => {}
                Disk::LosesPower => member.mount_layer(scenario.plan.seed)?,
                Disk::Small => member.mount_volume(),
            }
            if scenario.has_names() {
                member.resolver = Some(Resolver::create(&member.setup.dir, names)?);
            }
            set.members.push(member);
        }

        set.connect_through_proxies()?;
        if scenario.conditions.is_some() {
            set.install_slow_disk(dir)?;
        }
        Ok(set)
    }

    /// Gives all members the same list, which has the addresses of their proxies.
    fn connect_through_proxies(&mut self) -> Result<(), String> {
        let mut list = Vec::new();
        for member in &self.members {
            let proxy = self
                .network
                .add_proxy(member.replication.address())
                .map_err(|error| format!("cannot start a proxy: {error}"))?;
            let host = match member.resolver {
                Some(_) => host_name(member.name),
                None => proxy.ip().to_string(),
            };
            list.push(format!("{}={host}:{}", member.name, proxy.port()));
        }

        for member in &mut self.members {
            let listener = member.replication.address();
            member.flags.extend([
                format!("--node={}", member.name),
                format!("--replicas={}", list.join(",")),
                format!("--set=replication.listen={listener}"),
            ]);
        }
        Ok(())
    }

    fn install_slow_disk(&mut self, dir: &Path) -> Result<(), String> {
        let disk = SlowFlush::build(dir)?;
        for member in &mut self.members {
            let (variable, library) = disk.variable();
            member.setup.environment.push((variable.into(), library));
            member.flags.push(SlowFlush::SERVE_ARGUMENT.into());
        }

        self.disk = Some(disk);
        Ok(())
    }

    pub(super) fn slow_down(&self, conditions: Conditions) {
        let disk = self.disk.as_ref().expect("the run is slow");
        conditions.impose(self.network.link(), disk);
    }

    /// Returns the members that are not down.
    pub(super) fn running(&self) -> Vec<usize> {
        let members = 0..self.members.len();
        Vec::from_iter(members.filter(|member| self.members[*member].is_running()))
    }

    /// Returns by how many the running members exceed a majority.
    pub(super) fn spare_members(&self) -> usize {
        let majority = self.members.len() / 2 + 1;
        self.running().len().saturating_sub(majority)
    }

    /// Starts members without waiting for them.
    pub(super) fn start(&mut self, members: &[usize]) -> Result<(), String> {
        for &member in members {
            self.members[member].start()?;
        }
        Ok(())
    }

    pub(super) fn signal(&self, members: &[usize], signal: Signal) {
        for &member in members {
            self.members[member].signal(signal);
        }
    }

    pub(super) fn kill(&mut self, members: &[usize]) {
        // All are signaled before the first is reaped, so that none has time to react.
        self.signal(members, Signal::KILL);
        for &member in members {
            self.members[member].kill();
        }
    }

    /// Returns a member that says that it leads.
    pub(super) fn find_leader(&self) -> Option<usize> {
        self.find_leader_except(None)
    }

    /// Like [`ReplicaSet::find_leader`], but does not ask one member, which may be paused.
    pub(super) fn find_leader_except(&self, excepted: Option<usize>) -> Option<usize> {
        let mut candidates = self
            .running()
            .into_iter()
            .filter(|member| Some(*member) != excepted);
        candidates.find(|member| {
            let status = self.members[*member].client.status();
            status.is_ok_and(|status| status.leading_term().is_some())
        })
    }

    pub(super) fn check_running(&mut self) -> Result<(), String> {
        self.members.iter_mut().try_for_each(Member::check_running)
    }

    /// Waits until all running members vote and have caught up, and returns the leader.
    pub(super) fn await_healthy(&mut self) -> Result<usize, String> {
        let first = self.await_health("a healthy set", |_| true)?;

        // A member that was just rolled back may still look like a voter. It has really returned
        // once it has applied what the others had.
        let has_caught_up = |health: Health| health.lowest_applied >= first.highest_applied;
        let health = self.await_health("all members to catch up", has_caught_up)?;

        self.members
            .iter()
            .try_for_each(Member::check_not_diverged)?;
        Ok(health.leader)
    }

    /// Waits until the set is healthy and `condition` holds.
    pub(super) fn await_health(
        &mut self,
        what: &str,
        condition: impl Fn(Health) -> bool,
    ) -> Result<Health, String> {
        self.await_some(what, |set| set.health().filter(|health| condition(*health)))
    }

    /// Returns the first value of `probe`. Fails at once if a member has exited.
    pub(super) fn await_some<T>(
        &mut self,
        what: &str,
        probe: impl Fn(&ReplicaSet) -> Option<T>,
    ) -> Result<T, String> {
        let wait = Wait::up_to(self.timeout).backing_off_ms(10, 50);
        let outcome = wait.until_some(|| {
            if let Err(error) = self.check_running() {
                return Some(Err(error));
            }
            probe(self).map(Ok)
        });

        outcome.unwrap_or_else(|| Err(self.describe_timeout(what)))
    }

    /// Returns `None` unless the running members are ready, see each other vote, and name the same
    /// leader.
    fn health(&self) -> Option<Health> {
        let mut statuses = Vec::new();
        let mut applied = Vec::new();
        let running = self.running();
        for &member in &running {
            let member = &self.members[member];
            let status = member.client.status().ok()?;
            if !status.is_healthy(running.len()) || !member.client.is_ready() {
                return None;
            }
            applied.push(status.applied()?);
            statuses.push(status);
        }

        let is_agreed = |member: &usize| {
            let name = Some(NAMES[*member]);
            statuses.iter().all(|status| status.leader() == name)
        };
        Some(Health {
            leader: running.into_iter().find(is_agreed)?,
            lowest_applied: *applied.iter().min()?,
            highest_applied: *applied.iter().max()?,
        })
    }

    pub(super) fn describe_timeout(&self, what: &str) -> String {
        format!("timed out after {:?} waiting for {what}", self.timeout)
    }

    /// Adds the present state of all members to a failure.
    pub(super) fn explain(&self, failure: &str) -> String {
        let members = Vec::from_iter(self.members.iter().map(Member::describe));
        format!("{failure}\n{}", members.join("\n"))
    }
}
