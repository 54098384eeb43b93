//! A broker under test: ours, or a peer behind its script. Started on a fresh folder, ended with us.
//!
//! This module does not load or measure a broker. A peer's configuration is in its script
//! (`testing/bench/peers/README.md`).

use packhorse_test_support::{
    BrokerProcess, HANG_TIMEOUT, Log, free_ports, read_ready_file, serve_with,
};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

/// The name of our broker in results.
pub(crate) const OURS: &str = "packhorse";

/// The name of the other build of Packhorse.
pub(crate) const BASELINE: &str = "baseline";

/// The name of a replica set whose clients connect to a follower.
pub(crate) const FOLLOWER: &str = "follower";

/// The name of Packhorse on PostgreSQL, beside a replica set.
pub(crate) const ON_POSTGRES: &str = "postgres";

/// Returns whether a name in the results is that of a build or a setup of Packhorse.
pub(crate) fn is_packhorse(name: &str) -> bool {
    [OURS, BASELINE, FOLLOWER, ON_POSTGRES].contains(&name)
}

/// How long ours may take to be ready, including a take-over.
const READY: Duration = Duration::from_secs(120);

/// A peer may also listen on the ports that follow its first one.
const PEER_PORTS: u16 = 10;

/// A broker that can be started.
#[derive(Clone, Debug)]
pub(crate) enum System {
    /// Packhorse, with further arguments of `serve`.
    Ours {
        /// Its binary.
        binary: PathBuf,
        /// Added to the command line.
        arguments: Vec<String>,
    },
    /// Another build of Packhorse, for comparison.
    Baseline {
        /// Its binary.
        binary: PathBuf,
        /// Added to the command line.
        arguments: Vec<String>,
    },
    /// Another broker.
    Peer {
        /// Its script.
        script: PathBuf,
        /// The script's name.
        name: String,
        /// Environment variables for the script.
        settings: Vec<(&'static str, String)>,
    },
}

/// A broker that runs, and dies with us.
pub(crate) struct Running {
    /// Its first process.
    pub(crate) pid: u32,
    /// HOST:PORT of its AMQP.
    pub(crate) amqp: String,
    /// Name and password, if it wants any.
    pub(crate) login: Option<(String, String)>,
    /// What clients must trust, if `amqp` is an `amqps://` URL.
    pub(crate) ca_file: Option<PathBuf>,
    end: End,
}

enum End {
    Ours {
        process: BrokerProcess,
        http: String,
    },
    Peer {
        script: PathBuf,
        data: PathBuf,
    },
}

impl System {
    /// Returns the peer whose script in `folder` has this name.
    pub(crate) fn peer(folder: &Path, name: &str) -> Result<System, String> {
        let script = folder.join(name);
        if !script.is_file() || name.contains(['.', '/']) {
            return Err(format!("{} has no peer `{name}`", folder.display()));
        }
        let script = script
            .canonicalize()
            .map_err(|error| format!("{}: {error}", script.display()))?;
        Ok(System::Peer {
            script,
            name: name.into(),
            settings: Vec::new(),
        })
    }

    /// Returns `packhorse`, or the peer's name.
    pub(crate) fn name(&self) -> &str {
        match self {
            System::Ours { .. } => OURS,
            System::Baseline { .. } => BASELINE,
            System::Peer { name, .. } => name,
        }
    }

    /// Returns whether this is a broker other than Packhorse.
    pub(crate) fn is_peer(&self) -> bool {
        matches!(self, System::Peer { .. })
    }

    /// Returns the seconds of load that the broker needs to reach full speed. Virtual machines compile as they run.
    pub(crate) fn warm_up_seconds(&self) -> f64 {
        match self.name() {
            "artemis" | "artemis-embedded" | "classic" | "brokerj" => 20.0,
            "rabbitmq" => 10.0,
            _ => 3.0,
        }
    }

    /// Returns the facts for the report: the version, the meaning of a confirm, and the settings.
    pub(crate) fn facts(&self) -> Result<Vec<(String, String)>, String> {
        match self {
            System::Ours { binary, arguments } | System::Baseline { binary, arguments } => {
                let version = text(Command::new(binary).arg("version"))?;
                let settings = if arguments.is_empty() {
                    "defaults".into()
                } else {
                    arguments.join(" ")
                };
                Ok(vec![
                    ("version".into(), version.trim().into()),
                    (
                        "confirm".into(),
                        "a synchronous write of the record, or an fdatasync that covers it, has completed".into(),
                    ),
                    ("settings".into(), settings),
                ])
            }
            System::Peer { script, .. } => Ok(facts(&text(Command::new(script).arg("info"))?)),
        }
    }

    /// Puts the peer's files in place; minutes, the first time.
    pub(crate) fn install(&self) -> Result<(), String> {
        match self {
            System::Ours { binary, .. } | System::Baseline { binary, .. } if binary.is_file() => {
                Ok(())
            }
            System::Ours { binary, .. } | System::Baseline { binary, .. } => {
                Err(format!("there is no {}", binary.display()))
            }
            System::Peer { script, .. } => text(Command::new(script).arg("install")).map(drop),
        }
    }

    /// Starts it on a folder of its own and makes the queues; answers with their addresses.
    pub(crate) fn start(
        &self,
        dir: &Path,
        queues: &[String],
    ) -> Result<(Running, Vec<String>), String> {
        self.start_with(dir, queues, &[])
    }

    /// Like [`System::start`], with environment variables for our broker or a peer's script.
    pub(crate) fn start_with(
        &self,
        dir: &Path,
        queues: &[String],
        settings: &[(&str, String)],
    ) -> Result<(Running, Vec<String>), String> {
        match self {
            System::Ours { binary, arguments } | System::Baseline { binary, arguments } => Ok((
                start_ours(binary, arguments, dir, settings)?,
                queues.to_vec(),
            )),
            System::Peer {
                script,
                name,
                settings: own,
            } => {
                let data = dir.join("data");
                let port = free_ports(PEER_PORTS, 0)?;
                let data_name = data.to_string_lossy().into_owned();
                let told = text(Command::new(script).envs([own, settings].concat()).args([
                    "start",
                    &data_name,
                    &port.to_string(),
                ]))?;

                let pid = told
                    .trim()
                    .parse()
                    .map_err(|_| format!("{name} start said `{}`, not a pid", told.trim()))?;
                let mut running = Running {
                    pid,
                    amqp: String::new(),
                    login: None,
                    ca_file: None,
                    end: End::Peer {
                        script: script.clone(),
                        data: data.clone(),
                    },
                };
                let url = text(Command::new(script).args(["url", &port.to_string()]))?;
                (running.amqp, running.login) = url_parts(url.trim())?;
                let addresses = running.declare(queues, &[])?;
                Ok((running, addresses))
            }
        }
    }
}

/// Returns the first address on which Packhorse, started in `dir`, serves a protocol.
pub(crate) fn listener(dir: &Path, protocol: &str) -> Result<String, String> {
    let ready = read_ready_file(&dir.join("ready.json"))?;
    Ok(ready[protocol][0]
        .as_str()
        .ok_or(format!("the ready file has no {protocol} address"))?
        .into())
}

impl Running {
    /// Creates the queues if the broker does not do so on first use, and returns their addresses.
    pub(crate) fn declare(
        &self,
        queues: &[String],
        settings: &[(&str, &str)],
    ) -> Result<Vec<String>, String> {
        let End::Peer { script, data } = &self.end else {
            return Ok(queues.to_vec());
        };

        for chunk in queues.chunks(10_000) {
            text(
                Command::new(script)
                    .envs(settings.iter().copied())
                    .arg("queue")
                    .arg(data)
                    .args(chunk),
            )?;
        }

        let pattern = text(Command::new(script).args(["address", "QUEUE"]))?;
        Ok(queues
            .iter()
            .map(|queue| pattern.trim().replace("QUEUE", queue))
            .collect())
    }

    /// Shuts the broker down gracefully and waits for its end.
    pub(crate) fn stop(&mut self) -> Result<(), String> {
        match &mut self.end {
            End::Ours { process, .. } => {
                let status = process.stop(HANG_TIMEOUT)?;
                if status.success() {
                    Ok(())
                } else {
                    Err(format!("the shutdown ended with {status}"))
                }
            }
            End::Peer { script, data } => {
                text(Command::new(script).arg("stop").arg(data)).map(drop)
            }
        }
    }

    /// Returns the address of the management API, unless this is a peer.
    pub(crate) fn http(&self) -> Option<&str> {
        if let End::Ours { http, .. } = &self.end {
            Some(http)
        } else {
            None
        }
    }

    /// Returns `/api/v1/status` of our broker, or `None` for a peer.
    pub(crate) fn status(&self) -> Result<Option<Value>, String> {
        self.http().map(|_| self.get("status")).transpose()
    }

    /// Returns a resource below `/api/v1/` of our broker.
    pub(crate) fn get(&self, resource: &str) -> Result<Value, String> {
        let http = self.http().ok_or("only Packhorse has this API")?;
        let agent = ureq::Agent::config_builder()
            .proxy(None)
            .build()
            .new_agent();
        let login = match &self.login {
            Some((name, password)) => format!("{name}:{password}@"),
            None => String::new(),
        };

        let url = format!("http://{login}{http}/api/v1/{resource}");
        let response = agent.get(url).call();
        let body = response
            .and_then(|response| response.into_body().read_to_string())
            .map_err(|error| format!("{http}: {error}"))?;
        serde_json::from_str(&body).map_err(|error| format!("{resource}: {error}: {body}"))
    }

    /// Sends a signal to its first process.
    pub(crate) fn signal(&self, signal: Signal) -> Result<(), String> {
        let pid = Pid::from_raw(self.pid as i32).ok_or("invalid process id")?;
        kill_process(pid, signal)
            .map_err(|error| format!("cannot send {signal:?} to process {}: {error}", self.pid))
    }

    /// Kills it with SIGKILL and waits until it is gone; its folder stays. A peer is killed by its script.
    pub(crate) fn kill(self) {
        // Dropping a broker kills it.
        drop(self);
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // Our own broker is killed when its `BrokerProcess` is dropped.
        if let End::Peer { script, data } = &self.end {
            let _ = Command::new(script)
                .arg("kill")
                .arg(data)
                .stderr(Stdio::null())
                .status();
        }
    }
}

fn start_ours(
    binary: &Path,
    arguments: &[String],
    dir: &Path,
    environment: &[(&str, String)],
) -> Result<Running, String> {
    let ready_file = dir.join("ready.json");
    let mut command = serve_with(binary, dir, &[]);
    command.arg("--ready-file").arg(&ready_file).args(arguments);
    command.envs(environment.iter().cloned());

    let mut process = BrokerProcess::spawn(&mut command, Log::File(dir.join("log")))?;
    process.wait_ready(READY)?;

    let facts = read_ready_file(&ready_file)?;
    let text = |value: &Value| value.as_str().unwrap_or_default().to_string();
    Ok(Running {
        pid: process.pid(),
        amqp: text(&facts["amqp"][0]),
        login: None,
        ca_file: None,
        end: End::Ours {
            process,
            http: text(&facts["http"]),
        },
    })
}

/// Runs a command to its end, and returns its output.
pub(crate) fn text(command: &mut Command) -> Result<String, String> {
    let name = command.get_program().to_string_lossy().into_owned();
    let words: Vec<_> = command
        .get_args()
        .map(|word| word.to_string_lossy().into_owned())
        .collect();
    let output = command
        .stderr(Stdio::inherit())
        .stdin(Stdio::null())
        .output()
        .map_err(|error| format!("{name}: {error}"))?;

    if !output.status.success() {
        return Err(format!(
            "`{name} {}` ended with {}",
            words.join(" "),
            output.status
        ));
    }
    String::from_utf8(output.stdout).map_err(|_| format!("{name} printed no text"))
}

/// Splits `amqp://NAME:PASSWORD@HOST:PORT` into the address and the login.
fn url_parts(url: &str) -> Result<(String, Option<(String, String)>), String> {
    let wrong = || {
        format!(
            "`{url}` is not amqp://NAME:PASSWORD@HOST:PORT; a peer without AMQP 1.0 cannot be compared"
        )
    };
    let rest = url.strip_prefix("amqp://").ok_or_else(wrong)?;
    match rest.rsplit_once('@') {
        None => Ok((rest.into(), None)),
        Some((login, place)) => {
            let (name, password) = login.split_once(':').ok_or_else(wrong)?;
            Ok((place.into(), Some((name.into(), password.into()))))
        }
    }
}

/// Lines `name   value`, a value going on in lines that begin with a blank.
fn facts(text: &str) -> Vec<(String, String)> {
    let mut facts: Vec<(String, String)> = Vec::new();
    for line in text.lines().filter(|line| !line.trim().is_empty()) {
        match (line.split_once(char::is_whitespace), facts.last_mut()) {
            (Some((name, value)), _) if !name.is_empty() => {
                facts.push((name.into(), value.trim().into()))
            }
            (_, Some((_, value))) => {
                value.push(' ');
                value.push_str(line.trim());
            }
            _ => {}
        }
    }
    facts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_taken_apart() {
        let login = Some(("guest".to_string(), "secret".to_string()));
        assert_eq!(
            url_parts("amqp://guest:secret@127.0.0.1:5701"),
            Ok(("127.0.0.1:5701".into(), login))
        );
        assert_eq!(
            url_parts("amqp://127.0.0.1:5701"),
            Ok(("127.0.0.1:5701".into(), None))
        );
        assert!(url_parts("nats://127.0.0.1:4222").is_err());
    }

    #[test]
    fn facts_may_take_several_lines() {
        let parsed = facts("version    Some 1.2\nconfirm    written\n           and flushed\n");
        let expected = [("version", "Some 1.2"), ("confirm", "written and flushed")];
        assert_eq!(
            parsed,
            expected.map(|(name, value)| (name.to_string(), value.to_string()))
        );
    }

    #[test]
    fn every_script_of_ours_says_what_a_confirm_means() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("peers");
        for name in [
            "artemis",
            "artemis-embedded",
            "classic",
            "brokerj",
            "rabbitmq",
            "ramqp",
        ] {
            let peer = System::peer(&folder, name).unwrap();
            let facts = peer.facts().unwrap();
            for wanted in ["version", "confirm", "settings"] {
                assert!(
                    facts.iter().any(|(fact, _)| fact == wanted),
                    "{name} has no {wanted}: {facts:?}"
                );
            }
        }
        assert!(System::peer(&folder, "lib.sh").is_err());
    }
}
