//! The processes of a replica set, and the ways in which its leader is replaced.

use std::path::{Path, PathBuf};
use std::time::Duration;

use packhorse_test_support::{
    BrokerProcess, HANG_TIMEOUT, Log, ReservedPort, Signal, Wait, clean_command, log_tail,
    serve_with,
};
use serde_json::Value as Json;
use tempfile::TempDir;

use super::super::script::Restart;
use crate::broker::START_LIMIT;

pub(super) const NAMES: [&str; 3] = ["a", "b", "c"];

const SETTINGS: [(&str, &str); 3] = [
    ("PACKHORSE_REPLICATION__SECRET", "a-secret-for-tests"),
    ("PACKHORSE_REPLICATION__LOG_BYTES", "64MiB"),
    // On a busy machine, the default timeouts could cause an election that no script asks for.
    ("PACKHORSE_REPLICATION__TIME_SCALE", "2"),
];
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

pub(crate) struct ReplicaSet {
    binary: PathBuf,
    environment: &'static [(&'static str, &'static str)],
    /// The leader is the first, so a script's connections meet the same roles when it is repeated.
    members: Vec<Member>,
    /// The value of `--replicas`.
    list: String,
    /// The term in which the leader was elected.
    term: u64,
}

struct Member {
    name: &'static str,
    /// Declared before `folder`, so that the process is killed before its files are removed.
    process: Option<BrokerProcess>,
    folder: TempDir,
    replication: ReservedPort,
    amqp: ReservedPort,
    openwire: ReservedPort,
    http: ReservedPort,
}

/// A set as a member that serves clients reports it.
#[derive(PartialEq, Eq)]
struct Status {
    leader: String,
    term: u64,
    tolerated_failures: u64,
}

impl ReplicaSet {
    /// Founds a set, and returns when it tolerates a failure.
    pub(crate) fn start(
        binary: &Path,
        environment: &'static [(&'static str, &'static str)],
    ) -> Result<ReplicaSet, String> {
        let mut members = Vec::new();
        let mut entries = Vec::new();
        for name in NAMES {
            let member = Member::new(name)?;
            entries.push(format!("{name}={}", member.replication.address()));
            members.push(member);
        }

        let mut set = ReplicaSet {
            binary: binary.to_owned(),
            environment,
            members,
            list: entries.join(","),
            term: 0,
        };
        for index in 0..NAMES.len() {
            set.launch(index)?;
        }

        set.adopt_leader()?;
        Ok(set)
    }

    /// Returns each member's port for a protocol, beginning with that of the leader.
    pub(crate) fn ports(&self, listener: &str) -> Result<Vec<u16>, String> {
        let mut ports = Vec::new();
        for member in &self.members {
            let port = match listener {
                "amqp" => &member.amqp,
                "openwire" => &member.openwire,
                _ => return Err(format!("the members have no {listener} listener")),
            };
            ports.push(port.address().port());
        }
        Ok(ports)
    }

    /// Makes a follower take over, and returns when the former leader follows it.
    pub(crate) fn take_over(&mut self, restart: Restart) -> Result<(), String> {
        self.check_leader()?;

        match restart {
            Restart::Stop => {
                self.members[0].stop()?;
                self.await_successor()?;
                self.launch(0)?;
            }
            Restart::Kill => {
                self.members[0].process().kill()?;
                self.await_successor()?;
                self.launch(0)?;
            }
            Restart::HandOver => {
                self.request_hand_over()?;
                self.await_successor()?;
            }
            Restart::Pause => {
                self.members[0].process().signal(Signal::STOP)?;
                self.await_successor()?;
                self.members[0].process().signal(Signal::CONT)?;
            }
        }
        self.adopt_leader()
    }

    /// Fails after a take-over that no script has asked for. Repeating the scripts would hide it.
    pub(crate) fn check_leader(&self) -> Result<(), String> {
        let status = self.await_health()?;
        if status.term == self.term {
            return Ok(());
        }

        Err(format!(
            "member {} took over in term {} without a restart\n{}",
            status.leader,
            status.term,
            self.log_tail()
        ))
    }

    pub(crate) fn log_tail(&self) -> String {
        let tails = self.members.iter().map(Member::log_tail);
        Vec::from_iter(tails).join("\n\n")
    }

    fn launch(&mut self, index: usize) -> Result<(), String> {
        let member = &mut self.members[index];
        let amqp = member.amqp.address().to_string();
        let openwire = member.openwire.address().to_string();
        let http = member.http.address().to_string();

        let listeners = ["--listen", &amqp, "--http", &http];
        let mut command = serve_with(&self.binary, member.folder.path(), &listeners);
        command
            .args(["--node", member.name, "--replicas", &self.list])
            .envs(self.environment.iter().copied())
            .envs(SETTINGS)
            .env("PACKHORSE_OPENWIRE__LISTEN", openwire);

        let process = BrokerProcess::spawn(&mut command, Log::File(member.log()))?;
        member.process = Some(process);
        Ok(())
    }

    /// Sends the request through a follower, and lets the leader choose its successor.
    fn request_hand_over(&self) -> Result<(), String> {
        let url = format!("http://{}", self.members[1].http.address());
        let output = clean_command(&self.binary)
            .args(["replica", "hand-over", "--url", &url])
            .output()
            .map_err(|error| format!("{}: {error}", self.binary.display()))?;
        if output.status.success() {
            return Ok(());
        }

        let reason = String::from_utf8_lossy(&output.stderr);
        Err(format!("the hand-over failed: {reason}{}", self.log_tail()))
    }

    fn adopt_leader(&mut self) -> Result<(), String> {
        let status = self.await_health()?;
        self.term = status.term;
        self.members
            .sort_by_key(|member| member.name != status.leader);
        Ok(())
    }

    fn await_successor(&self) -> Result<Status, String> {
        self.await_status("a follower takes over", || {
            agreed_status(&self.members[1..])
        })
    }

    fn await_health(&self) -> Result<Status, String> {
        self.await_status("the set tolerates a failure", || {
            agreed_status(&self.members).filter(|status| status.tolerated_failures > 0)
        })
    }

    fn await_status(
        &self,
        what: &str,
        probe: impl FnMut() -> Option<Status>,
    ) -> Result<Status, String> {
        let status = Wait::up_to(START_LIMIT).every_ms(50).until_some(probe);
        status.ok_or_else(|| format!("timed out waiting until {what}\n{}", self.log_tail()))
    }
}

/// Returns the status that all these members report, if one of them leads.
fn agreed_status(members: &[Member]) -> Option<Status> {
    let (first, others) = members.split_first()?;
    let status = first.status()?;
    for other in others {
        if other.status()? != status {
            return None;
        }
    }

    let has_leader = members.iter().any(|member| member.name == status.leader);
    has_leader.then_some(status)
}

impl Member {
    fn new(name: &'static str) -> Result<Member, String> {
        let folder =
            TempDir::with_prefix("packhorse-interop-").map_err(|error| error.to_string())?;
        Ok(Member {
            name,
            process: None,
            folder,
            replication: ReservedPort::any(),
            amqp: ReservedPort::any(),
            openwire: ReservedPort::any(),
            http: ReservedPort::any(),
        })
    }

    fn process(&mut self) -> &mut BrokerProcess {
        self.process.as_mut().expect("the member was launched")
    }

    fn stop(&mut self) -> Result<(), String> {
        let status = self.process().stop(HANG_TIMEOUT)?;
        if status.success() {
            return Ok(());
        }

        let tail = self.log_tail();
        Err(format!("a member's shutdown ended with {status}\n{tail}"))
    }

    /// Returns `None` unless the member serves clients.
    fn status(&self) -> Option<Status> {
        self.get("/readyz")?;
        let page = self.get("/api/v1/replicas")?;
        let report: Json = serde_json::from_slice(&page).ok()?;

        Some(Status {
            leader: report["leader"].as_str()?.to_owned(),
            term: report["term"].as_u64()?,
            tolerated_failures: report["tolerated_failures"].as_u64()?,
        })
    }

    /// Returns the body of a successful response.
    fn get(&self, path: &str) -> Option<Vec<u8>> {
        let agent = ureq::Agent::config_builder()
            .proxy(None)
            .timeout_global(Some(REQUEST_TIMEOUT))
            .build()
            .new_agent();

        let url = format!("http://{}{path}", self.http.address());
        let mut response = agent.get(url).call().ok()?;
        response.body_mut().read_to_vec().ok()
    }

    fn log(&self) -> PathBuf {
        self.folder.path().join("log")
    }

    fn log_tail(&self) -> String {
        format!("member {}: {}", self.name, log_tail(&self.log()))
    }
}
