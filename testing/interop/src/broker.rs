//! The broker under test: starts the real binary, kills it, and reads its counters over HTTP. A running broker of any
//! vendor can take its place, in which case there may be no counters.

use std::{
    net::{SocketAddr, ToSocketAddrs},
    path::PathBuf,
    process::{Command, Stdio},
    time::Duration,
};

use crate::cluster::{Cluster, Setup, await_formation, on_all_at_once};
use packhorse_certs::Authority;
use packhorse_test_support::{
    BrokerProcess, HANG_TIMEOUT, Log, log_tail, read_ready_file, serve_with,
};
use serde_json::Value as Json;
use tempfile::TempDir;

/// The origin of the broker under test.
#[derive(Clone)]
pub(crate) enum Source {
    /// The binary to start.
    Binary(PathBuf),
    /// The binary to start three times, behind a balancer.
    Cluster(PathBuf, Setup),
    /// One that runs: AMQP, perhaps HTTP, perhaps a shell command that kills and restarts it.
    Running {
        amqp: SocketAddr,
        http: Option<SocketAddr>,
        restart: Option<String>,
    },
}

/// A broker that accepts connections.
pub(crate) struct Broker {
    source: Source,
    amqp: SocketAddr,
    http: Option<SocketAddr>,
    /// Declared before `folder`, so that the process is killed before its files are removed.
    process: Option<BrokerProcess>,
    /// Data directory, log and ready file; removed at the end.
    folder: Option<TempDir>,
    /// Variables that configure the process.
    environment: Vec<(&'static str, String)>,
    /// For a cluster: its nodes. The last one was killed most recently.
    nodes: Vec<Broker>,
    cluster: Option<Cluster>,
}

/// The login after [`Broker::secure`].
pub(crate) const USER: &str = "alice";
/// SCRAM escapes `=` and `,` in names, and some clients also do so in passwords.
pub(crate) const PASSWORD: &str = "correct=horse,battery";

pub(crate) const START_LIMIT: Duration = Duration::from_secs(60);

impl Broker {
    /// Starts the binary on a fresh data directory, or takes the one that runs.
    pub(crate) fn start(source: &Source) -> Result<Broker, String> {
        Broker::start_with(source, Vec::new())
    }

    /// Like [`Broker::start`], with environment variables that configure the process.
    pub(crate) fn start_with(
        source: &Source,
        environment: Vec<(&'static str, String)>,
    ) -> Result<Broker, String> {
        match source {
            Source::Running { amqp, http, .. } => Ok(Broker::at(source, *amqp, *http)),
            Source::Cluster(binary, setup) => {
                let (cluster, nodes) = Cluster::start(binary, *setup, &environment)?;
                let mut broker = Broker::at(
                    source,
                    cluster.listener("amqp")?,
                    Some(cluster.listener("http")?),
                );
                broker.nodes = nodes;
                broker.cluster = Some(cluster);
                Ok(broker)
            }
            Source::Binary(_) => {
                let folder = tempfile::Builder::new()
                    .prefix("packhorse-interop-")
                    .tempdir()
                    .map_err(|error| error.to_string())?;
                let nowhere = SocketAddr::from(([127, 0, 0, 1], 0));
                let mut broker = Broker::at(source, nowhere, None);
                broker.folder = Some(folder);
                broker.environment = environment;
                broker.launch()?;
                Ok(broker)
            }
        }
    }

    fn at(source: &Source, amqp: SocketAddr, http: Option<SocketAddr>) -> Broker {
        let (process, folder, environment, nodes, cluster) = Default::default();
        Broker {
            source: source.clone(),
            amqp,
            http,
            process,
            folder,
            environment,
            nodes,
            cluster,
        }
    }

    /// Returns the nodes of a cluster, or else the broker itself.
    pub(crate) fn nodes(&self) -> &[Broker] {
        if self.nodes.is_empty() {
            std::slice::from_ref(self)
        } else {
            &self.nodes
        }
    }

    fn launch(&mut self) -> Result<(), String> {
        let (Source::Binary(binary), Some(folder)) = (&self.source, &self.folder) else {
            return Ok(());
        };

        let address = |key| {
            self.environment
                .iter()
                .find(|(name, _)| *name == key)
                .map_or("127.0.0.1:0", |(_, to)| to)
        };
        let flags = [
            "--listen",
            address("PACKHORSE_AMQP__LISTEN"),
            "--http",
            address("PACKHORSE_HTTP__LISTEN"),
        ];
        let ready_file = folder.path().join("ready.json");
        let mut command = serve_with(binary, folder.path(), &flags);
        command.arg("--ready-file").arg(&ready_file);
        command.envs(self.environment.clone());

        let mut process = BrokerProcess::spawn(&mut command, Log::File(folder.path().join("log")))?;
        process.wait_ready(START_LIMIT)?;
        self.process = Some(process);

        let facts = read_ready_file(&ready_file)?;
        self.amqp =
            endpoint(&facts["amqp"]).ok_or_else(|| format!("no amqp endpoint in {facts}"))?;
        self.http = endpoint(&facts["http"]);
        if self.http.is_none() {
            return Err(format!("no http endpoint in {facts}"));
        }
        Ok(())
    }

    /// Restarts with a user, a certificate and every kind of listener. Returns the authority that it trusts.
    pub(crate) fn secure(&mut self) -> Result<Authority, String> {
        let ca = Authority::new(
            self.folder
                .as_ref()
                .ok_or("unavailable: a running broker cannot be reconfigured")?,
        );
        let files = ca.server(&["localhost", "127.0.0.1"]);
        self.environment = vec![
            ("PACKHORSE_AUTH__ADMIN_USER", USER.into()),
            ("PACKHORSE_AUTH__ADMIN_PASSWORD", PASSWORD.into()),
            ("PACKHORSE_AUTH__FAILURE_DELAY_MS", "10".into()),
            ("PACKHORSE_TLS__CERT", files.cert.display().to_string()),
            ("PACKHORSE_TLS__KEY", files.key.display().to_string()),
            ("PACKHORSE_TLS__CLIENT_CA", ca.cert.display().to_string()),
            ("PACKHORSE_AMQP__LISTEN_TLS", "127.0.0.1:0".into()),
            ("PACKHORSE_AMQP__LISTEN_WS", "127.0.0.1:0".into()),
            ("PACKHORSE_STOMP__LISTEN", "127.0.0.1:0".into()),
            ("PACKHORSE_STOMP__LISTEN_TLS", "127.0.0.1:0".into()),
            ("PACKHORSE_AMQP__LISTEN_WSS", "127.0.0.1:0".into()),
        ];
        self.kill_and_restart().map(|()| ca)
    }

    /// Restarts as a node of a cluster.
    pub(crate) fn join(&mut self, name: &str, seed: Option<SocketAddr>) -> Result<(), String> {
        self.folder
            .as_ref()
            .ok_or("unavailable: a running broker cannot be reconfigured")?;
        self.environment = vec![
            ("PACKHORSE_BROKER__NAME", name.into()),
            ("PACKHORSE_CLUSTER__NAME", "interop".into()),
            ("PACKHORSE_CLUSTER__ALLOW_QUORUM_QUEUES", "true".into()),
            ("PACKHORSE_CLUSTER__SECRET", "a-secret-for-tests".into()),
        ];
        self.environment
            .extend(seed.map(|seed| ("PACKHORSE_CLUSTER__JOIN", seed.to_string())));
        self.kill_and_restart()
    }

    /// Returns the address that the ready file gives for a scheme.
    pub(crate) fn listener(&self, scheme: &str) -> Result<SocketAddr, String> {
        if let Some(cluster) = &self.cluster {
            return cluster.listener(scheme);
        }
        let facts = self
            .folder
            .as_ref()
            .and_then(|folder| read_ready_file(&folder.path().join("ready.json")).ok())
            .unwrap_or_default();
        endpoint(&facts[scheme]).ok_or_else(|| format!("no {scheme} endpoint in {facts}"))
    }

    /// Starts another broker from the same source. Fails if this broker was started elsewhere.
    pub(crate) fn another(&self) -> Result<Broker, String> {
        match &self.source {
            Source::Binary(_) | Source::Cluster(..) => Broker::start(&self.source),
            Source::Running { .. } => Err("there is one broker only".into()),
        }
    }

    /// Returns the broker's program, unless somebody else has started it.
    pub(crate) fn binary(&self) -> Option<&PathBuf> {
        match &self.source {
            Source::Binary(binary) | Source::Cluster(binary, _) => Some(binary),
            Source::Running { .. } => None,
        }
    }

    /// Runs an operator's command on the command line.
    pub(crate) fn operate(&self, arguments: &[&str]) -> Result<(), String> {
        let (Source::Binary(binary) | Source::Cluster(binary, _), Some(http)) =
            (&self.source, self.http)
        else {
            return Err("the program of the broker is not known".into());
        };

        let output = Command::new(binary)
            .args(arguments)
            .args(["--url", &format!("http://{http}")])
            .stdin(Stdio::null())
            .output()
            .map_err(|error| format!("{}: {error}", binary.display()))?;
        if output.status.success() {
            return Ok(());
        }

        Err(format!(
            "packhorse {}: {}",
            arguments.join(" "),
            String::from_utf8_lossy(&output.stderr)
        ))
    }

    /// Runs a command of the binary, as the administrator if the broker's environment defines one. Returns both its outputs.
    pub(crate) fn run_command(&self, arguments: &[&str]) -> Result<String, String> {
        let (Source::Binary(binary) | Source::Cluster(binary, _), Some(http)) =
            (&self.source, self.http)
        else {
            return Err("the program of the broker is not known".into());
        };

        let mut command = Command::new(binary);
        command.args(arguments).stdin(Stdio::null());
        command.env("PACKHORSE_URL", format!("http://{http}"));
        for (name, value) in &self.nodes()[0].environment {
            match *name {
                "PACKHORSE_AUTH__ADMIN_USER" => command.env("PACKHORSE_USER", value),
                "PACKHORSE_AUTH__ADMIN_PASSWORD" => command.env("PACKHORSE_PASSWORD", value),
                _ => continue,
            };
        }

        let output = command
            .output()
            .map_err(|error| format!("{}: {error}", binary.display()))?;
        let printed =
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if !output.status.success() {
            return Err(format!("packhorse {}: {printed}", arguments.join(" ")));
        }
        Ok(printed)
    }

    /// Replaces the broker with one that has no data and this environment.
    pub(crate) fn reset(&mut self, environment: Vec<(&'static str, String)>) -> Result<(), String> {
        *self = Broker::start_with(&self.source, environment)?;
        Ok(())
    }

    /// Returns a handle to the same broker that cannot stop it.
    pub(crate) fn view(&self) -> Broker {
        let mut view = Broker::at(&self.source, self.amqp, self.http);
        view.nodes = self.nodes.iter().map(Broker::view).collect();
        view
    }

    /// Returns the address that clients connect to.
    pub(crate) fn amqp(&self) -> SocketAddr {
        self.amqp
    }

    /// Returns whether this is Packhorse, which has counters and must keep its guarantees beyond the standard.
    pub(crate) fn is_ours(&self) -> bool {
        self.http.is_some()
    }

    /// Returns whether a broker from this source can be killed and restarted.
    pub(crate) fn can_restart(source: &Source) -> bool {
        !matches!(source, Source::Running { restart: None, .. })
    }

    /// Kills it with SIGKILL and starts it again on the same data.
    pub(crate) fn kill_and_restart(&mut self) -> Result<(), String> {
        self.kill()?;
        self.restart()
    }

    /// Shuts it down gracefully and starts it again on the same data. The nodes of a cluster do so together.
    pub(crate) fn stop_and_restart(&mut self) -> Result<(), String> {
        if self.nodes.is_empty() {
            self.stop()?;
            return self.launch();
        }

        // Nodes that restarted in turn would pass their consumers' messages to each other.
        on_all_at_once(&mut self.nodes, Broker::stop)?;
        on_all_at_once(&mut self.nodes, Broker::launch)?;
        await_formation(&self.nodes)
    }

    fn stop(&mut self) -> Result<(), String> {
        let Some(process) = &mut self.process else {
            return Ok(());
        };

        let status = process.stop(HANG_TIMEOUT)?;
        if !status.success() {
            return Err(format!(
                "the broker's shutdown ended with {status}\n{}",
                self.log_tail()
            ));
        }
        Ok(())
    }

    /// Shuts the founder of a cluster down for good. It stays a member.
    pub(crate) fn stop_first_node(&mut self) -> Result<(), String> {
        self.nodes.remove(0).stop()
    }

    /// Sends SIGKILL and waits for the exit. The nodes of a cluster take turns.
    pub(crate) fn kill(&mut self) -> Result<(), String> {
        if let Some(mut process) = self.process.take() {
            process.kill()?;
        } else if let Source::Running {
            restart: Some(command),
            ..
        } = &self.source
        {
            shell(command)?;
        } else if let Some(node) = self.nodes.first_mut() {
            node.kill()?;
            self.nodes.rotate_left(1);
        }
        Ok(())
    }

    /// Starts it again after [`Broker::kill`].
    pub(crate) fn restart(&mut self) -> Result<(), String> {
        match self.nodes.last_mut() {
            Some(node) => node.launch(),
            None => self.launch(),
        }
    }

    /// Returns the status and JSON body of `GET path`, or `None` if the broker has no HTTP API.
    pub(crate) fn get(&self, path: &str) -> Result<Option<(u16, Json)>, String> {
        let Some(address) = self.http else {
            return Ok(None);
        };

        let config = ureq::Agent::config_builder()
            .proxy(None)
            .http_status_as_error(false);
        let agent = config
            .timeout_global(Some(Duration::from_secs(15)))
            .build()
            .new_agent();
        let failed = |error| format!("GET {path}: {error}");
        let has_user = self.environment.iter().any(|(_, value)| value == USER);
        let login = if has_user {
            format!("{USER}:{PASSWORD}@")
        } else {
            String::new()
        };

        let mut response = agent
            .get(format!("http://{login}{address}{path}"))
            .call()
            .map_err(failed)?;
        let body = response.body_mut().read_to_vec().map_err(failed)?;
        Ok(Some((
            response.status().as_u16(),
            serde_json::from_slice(&body).unwrap_or(Json::Null),
        )))
    }

    /// Like [`Broker::get`] for a queue, but adds up the counters of a cluster's nodes.
    pub(crate) fn queue(&self, name: &str) -> Result<Option<(u16, Json)>, String> {
        let mut total: Option<(u16, Json)> = None;
        for node in self.nodes() {
            match (node.get(&format!("/api/v1/queues/{name}"))?, &mut total) {
                (Some((200, Json::Object(part))), Some((200, sum))) => {
                    for (key, count) in part
                        .iter()
                        .filter_map(|(key, value)| Some((key, value.as_u64()?)))
                    {
                        sum[key] = sum[key].as_u64().unwrap_or(0).saturating_add(count).into();
                    }
                }
                (Some((404, _)), Some(_)) => {}
                (other @ Some((200 | 404, _)), _) => total = other,
                (other, _) => return Ok(other),
            }
        }
        Ok(total)
    }

    /// Returns the last lines of the broker's log, for the report of a failure.
    pub(crate) fn log_tail(&self) -> String {
        let folders = self.nodes().iter().filter_map(|node| node.folder.as_ref());
        Vec::from_iter(folders.map(|folder| log_tail(&folder.path().join("log")))).join("\n\n")
    }

    /// Returns whether the process still runs. Always true for a broker that was started elsewhere.
    pub(crate) fn is_alive(&mut self) -> bool {
        self.nodes.iter_mut().all(Broker::is_alive)
            && self
                .process
                .as_mut()
                .is_none_or(|process| process.exit_status().is_none())
    }
}

fn shell(command: &str) -> Result<(), String> {
    let status = Command::new("sh")
        .args(["-c", command])
        .stdout(Stdio::null())
        .status()
        .map_err(|error| error.to_string())?;
    if status.success() {
        Ok(())
    } else {
        Err(format!("`{command}`: {status}"))
    }
}

/// Parses an address such as `"127.0.0.1:5672"`. Of a list, or a text with several, takes the first.
fn endpoint(told: &Json) -> Option<SocketAddr> {
    let text = match told {
        Json::Array(list) => list.first()?.as_str()?,
        other => other.as_str()?,
    };
    let first = text.split([',', ' ']).next()?;
    first.rsplit("//").next()?.to_socket_addrs().ok()?.next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_of_the_ready_file_is_read_from_text_and_list() {
        let wanted: SocketAddr = "127.0.0.1:4321".parse().unwrap();
        for told in [
            "\"127.0.0.1:4321\"",
            "[\"127.0.0.1:4321\",\"[::1]:4321\"]",
            "\"127.0.0.1:4321,[::1]:9\"",
            "\"http://127.0.0.1:4321\"",
        ] {
            assert_eq!(
                endpoint(&serde_json::from_str(told).unwrap()),
                Some(wanted),
                "{told}"
            );
        }
        assert_eq!(endpoint(&Json::Null), None);
    }
}
