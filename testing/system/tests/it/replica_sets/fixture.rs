//! The processes of a replica set, and the commands and waits that are directed at them.

use crate::common::{Broker, packhorse, serve};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use packhorse_test_support::{
    BrokerProcess, Link, Log, Random, Relay, ReservedPort, Signal, Wait, clean_command, log_tail,
    read_log,
};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;
use tempfile::TempDir;

/// The name of a member.
pub(super) type Name = &'static str;

pub(super) const FOUNDERS: [Name; 3] = ["a", "b", "c"];
/// Has ports and a directory, but is not listed at first.
pub(super) const SPARE: Name = "d";
/// As [`SPARE`], for a set of five.
pub(super) const SECOND_SPARE: Name = "e";
pub(super) const SECRET: &str = "a secret of the replica set";
pub(super) const SECRET_VARIABLE: &str = "PACKHORSE_REPLICATION__SECRET";
/// The password of every user. Commands find it in the file `password`.
const PASSWORD: &str = "hunter2";
pub(super) const ADMIN_PASSWORD_FLAG: &str = "--set=auth.admin_password=hunter2";

/// The flags that members and single brokers have in common.
const BROKER_FLAGS: [&str; 3] = [
    "--shards=1",
    "--set=data.segment_bytes=1MiB",
    "--set=auth.failure_delay_ms=0",
];
/// Only a failing test waits this long.
const TIMEOUT: Duration = Duration::from_secs(120);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// The ports of a member, which it keeps over restarts.
pub(super) struct Ports {
    pub(super) replication: ReservedPort,
    pub(super) amqp: ReservedPort,
    pub(super) stomp: ReservedPort,
    pub(super) http: ReservedPort,
}

pub(super) struct ReplicaSet {
    /// Declared first, so that the processes end before their directory is removed.
    running: BTreeMap<Name, BrokerProcess>,
    paused: BTreeSet<Name>,
    dir: TempDir,
    pub(super) ports: BTreeMap<Name, Ports>,
    /// The proxies in front of the replication ports.
    proxies: Vec<Relay>,
    /// The `--replicas` of the members that start from now on.
    pub(super) listed: BTreeMap<Name, SocketAddr>,
    /// Further flags of the members that start from now on.
    pub(super) flags: Vec<&'static str>,
    /// Where the members that start from now on listen for clients.
    pub(super) interface: IpAddr,
    /// The user as whom commands and requests log in.
    pub(super) user: Option<&'static str>,
}

/// A client command, which is killed on drop. Its standard error is a pipe.
pub(super) struct Background(pub(super) Child);

impl Background {
    pub(super) fn spawn(mut command: Command) -> Background {
        command.stdout(Stdio::null()).stderr(Stdio::piped());
        Background(command.spawn().unwrap())
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starting and stopping.
impl ReplicaSet {
    /// Reserves ports and directories, and starts nothing.
    pub(super) fn new() -> ReplicaSet {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("password"), PASSWORD).unwrap();

        let mut ports = BTreeMap::new();
        for name in FOUNDERS.into_iter().chain([SPARE, SECOND_SPARE]) {
            fs::create_dir(dir.path().join(name)).unwrap();
            let reserved = Ports {
                replication: ReservedPort::any(),
                amqp: ReservedPort::any(),
                stomp: ReservedPort::any(),
                http: ReservedPort::any(),
            };
            ports.insert(name, reserved);
        }
        let listed = FOUNDERS.map(|name| (name, ports[name].replication.address()));

        ReplicaSet {
            running: BTreeMap::new(),
            paused: BTreeSet::new(),
            dir,
            ports,
            proxies: Vec::new(),
            listed: BTreeMap::from(listed),
            flags: Vec::new(),
            interface: Ipv4Addr::LOCALHOST.into(),
            user: None,
        }
    }

    /// Lets the founders reach each other only over `link`. Call this before they start.
    pub(super) fn route_through(&mut self, link: &Link) {
        for name in FOUNDERS {
            let proxy = Relay::to(self.ports[name].replication.address(), link);
            self.listed.insert(name, proxy.address());
            self.proxies.push(proxy);
        }
    }

    /// Returns the proxy through which the others reach a founder.
    pub(super) fn proxy(&self, name: Name) -> &Relay {
        let address = self.listed[name];
        let mut proxies = self.proxies.iter();
        proxies.find(|proxy| proxy.address() == address).unwrap()
    }

    /// Returns the working directory of commands. It has a directory for each member.
    pub(super) fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub(super) fn home(&self, name: Name) -> PathBuf {
        self.dir().join(name)
    }

    pub(super) fn data(&self, name: Name) -> PathBuf {
        self.home(name).join("data")
    }

    /// Returns what a member has logged in all of its runs.
    pub(super) fn log(&self, name: Name) -> String {
        read_log(&self.home(name).join("log"))
    }

    /// Returns the command that runs a member.
    pub(super) fn serve(&self, name: Name) -> Command {
        self.serve_at(name, name, &self.list())
    }

    /// Returns the value of `--replicas`.
    pub(super) fn list(&self) -> String {
        let members = self.listed.iter();
        let members = members.map(|(name, address)| format!("{name}={address}"));
        Vec::from_iter(members).join(",")
    }

    /// Returns the command that runs the member `name` with the directory and the client ports of
    /// `place`.
    pub(super) fn serve_at(&self, place: Name, name: Name, list: &str) -> Command {
        let ports = &self.ports[place];
        let address = |port: &ReservedPort| SocketAddr::new(self.interface, port.address().port());
        let amqp = address(&ports.amqp).to_string();
        let http = address(&ports.http).to_string();
        let stomp = address(&ports.stomp).to_string();
        let listeners = ["--listen", &amqp, "--http", &http, "--stomp", &stomp];

        let mut command = serve(&self.home(place), &listeners);
        command
            .env(SECRET_VARIABLE, SECRET)
            .args(["--node", name, "--replicas", list])
            .args(BROKER_FLAGS)
            .arg("--set=replication.log_bytes=4MiB")
            // On a busy machine, the default timeouts could cause an election that no test expects.
            .arg("--set=replication.time_scale=2")
            .args(&self.flags)
            .arg("--ready-file")
            .arg(self.home(place).join("ready.json"));
        if !self.proxies.is_empty() {
            let listener = ports.replication.address();
            command.arg(format!("--set=replication.listen={listener}"));
        }
        command
    }

    /// Runs a command as a member's process, without waiting for it.
    pub(super) fn spawn(&mut self, name: Name, command: &mut Command) {
        let log = Log::File(self.home(name).join("log"));
        let process = BrokerProcess::spawn(command, log).unwrap();
        let earlier = self.running.insert(name, process);
        assert!(earlier.is_none(), "member {name} was started twice");
    }

    /// Runs a broker that is no member, with the directory and the ports of `name`.
    pub(super) fn spawn_outsider(&self, name: Name, command: &mut Command) -> BrokerProcess {
        BrokerProcess::spawn(command, Log::File(self.home(name).join("log"))).unwrap()
    }

    /// Starts a member, without waiting for it.
    pub(super) fn start(&mut self, name: Name) {
        let mut command = self.serve(name);
        self.spawn(name, &mut command);
    }

    /// Starts the three founders, and returns the leader once all of them vote.
    #[track_caller]
    pub(super) fn start_all(&mut self) -> Name {
        for name in FOUNDERS {
            self.start(name);
        }
        self.await_healthy()
    }

    /// Starts a single broker on `<name>/data`, and waits until it is ready.
    pub(super) fn start_single(&self, name: Name, flags: &[&str]) -> Broker {
        Broker::start(&self.home(name), &[&BROKER_FLAGS[..], flags].concat())
    }

    pub(super) fn signal(&self, name: Name, signal: Signal) {
        self.running[name].signal(signal).unwrap();
    }

    /// As `kill -9`.
    pub(super) fn kill(&mut self, name: Name) {
        let mut process = self.running.remove(name).unwrap();
        assert_eq!(process.exit_status(), None, "member {name} had exited");
        process.kill().unwrap();
    }

    /// Stops a member gracefully.
    #[track_caller]
    pub(super) fn terminate(&mut self, name: Name) {
        self.signal(name, Signal::TERM);
        assert_eq!(self.await_exit(name), Some(0));
    }

    /// Kills a member, and removes its data directory.
    pub(super) fn wipe(&mut self, name: Name) {
        self.kill(name);
        fs::remove_dir_all(self.data(name)).unwrap();
    }

    pub(super) fn kill_all(&mut self) {
        // All are signaled before the first is reaped, so that none has time to react.
        for process in self.running.values() {
            process.signal(Signal::KILL).unwrap();
        }
        self.running.clear();
    }

    pub(super) fn pause(&mut self, name: Name) {
        self.signal(name, Signal::STOP);
        self.paused.insert(name);
    }

    pub(super) fn resume(&mut self, name: Name) {
        self.signal(name, Signal::CONT);
        self.paused.remove(name);
    }

    /// Waits until a member exits, and returns its exit code.
    #[track_caller]
    pub(super) fn await_exit(&mut self, name: Name) -> Option<i32> {
        let mut process = self.running.remove(name).unwrap();
        process.wait_exit(TIMEOUT).unwrap().code()
    }

    pub(super) fn has_exited(&mut self, name: Name) -> bool {
        let process = self.running.get_mut(name).unwrap();
        process.exit_status().is_some()
    }

    /// Returns the members that are started and not paused, ordered by name.
    fn active(&self) -> Vec<Name> {
        let names = self.running.keys().copied();
        names.filter(|name| !self.paused.contains(name)).collect()
    }

    /// Returns the active members other than `name`.
    pub(super) fn others(&self, name: Name) -> Vec<Name> {
        let mut others = self.active();
        others.retain(|other| *other != name);
        others
    }
}

/// Commands. A `line` has the arguments, separated by spaces.
impl ReplicaSet {
    /// Returns a command that is directed at a member.
    pub(super) fn command(&self, via: Name, line: &str) -> Command {
        let ports = &self.ports[via];
        let mut command = packhorse();
        command
            .current_dir(self.dir())
            .args(line.split(' '))
            .env("PACKHORSE_URL", format!("http://{}", ports.http.address()))
            .env("PACKHORSE_AMQP", ports.amqp.address().to_string());
        if let Some(user) = self.user {
            command
                .env("PACKHORSE_USER", user)
                .env("PACKHORSE_PASSWORD", PASSWORD);
        }
        command
    }

    pub(super) fn run(&self, via: Name, line: &str) -> Output {
        self.command(via, line).output().unwrap()
    }

    pub(super) fn run_as(&self, via: Name, user: &str, line: &str) -> Output {
        let mut command = self.command(via, line);
        command
            .env("PACKHORSE_USER", user)
            .env("PACKHORSE_PASSWORD", PASSWORD);
        command.output().unwrap()
    }

    /// Runs a command that must succeed, and returns its standard output.
    #[track_caller]
    pub(super) fn done(&self, via: Name, line: &str) -> String {
        let output = self.run(via, line);
        assert!(output.status.success(), "{line} via {via}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Starts a command that may not end by itself.
    pub(super) fn begin(&self, via: Name, line: &str) -> Background {
        Background::spawn(self.command(via, line))
    }

    /// Sends a message to the queue `orders`, and waits for its confirmation.
    #[track_caller]
    pub(super) fn send(&self, via: Name, body: &str) {
        self.done(via, &format!("send orders {body}"));
    }

    /// Empties the queue `orders`, which must have exactly these bodies in this order.
    #[track_caller]
    pub(super) fn assert_orders(&self, via: Name, bodies: &[&str]) {
        let received = self.done(via, "receive orders");
        assert_eq!(Vec::from_iter(received.lines()), bodies);
    }

    /// Sends random bytes to the queue `blobs`, and returns them once they are confirmed.
    #[track_caller]
    pub(super) fn send_blob(&self, via: Name, bytes: usize, seed: u64) -> Vec<u8> {
        let mut random = Random::new(seed);
        let mut body = Vec::new();
        for _ in 0..bytes / 8 {
            body.extend_from_slice(&random.number().to_le_bytes());
        }

        fs::write(self.dir().join("blob"), &body).unwrap();
        self.done(via, "send blobs --raw --file blob");
        body
    }

    /// Sends more than the log holds, so that a member gets earlier messages only by copying files.
    #[track_caller]
    pub(super) fn overrun_log(&self, via: Name) {
        for seed in 0..12 {
            self.send_blob(via, 512 << 10, seed);
        }
    }

    /// Empties the queue `blobs`, which must have exactly these bodies in this order.
    #[track_caller]
    pub(super) fn assert_blobs(&self, via: Name, bodies: &[Vec<u8>]) {
        let count = bodies.len();
        let receive = format!("receive blobs --raw --count {count} --timeout 2min");
        let output = self.run(via, &receive);

        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{error}");
        assert!(output.stdout == bodies.concat(), "the bodies differ");
        assert_eq!(self.run(via, "receive blobs --raw").stdout.len(), 0);
    }

    /// Makes a member the leader of a healthy set.
    #[track_caller]
    pub(super) fn hand_over_to(&self, successor: Name) {
        // On a busy machine, a healthy member can be late with its next answer.
        await_that("an accepted hand-over", || {
            let leader = self.await_healthy();
            if leader == successor {
                return true;
            }

            let output = self.run(leader, &format!("replica hand-over --to {successor}"));
            let is_late = String::from_utf8_lossy(&output.stderr).contains("or catching up");
            assert!(output.status.success() || is_late, "{output:?}");
            output.status.success()
        });
        assert_eq!(self.await_healthy(), successor);
    }
}

/// The state of the set.
impl ReplicaSet {
    /// Returns the body of the response to a GET, unless there is none or its status is not 200.
    pub(super) fn get(&self, via: Name, path: &str) -> Option<Value> {
        let (status, body) = self.request(via, path)?;
        (status == 200).then(|| serde_json::from_str(&body).unwrap_or_default())
    }

    /// Returns the status of the response to a GET, if there is one.
    pub(super) fn status_of(&self, via: Name, path: &str) -> Option<u16> {
        self.request(via, path).map(|(status, _)| status)
    }

    /// Returns the status and the body of the response to a GET, if there is one.
    pub(super) fn request(&self, via: Name, path: &str) -> Option<(u16, String)> {
        let agent = ureq::Agent::config_builder()
            .proxy(None)
            .http_status_as_error(false)
            .timeout_global(Some(REQUEST_TIMEOUT))
            .build()
            .new_agent();
        let mut request = agent.get(format!("http://{}{path}", self.ports[via].http.address()));
        if let Some(user) = self.user {
            let credentials = STANDARD.encode(format!("{user}:{PASSWORD}"));
            request = request.header("authorization", format!("Basic {credentials}"));
        }

        let mut response = request.call().ok()?;
        let body = response.body_mut().read_to_vec().ok()?;
        let body = String::from_utf8_lossy(&body).into_owned();
        Some((response.status().as_u16(), body))
    }

    /// Returns whether a member leads, or is a voter that has caught up.
    pub(super) fn is_ready(&self, name: Name) -> bool {
        self.get(name, "/readyz").is_some()
    }

    /// Returns whether a member serves or relays clients, even if it does not vote.
    pub(super) fn takes_clients(&self, name: Name) -> bool {
        self.get(name, "/readyz?relay=ok").is_some()
    }

    /// Returns the set as a member sees it, or null if that member does not answer.
    pub(super) fn report(&self, via: Name) -> Value {
        self.get(via, "/api/v1/replicas").unwrap_or_default()
    }

    pub(super) fn has_alarm(&self, via: Name, code: &str) -> bool {
        self.alarm(via, code).is_some()
    }

    /// Returns the text of an active alarm.
    pub(super) fn alarm(&self, via: Name, code: &str) -> Option<String> {
        let report = self.report(via);
        let mut alarms = report["alarms"].as_array()?.iter();
        let alarm = alarms.find(|alarm| alarm["code"] == code)?;
        alarm["text"].as_str().map(String::from)
    }

    /// Waits for an alarm whose text has `part`, and returns that text.
    #[track_caller]
    pub(super) fn await_alarm(&self, via: Name, code: &str, part: &str) -> String {
        let what = format!("the alarm {code} with {part:?} on member {via}");
        await_some(&what, || {
            self.alarm(via, code).filter(|text| text.contains(part))
        })
    }

    /// Returns what `via` reports about the member `name`, or null.
    pub(super) fn member(&self, via: Name, name: Name) -> Value {
        let report = self.report(via);
        let mut members = report["members"].as_array().into_iter().flatten();
        let member = members.find(|member| member["name"] == name);
        member.cloned().unwrap_or_default()
    }

    /// Returns the leader, if all active members are ready and name the same active member.
    fn agreed_leader(&self) -> Option<Name> {
        let active = self.active();
        if !active.iter().all(|&name| self.is_ready(name)) {
            return None;
        }

        let reports = Vec::from_iter(active.iter().map(|&name| self.report(name)));
        let is_agreed = |name: &Name| reports.iter().all(|report| report["leader"] == *name);
        active.into_iter().find(is_agreed)
    }

    /// Returns whether a member sees exactly the active members, all as voters.
    fn reports_health(&self, via: Name) -> bool {
        let report = self.report(via);
        let Some(members) = report["members"].as_array() else {
            return false;
        };

        let names = Vec::from_iter(members.iter().filter_map(|member| member["name"].as_str()));
        let votes = |member: &Value| member["role"] == "leader" || member["role"] == "follower";
        let minority = names.len().saturating_sub(1) / 2;
        names == self.active()
            && members.iter().all(votes)
            && report["tolerated_failures"] == minority
    }

    /// Waits until all active members serve clients, and returns their leader.
    #[track_caller]
    pub(super) fn await_leader(&self) -> Name {
        await_some("a leader", || self.agreed_leader())
    }

    /// Waits until the set consists of the active members and all of them vote. Returns the leader.
    #[track_caller]
    pub(super) fn await_healthy(&self) -> Name {
        await_some("a healthy set", || {
            let leader = self.agreed_leader()?;
            let mut active = self.active().into_iter();
            let is_healthy = active.all(|name| self.reports_health(name));
            is_healthy.then_some(leader)
        })
    }

    /// Returns a member's copy of the journal's files by name, or `None` if one has just vanished.
    pub(super) fn copy(&self, name: Name) -> Option<BTreeMap<String, Vec<u8>>> {
        let mut files = BTreeMap::new();
        for entry in fs::read_dir(self.data(name).join("replica")).ok()? {
            let entry = entry.ok()?;
            let file_name = entry.file_name().into_string().unwrap();
            if file_name.starts_with("file.") {
                files.insert(file_name, fs::read(entry.path()).ok()?);
            }
        }
        Some(files)
    }

    /// Returns the index of the last change in a member's newest checkpoint.
    pub(super) fn checkpointed_index(&self, name: Name) -> Option<u64> {
        // docs/formats/replica-sets.md has the fields before it.
        const OFFSET: usize = 77;

        let read_index = |file: &str| {
            let manifest = fs::read(self.data(name).join("replica").join(file)).ok()?;
            Some(u64::from_le_bytes(*manifest.get(OFFSET..)?.first_chunk()?))
        };
        read_index("manifest.0").max(read_index("manifest.1"))
    }

    /// Flips a bit of `body` in the first file of a member whose name begins with `prefix` and that
    /// has the body.
    #[track_caller]
    pub(super) fn damage(&self, name: Name, prefix: &str, body: &[u8]) {
        for entry in fs::read_dir(self.data(name).join("replica")).unwrap() {
            let entry = entry.unwrap();
            if !entry.file_name().to_string_lossy().starts_with(prefix) {
                continue;
            }

            // A running member may have deleted the file.
            let content = fs::read(entry.path()).unwrap_or_default();
            if let Some(offset) = content.windows(body.len()).position(|part| part == body) {
                let file = fs::File::options().write(true).open(entry.path()).unwrap();
                file.write_all_at(&[body[0] ^ 1], offset as u64).unwrap();
                return;
            }
        }
        panic!("member {name} has not stored the body");
    }

    /// Waits until all active members have the same files, byte for byte.
    #[track_caller]
    pub(super) fn await_identical_copies(&self) {
        let copy = await_some("identical copies", || {
            let mut copies = self.active().into_iter().map(|name| self.copy(name));
            let first = copies.next()??;
            let are_identical = copies.all(|copy| copy.as_ref() == Some(&first));
            are_identical.then_some(first)
        });
        assert!(!copy.is_empty(), "the copies have no files");
    }
}

impl Drop for ReplicaSet {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for &name in self.ports.keys() {
                let tail = log_tail(&self.home(name).join("log"));
                eprintln!("--- the end of the log of member {name}\n{tail}");
            }
        }
    }
}

/// Polls until `probe` returns a value.
#[track_caller]
pub(super) fn await_some<T>(what: &str, probe: impl FnMut() -> Option<T>) -> T {
    let wait = Wait::up_to(TIMEOUT).backing_off_ms(50, 500);
    let Some(value) = wait.until_some(probe) else {
        panic!("timed out waiting for: {what}");
    };
    value
}

/// Polls until `condition` holds.
#[track_caller]
pub(super) fn await_that(what: &str, mut condition: impl FnMut() -> bool) {
    await_some(what, || condition().then_some(()));
}

/// Returns whether `text` has a member's name as a word.
pub(super) fn names_member(text: &str, name: Name) -> bool {
    let mut words = text.split(|c: char| c.is_whitespace() || ",;:.()`".contains(c));
    words.any(|word| word == name)
}

/// Returns a command that runs the shell commands `setup`, and then becomes `inner`. The words of
/// `launcher` come before the shell.
pub(super) fn wrapped(launcher: &[&str], setup: &str, inner: &Command) -> Command {
    let mut command = clean_command(Path::new("env"));
    command
        .args(launcher)
        .args(["sh", "-ec", &format!("{setup}; exec \"$@\""), "sh"])
        .arg(inner.get_program())
        .args(inner.get_args());
    for (name, value) in inner.get_envs() {
        if let Some(value) = value {
            command.env(name, value);
        }
    }
    command
}

/// Returns a command that runs `inner` in a network of its own, which has only loopback. It needs root.
pub(super) fn isolated(inner: &Command) -> Command {
    let setup = "PATH=$PATH:/usr/sbin ip link set lo up";
    wrapped(&["unshare", "--net"], setup, inner)
}

/// Replaces all that is below `dir` with the result of [`read_tree`].
pub(super) fn write_tree(dir: &Path, files: &BTreeMap<PathBuf, Vec<u8>>) {
    if dir.exists() {
        fs::remove_dir_all(dir).unwrap();
    }
    for (name, content) in files {
        let path = dir.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }
}

/// Returns the content of all files below `dir`, by their relative paths.
pub(super) fn read_tree(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap() {
        let entry = entry.unwrap();
        let name = PathBuf::from(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            for (path, content) in read_tree(&entry.path()) {
                files.insert(name.join(path), content);
            }
        } else {
            files.insert(name, fs::read(entry.path()).unwrap());
        }
    }
    files
}

/// Stops a single broker gracefully.
#[track_caller]
pub(super) fn stop(broker: Broker) {
    broker.signal(Signal::TERM);
    assert_eq!(broker.wait(), Some(0));
}
