//! The three processes of a replica set, on loopback.

use super::{BACKLOG, Options, Result};
use crate::system::{Running, System, text};
use packhorse_test_support::{ReservedPort, Wait};
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::thread;
use std::time::Duration;
use tempfile::TempDir;

const NAMES: [&str; 3] = ["a", "b", "c"];
const TIMEOUT: Duration = Duration::from_secs(300);

/// Members are identified by their index in `members`.
pub(super) struct ReplicaSet<'a> {
    /// Declared before `dir`, so that the processes end before their files are removed.
    pub(super) members: Vec<Running>,
    dir: TempDir,
    ports: [ReservedPort; 3],
    options: &'a Options,
}

/// Returns Packhorse with these arguments, followed by those of `--serve`.
pub(super) fn system(options: &Options, mut arguments: Vec<String>) -> System {
    arguments.extend_from_slice(&options.serve);
    System::Ours {
        binary: options.broker.clone(),
        arguments,
    }
}

/// Returns one of the members that do not lead.
pub(super) fn follower_of(leader: usize) -> usize {
    (leader + 1) % NAMES.len()
}

impl<'a> ReplicaSet<'a> {
    pub(super) fn start(options: &'a Options) -> Result<ReplicaSet<'a>> {
        let mut set = ReplicaSet {
            members: Vec::new(),
            dir: tempfile::tempdir_in(&options.dir)?,
            ports: NAMES.map(|_| ReservedPort::any()),
            options,
        };

        // No member is ready before all of them run.
        let started = thread::scope(|scope| {
            let set = &set;
            let threads = [0, 1, 2].map(|member| scope.spawn(move || set.launch(member)));
            threads.map(|thread| thread.join().expect("a start does not panic"))
        });
        for member in started {
            set.members.push(member?);
        }
        Ok(set)
    }

    fn home(&self, member: usize) -> PathBuf {
        self.dir.path().join(NAMES[member])
    }

    fn launch(&self, member: usize) -> std::result::Result<Running, String> {
        let mut list = Vec::new();
        for (name, port) in NAMES.iter().zip(&self.ports) {
            list.push(format!("{name}={}", port.address()));
        }
        let arguments = vec![
            format!("--node={}", NAMES[member]),
            format!("--replicas={}", list.join(",")),
            "--set=replication.secret=only-for-a-benchmark".into(),
        ];

        let home = self.home(member);
        fs::create_dir_all(&home).map_err(|error| format!("{}: {error}", home.display()))?;
        let (running, _) = system(self.options, arguments).start(&home, &[])?;
        Ok(running)
    }

    /// Kills a member if it still runs, and starts it with its data.
    pub(super) fn restart(&mut self, member: usize) -> Result<()> {
        self.members.remove(member).kill();

        let running = self.launch(member)?;
        self.members.insert(member, running);
        Ok(())
    }

    /// Deletes the data of a member that does not run.
    pub(super) fn wipe(&self, member: usize) -> Result<()> {
        Ok(fs::remove_dir_all(self.home(member).join("data"))?)
    }

    /// Runs `packhorse replica hand-over`, which returns when another member leads.
    pub(super) fn hand_over(&self, leader: usize) -> Result<()> {
        let http = self.members[leader].http().expect("a member has the API");
        let mut command = Command::new(&self.options.broker);
        command.args(["replica", "hand-over", "--url", &format!("http://{http}")]);

        text(&mut command)?;
        Ok(())
    }

    /// Waits until all members vote and their leader serves. Returns the leader.
    pub(super) fn await_healthy(&self) -> Result<usize> {
        let wait = Wait::up_to(TIMEOUT).every_ms(100);
        let leader = wait.until_some(|| self.healthy_leader());
        Ok(leader.ok_or_else(|| self.timed_out("a healthy set"))?)
    }

    fn healthy_leader(&self) -> Option<usize> {
        let mut leaders = Vec::new();
        for member in &self.members {
            let report = member.get("replicas").ok()?;
            if report["tolerated_failures"] != 1 {
                return None;
            }
            leaders.push(NAMES.iter().position(|name| report["leader"] == *name)?);
        }

        leaders.dedup();
        let [leader] = leaders[..] else {
            return None;
        };
        self.members[leader].get("queues").ok()?;
        Some(leader)
    }

    /// Waits until the leader reports this role for a member.
    pub(super) fn await_role(&self, leader: usize, member: usize, role: &str) -> Result<()> {
        let has_role = || {
            let report = self.members[leader].get("replicas");
            report.map(|report| report["members"][member]["role"] == role)
        };

        if Wait::up_to(TIMEOUT).every_ms(100).try_until(has_role)? {
            return Ok(());
        }
        let what = format!("member {} to be {role}", NAMES[member]);
        Err(self.timed_out(&what).into())
    }

    /// Describes a timeout with each member's view of the set.
    fn timed_out(&self, what: &str) -> String {
        let mut text = format!("timed out after {TIMEOUT:?} waiting for {what}");
        for (name, member) in NAMES.iter().zip(&self.members) {
            let report = member.get("replicas").unwrap_or_else(Into::into);
            text += &format!("\n{name}: {report}");
        }
        text
    }

    /// Fails unless the backlog still has as many messages as were sent.
    pub(super) fn check_backlog(&self, leader: usize) -> Result<()> {
        let queue = self.members[leader].get(&format!("queues/{BACKLOG}"))?;
        let expected = self.options.messages;
        if queue["depth"] != expected {
            return Err(format!("the backlog must have {expected} messages, got {queue}").into());
        }
        Ok(())
    }
}
