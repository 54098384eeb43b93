//! A broker over all its restarts. Its ports change each time, so other brokers reach it through a proxy.

use crate::Broker;
use crate::proxy::Proxy;
use packhorse_test_support::{Wait, binary, serve_with};
use serde_json::Value;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The secret of the clusters that [`Node::member`] forms.
pub const SECRET: &str = "a-secret-for-tests";
/// Longer than the longest back-off of a broker.
pub(super) const TIMEOUT: Duration = Duration::from_secs(90);

/// One broker of a network. Its methods panic if the broker misbehaves.
pub struct Node {
    /// Holds `data` and `broker.log`.
    pub dir: PathBuf,
    /// Flags of the next start.
    pub flags: Vec<String>,
    /// Environment of the next start, and of [`Node::cli`].
    pub environment: Vec<(&'static str, String)>,
    /// Carries the connections that other brokers make to this one.
    pub proxy: Proxy,
    /// Replaces the binary under test.
    pub(crate) binary: Option<PathBuf>,
    /// The name and password for [`Node::cli`] and [`Node::get`].
    pub(crate) login: Option<(&'static str, &'static str)>,
    broker: Option<Broker>,
    /// Where clients connect while the broker runs.
    pub(super) clients: Arc<Mutex<Option<SocketAddr>>>,
}

impl Node {
    /// Prepares a node in `parent/name`, without starting it.
    pub fn new(parent: &Path, name: &str) -> Node {
        let dir = parent.join(name);
        std::fs::create_dir_all(&dir).expect("the directory is writable");
        let proxy = Proxy::unconnected(1).expect("a port is free");
        let (flags, environment, binary, login, broker, clients) = Default::default();
        let node = Node {
            dir,
            flags,
            environment,
            proxy,
            binary,
            login,
            broker,
            clients,
        };
        node.with(&["--node", name, "--set", "data.segment_bytes=4MiB"])
    }

    /// Adds flags of `serve`.
    #[must_use]
    pub fn with(mut self, flags: &[&str]) -> Node {
        self.flags.extend(flags.iter().map(|flag| flag.to_string()));
        self
    }

    /// Configures the node to start a new cluster, or to join the cluster of `seed`.
    #[must_use]
    pub fn member(mut self, seed: Option<&Node>) -> Node {
        self.environment
            .push(("PACKHORSE_CLUSTER__SECRET", SECRET.into()));
        self.flags
            .extend(seed.map(|seed| format!("--join={}", seed.address())));
        let address = self.address();
        self.with(&["--cluster", "test", "--advertise", &address])
    }

    /// Returns the node, running.
    #[must_use]
    pub fn started(mut self) -> Node {
        self.start();
        self
    }

    /// Starts the broker.
    pub fn start(&mut self) {
        self.start_isolated();
        self.heal();
    }

    /// Starts the broker, which other brokers cannot dial until [`Node::heal`].
    pub fn start_isolated(&mut self) {
        let mut command = serve_with(
            &self.program(),
            &self.dir,
            &self.flags.iter().map(String::as_str).collect::<Vec<_>>(),
        );
        command.envs(self.environment.clone());
        let broker = Broker::from_command(&self.dir, command)
            .unwrap_or_else(|ended| panic!("no start: {}", ended.log));
        *self.clients.lock().expect("no panic under this lock") = Some(broker.amqp());
        self.broker = Some(broker);
    }

    /// Resets the connections that other brokers have dialed, and refuses new ones.
    pub fn isolate(&self) {
        self.proxy.redirect(None);
    }

    /// Lets other brokers dial this one, at its TLS listener if it has one.
    pub fn heal(&self) {
        let tls = self.broker().facts()["amqps"][0]
            .as_str()
            .and_then(|address| address.parse().ok());
        self.proxy.redirect(tls.or(Some(self.broker().amqp())));
    }

    /// Sends SIGKILL to the broker, which must still be running.
    pub fn kill(&mut self) {
        let mut broker = self.broker.take().expect("the node was started");
        assert!(
            broker.alive(),
            "{} ended by itself:\n{}",
            self.dir.display(),
            broker.log_tail()
        );
        broker.kill();
        self.forget_ports();
    }

    /// Waits for the broker to end, and returns its exit code.
    pub fn await_exit(&mut self) -> Option<i32> {
        let ended = self.broker.take().expect("the node was started").end();
        self.forget_ports();
        assert!(!ended.log.contains("assertion failed"), "{}", ended.log);
        ended.code
    }

    /// Stops using the ports of a broker that has exited, because another process may get them.
    fn forget_ports(&self) {
        *self.clients.lock().expect("no panic under this lock") = None;
        self.isolate();
    }

    fn program(&self) -> PathBuf {
        std::path::absolute(self.binary.clone().unwrap_or_else(binary)).expect("a path")
    }

    /// Returns the running process.
    pub fn broker(&self) -> &Broker {
        self.broker.as_ref().expect("the node is running")
    }

    /// Returns the `HOST:PORT` for other brokers, which stays the same over restarts.
    pub fn address(&self) -> String {
        self.proxy.door(0).to_string()
    }

    /// Runs a command against this node, in its directory. Spaces separate the arguments.
    pub fn try_cli(&self, line: &str) -> Output {
        let mut command = Command::new(self.program());
        command
            .args(line.split_whitespace())
            .current_dir(&self.dir)
            .env_clear()
            .envs(self.environment.clone());
        if let Some(broker) = &self.broker {
            command
                .env("PACKHORSE_URL", broker.http().to_string())
                .env("PACKHORSE_AMQP", broker.amqp().to_string());
        }

        if let Some((user, password)) = self.login {
            command
                .env("PACKHORSE_USER", user)
                .env("PACKHORSE_PASSWORD", password);
        }
        command.output().expect("the binary can be run")
    }

    /// Runs a command that must succeed, and returns its output.
    pub fn cli(&self, line: &str) -> String {
        let output = self.try_cli(line);
        assert!(
            output.status.success(),
            "{line}: {}{}",
            String::from_utf8_lossy(&output.stderr),
            self.describe()
        );
        String::from_utf8_lossy(&output.stdout).into()
    }

    /// Adds or replaces the bridge `link`, with more flags of `bridge add`.
    pub fn bridge_to(&self, peer: &Node, flags: &str) {
        self.cli(&format!(
            "bridge add link --json --peer {} {flags}",
            peer.address()
        ));
    }

    /// Returns a resource below `/api/v1/`.
    pub fn get(&self, resource: &str) -> Value {
        self.get_as(self.login, resource).1
    }

    /// Returns the status and the body that a user gets for a resource.
    pub(crate) fn get_as(&self, login: Option<(&str, &str)>, resource: &str) -> (u16, Value) {
        let login = login
            .map(|(name, password)| format!("{name}:{password}@"))
            .unwrap_or_default();
        let to = format!("{login}{}", self.broker().http());
        let path = format!("/api/v1/{resource}");
        crate::http::request(to, "GET", &path, "")
            .unwrap_or_else(|error| panic!("{error}\n{}", self.broker().log_tail()))
    }

    /// Returns a counter of a queue, or 0 if the queue does not exist.
    pub fn count(&self, queue: &str, counter: &str) -> u64 {
        self.broker().queue(queue)[counter].as_u64().unwrap_or(0)
    }

    /// Waits for a condition.
    #[track_caller]
    pub fn until(&self, what: &str, holds: impl FnMut() -> bool) {
        let wait = Wait::up_to(TIMEOUT).backing_off_ms(2, 200);
        assert!(
            wait.until(holds),
            "timed out waiting for {what}\n{}",
            self.describe()
        );
    }

    /// Waits until the node has joined its cluster and is current.
    #[track_caller]
    pub fn await_ready(&self) {
        self.until("readiness", || self.broker().get("/readyz").0 == 200);
    }

    /// Waits until a queue has this depth.
    #[track_caller]
    pub fn await_depth(&self, queue: &str, depth: u64) {
        self.until(&format!("depth {depth} of {queue}"), || {
            self.count(queue, "depth") == depth
        });
    }

    /// Waits until the output of a command contains `text`.
    #[track_caller]
    pub fn await_output(&self, line: &str, text: &str) {
        self.until(&format!("{text:?} from `{line}`"), || {
            self.cli(line).contains(text)
        });
    }

    /// Returns the node's state and the end of its log, for failure messages.
    pub fn describe(&self) -> String {
        let Some(broker) = &self.broker else {
            return format!("{} is down", self.dir.display());
        };
        let tables = ["cluster status", "bridge list", "lane list", "queue list"]
            .map(|line| self.try_cli(line).stdout);
        format!(
            "{}{}\n",
            String::from_utf8_lossy(&tables.concat()),
            broker.log_tail()
        )
    }
}
