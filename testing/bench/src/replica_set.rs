//! The three processes of a replica set, on loopback.

use crate::system::{Running, System, text};
use packhorse_test_support::{Link, Relay, ReservedPort, Wait};
use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::Duration;
use tempfile::TempDir;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const NAMES: [&str; 3] = ["a", "b", "c"];
const TIMEOUT: Duration = Duration::from_secs(300);

pub(crate) struct SetOptions {
    pub(crate) broker: PathBuf,
    /// Where the members' directories are made.
    pub(crate) parent: PathBuf,
    /// Further arguments of `serve`.
    pub(crate) arguments: Vec<String>,
    pub(crate) environment: Vec<(&'static str, String)>,
    /// What the connections between members cross.
    pub(crate) link: Option<Link>,
    /// With this, clients must log in.
    pub(crate) admin_password: Option<&'static str>,
}

impl SetOptions {
    pub(crate) fn new(broker: &Path, parent: &Path) -> SetOptions {
        SetOptions {
            broker: broker.into(),
            parent: parent.into(),
            arguments: Vec::new(),
            environment: Vec::new(),
            link: None,
            admin_password: None,
        }
    }
}

/// Members are identified by their index in `members`.
pub(crate) struct ReplicaSet {
    /// Declared before `dir`, so that the processes end before their files are removed.
    pub(crate) members: Vec<Running>,
    dir: TempDir,
    ports: [ReservedPort; 3],
    /// One before each port, if there is a link.
    relays: Vec<Relay>,
    options: SetOptions,
}

/// Returns one of the members that do not lead.
pub(crate) fn follower_of(leader: usize) -> usize {
    (leader + 1) % NAMES.len()
}

impl ReplicaSet {
    pub(crate) fn start(options: SetOptions) -> Result<ReplicaSet> {
        let ports = NAMES.map(|_| ReservedPort::any());
        let mut relays = Vec::new();
        if let Some(link) = &options.link {
            relays.extend(ports.iter().map(|port| Relay::to(port.address(), link)));
        }

        let mut set = ReplicaSet {
            members: Vec::new(),
            dir: tempfile::tempdir_in(&options.parent)?,
            ports,
            relays,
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

    pub(crate) fn home(&self, member: usize) -> PathBuf {
        self.dir.path().join(NAMES[member])
    }

    fn launch(&self, member: usize) -> std::result::Result<Running, String> {
        let home = self.home(member);
        fs::create_dir_all(&home).map_err(|error| format!("{}: {error}", home.display()))?;

        let system = System::Ours {
            binary: self.options.broker.clone(),
            arguments: self.arguments(member),
        };
        let (mut running, _) = system.start_with(&home, &[], &self.options.environment)?;
        if let Some(password) = self.options.admin_password {
            running.login = Some(("admin".into(), password.into()));
        }
        Ok(running)
    }

    fn arguments(&self, member: usize) -> Vec<String> {
        let mut list = Vec::new();
        for (index, name) in NAMES.iter().enumerate() {
            let relayed = self.relays.get(index).map(Relay::address);
            let address = relayed.unwrap_or(self.ports[index].address());
            list.push(format!("{name}={address}"));
        }

        let mut arguments = vec![
            format!("--node={}", NAMES[member]),
            format!("--replicas={}", list.join(",")),
            format!("--set=replication.listen={}", self.ports[member].address()),
            "--set=replication.secret=only-for-a-benchmark".into(),
        ];
        if let Some(password) = self.options.admin_password {
            arguments.push(format!("--set=auth.admin_password={password}"));
        }
        arguments.extend_from_slice(&self.options.arguments);
        arguments
    }

    /// Kills a member if it still runs, and starts it with its data.
    pub(crate) fn restart(&mut self, member: usize) -> Result<()> {
        self.members.remove(member).kill();

        let running = self.launch(member)?;
        self.members.insert(member, running);
        Ok(())
    }

    /// Deletes the data of a member that does not run.
    pub(crate) fn wipe(&self, member: usize) -> Result<()> {
        Ok(fs::remove_dir_all(self.home(member).join("data"))?)
    }

    /// Runs `packhorse replica hand-over`, which returns when another member leads.
    pub(crate) fn hand_over(&self, leader: usize) -> Result<()> {
        let http = self.members[leader].http().expect("a member has the API");
        let mut command = Command::new(&self.options.broker);
        command.args(["replica", "hand-over", "--url", &format!("http://{http}")]);

        text(&mut command)?;
        Ok(())
    }

    /// Waits until all members vote and their leader serves. Returns the leader.
    pub(crate) fn await_healthy(&self) -> Result<usize> {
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
    pub(crate) fn await_role(&self, leader: usize, member: usize, role: &str) -> Result<()> {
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
}
