//! Runs a batch of scripts on both brokers, each through its own process of the client program.
//!
//! The client program answers two commands, each a line of JSON with the `ports` of the running nodes, the `http`
//! port, the `pace`, and the `lagMs` that it adds to its waits on a slow cluster:
//!
//! - `{"do": "run", "scripts": [{"name": …, "steps": […]}, …]}` runs one phase of each script, concurrently, and leaves the
//!   connections open. The answer's `observations` has a list for each script, with one value per step. A script's
//!   `restartFollows` says whether it has another phase.
//! - `{"do": "finish", "scripts": [{"name": …}, …]}` closes the connections, receives what is left, and deletes what the
//!   script has created. The answer's `observations` has one value per script.
//!
//! A script's `name` is unique, and the client puts it before every name that it uses in the broker.

use std::path::Path;
use std::thread;
use std::time::Duration;

use serde_json::{Value as Json, json};
use tempfile::TempDir;

use super::compare::Observed;
use super::import::{Batch, Importer, Installation};
use super::peer::Peer;
use super::replicas::ReplicaSet;
use super::script::{Restart, Script};
use super::{Reference, Suite, cluster};
use crate::broker::{Broker, Source};
use crate::client::{Client, Recipe};

/// Scripts per command, which bounds the client's threads and connections at work.
pub(super) const CONCURRENCY: usize = 25;

/// A command may take this many times the lag longer: a script has up to 100 steps, and each waits
/// several times at the slow pace.
const LAGS_PER_COMMAND: u32 = 2_000;

/// The factor by which the client lengthens its waits for a broker to become quiet.
#[derive(Clone, Copy)]
pub(super) enum Pace {
    Normal = 1,
    Slow = 4,
}

pub(super) struct Sides {
    peer: Side,
    ours: Side,
    scripts_run: usize,
    importer: Option<&'static Importer>,
    /// The files of the current batch's import.
    import_directory: Option<TempDir>,
}

struct Side {
    client: Client,
    server: Server,
    /// See [`Suite::listener`].
    listener: &'static str,
    /// See [`cluster::lag`].
    lag: Duration,
}

enum Server {
    Peer(Peer),
    Packhorse(Box<Broker>),
    ReplicaSet(ReplicaSet),
}

/// A script as the client gets it.
struct Run {
    name: String,
    phases: Vec<Vec<Json>>,
    restart: Restart,
}

impl Sides {
    pub(super) fn start(
        suite: &Suite,
        source: &Source,
        client: &Recipe,
        home: &Path,
    ) -> Result<Sides, String> {
        let environment = suite
            .broker_environment
            .iter()
            .map(|(name, value)| (*name, (*value).to_owned()));
        let (ours, peer) = match suite.reference {
            Reference::Peer(script) => {
                let ours = Broker::start_with(source, environment.collect())?;
                let peer = Peer::start(suite, script, home)?;
                (Server::Packhorse(Box::new(ours)), Server::Peer(peer))
            }
            Reference::SingleBroker { stops_a_node } => {
                let (nodes, single) = cluster::sources(source)?;
                let mut ours = Broker::start_with(&nodes, environment.clone().collect())?;
                if stops_a_node {
                    ours.stop_first_node()?;
                }
                let single = Broker::start_with(&single, environment.collect())?;
                (
                    Server::Packhorse(Box::new(ours)),
                    Server::Packhorse(Box::new(single)),
                )
            }
            Reference::Unreplicated => {
                let Source::Binary(binary) = source else {
                    return Err("a replica set must not be combined with --cluster".into());
                };
                let set = ReplicaSet::start(binary, suite.broker_environment)?;
                let single = Broker::start_with(source, environment.collect())?;
                (Server::ReplicaSet(set), Server::Packhorse(Box::new(single)))
            }
        };

        let lag = cluster::lag(source);
        Ok(Sides {
            peer: Side {
                client: Client::start(client)?,
                server: peer,
                listener: suite.listener,
                lag: Duration::ZERO,
            },
            ours: Side {
                client: Client::start(client)?.allow(lag * LAGS_PER_COMMAND),
                server: ours,
                listener: suite.listener,
                lag,
            },
            scripts_run: 0,
            importer: suite.importer,
            import_directory: None,
        })
    }

    pub(super) fn run(&mut self, scripts: &[&Script], pace: Pace) -> Result<Vec<Observed>, String> {
        let mut runs = Vec::new();
        for script in scripts {
            self.scripts_run += 1;
            runs.push(Run {
                name: format!("s{}", self.scripts_run),
                phases: script.phases(),
                restart: script.restart()?,
            });
        }

        let reports = self.install(scripts, &runs, pace)?;

        let (peer, ours) = thread::scope(|scope| {
            let peer = scope.spawn(|| self.peer.run(&runs, pace));
            let ours = self.ours.run(&runs, pace);
            (peer.join().expect("running scripts does not panic"), ours)
        });
        let peer = peer.map_err(|error| format!("on the reference broker: {error}"))?;
        let ours = ours.map_err(|error| format!("on Packhorse: {error}"))?;

        Ok(peer
            .into_iter()
            .zip(ours)
            .zip(reports)
            .map(|((peer, ours), report)| Observed { peer, ours, report })
            .collect())
    }

    /// Gives both brokers the configuration that the scripts carry. Returns the import's report for each script.
    fn install(
        &mut self,
        scripts: &[&Script],
        runs: &[Run],
        pace: Pace,
    ) -> Result<Vec<Vec<String>>, String> {
        let Some(importer) = self.importer else {
            return Ok(vec![Vec::new(); scripts.len()]);
        };
        let (Server::Peer(peer), Server::Packhorse(ours)) =
            (&mut self.peer.server, &mut self.ours.server)
        else {
            return Err("a suite with an import needs a reference broker".into());
        };

        let directory =
            TempDir::with_prefix("packhorse-import-").map_err(|error| error.to_string())?;
        let installations = scripts.iter().zip(runs).map(|(script, run)| Installation {
            name: &run.name,
            steps: script.installation().collect(),
        });
        let reports = (importer.install)(Batch {
            installations: installations.collect(),
            pace,
            peer,
            ours,
            directory: directory.path(),
        })?;
        assert_eq!(reports.len(), scripts.len(), "each script has a report");

        self.import_directory = Some(directory);
        Ok(reports)
    }
}

impl Side {
    /// Runs the scripts with each kind of restart in turn. Returns the observations of each script.
    fn run(&mut self, runs: &[Run], pace: Pace) -> Result<Vec<Vec<Json>>, String> {
        let mut observations = vec![Vec::new(); runs.len()];
        for restart in Restart::ALL {
            self.run_phases(runs, restart, pace, &mut observations)?;
        }

        if let Server::ReplicaSet(set) = &self.server {
            set.check_leader()?;
        }
        Ok(observations)
    }

    /// Runs the scripts with this kind of restart phase by phase, so that one restart serves all of them.
    fn run_phases(
        &mut self,
        runs: &[Run],
        restart: Restart,
        pace: Pace,
        observations: &mut [Vec<Json>],
    ) -> Result<(), String> {
        let mut active = Vec::from_iter(0..runs.len());
        active.retain(|index| runs[*index].restart == restart);

        let mut phase = 0;
        while !active.is_empty() {
            if phase > 0 {
                self.server.restart(restart)?;
            }
            for group in active.chunks(CONCURRENCY) {
                self.run_phase(runs, group, phase, pace, observations)?;
            }

            phase += 1;
            active.retain(|index| phase < runs[*index].phases.len());
        }
        Ok(())
    }

    /// Runs a phase of the scripts whose indexes are in `group`, and finishes those that have no further one.
    fn run_phase(
        &mut self,
        runs: &[Run],
        group: &[usize],
        phase: usize,
        pace: Pace,
        observations: &mut [Vec<Json>],
    ) -> Result<(), String> {
        let scripts = group.iter().map(|index| {
            let Run { name, phases, .. } = &runs[*index];
            let restart_follows = phase + 1 < phases.len();
            json!({"name": name, "steps": phases[phase], "restartFollows": restart_follows})
        });

        for (index, answer) in group.iter().zip(self.call("run", scripts.collect(), pace)?) {
            match answer {
                Json::Array(values) if values.len() == runs[*index].phases[phase].len() => {
                    observations[*index].extend(values);
                }
                other => {
                    return Err(format!(
                        "the client must return one observation per step, got {other}"
                    ));
                }
            }
        }

        let finished: Vec<usize> = group
            .iter()
            .copied()
            .filter(|index| runs[*index].phases.len() == phase + 1)
            .collect();
        let scripts = finished
            .iter()
            .map(|index| json!({"name": runs[*index].name}));

        for (index, answer) in finished
            .iter()
            .zip(self.call("finish", scripts.collect(), pace)?)
        {
            observations[*index].push(answer);
        }
        Ok(())
    }

    /// Sends a command, and returns the client's answer for each script.
    fn call(&mut self, verb: &str, scripts: Vec<Json>, pace: Pace) -> Result<Vec<Json>, String> {
        let count = scripts.len();
        let ports = self.server.ports(self.listener)?;
        let http = self.server.http_port();
        let command = json!({
            "do": verb,
            "ports": ports,
            "http": http,
            "pace": pace as u32,
            "lagMs": self.lag.as_millis() as u64,
            "scripts": scripts,
        });

        let mut answer = self
            .client
            .call(&command)
            .map_err(|error| format!("{error}\n{}", self.server.log_tail()))?;
        match answer["observations"].take() {
            Json::Array(values) if values.len() == count => Ok(values),
            other => Err(format!(
                "the client must answer for {count} scripts, got {other}"
            )),
        }
    }
}

impl Server {
    fn ports(&self, listener: &str) -> Result<Vec<u16>, String> {
        match self {
            Server::Peer(peer) => Ok(vec![peer.address().port()]),
            Server::Packhorse(broker) => broker
                .nodes()
                .iter()
                .map(|node| Ok(node.listener(listener)?.port()))
                .collect(),
            Server::ReplicaSet(set) => set.ports(listener),
        }
    }

    fn http_port(&self) -> Option<u16> {
        match self {
            Server::Peer(peer) => Some(peer.http_port()),
            Server::Packhorse(broker) => Some(broker.listener("http").ok()?.port()),
            Server::ReplicaSet(_) => None,
        }
    }

    fn restart(&mut self, restart: Restart) -> Result<(), String> {
        match self {
            Server::Peer(peer) => peer.restart(),
            Server::Packhorse(broker) if restart.is_graceful() => broker.stop_and_restart(),
            Server::Packhorse(broker) => broker.kill_and_restart(),
            Server::ReplicaSet(set) => set.take_over(restart),
        }
    }

    fn log_tail(&self) -> String {
        match self {
            Server::Peer(_) => String::new(),
            Server::Packhorse(broker) => broker.log_tail(),
            Server::ReplicaSet(set) => set.log_tail(),
        }
    }
}
