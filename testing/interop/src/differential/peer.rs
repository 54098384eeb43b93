//! A reference broker, run by its script in `testing/bench/peers`.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use packhorse_test_support::free_ports;
use tempfile::TempDir;

use super::{Reference, Suite};
use crate::install::{self, Missing};

/// RabbitMQ also listens on the ports that follow its first one.
const PORT_COUNT: u16 = 5;

pub(super) struct Peer {
    script: PathBuf,
    environment: BTreeMap<&'static str, String>,
    data: TempDir,
    port: u16,
}

/// Checks for the program that installs the suite's reference broker.
pub(super) fn check_tools(suite: &Suite) -> Result<(), Missing> {
    let installer = match suite.reference {
        Reference::Peer("rabbitmq") => "micromamba",
        Reference::Peer(_) => "mvn",
        Reference::SingleBroker { .. } | Reference::Unreplicated => return Ok(()),
    };
    if install::on_path(installer) {
        Ok(())
    } else {
        Err(Missing::Tool(installer))
    }
}

fn data_directory() -> Result<TempDir, String> {
    TempDir::with_prefix("packhorse-peer-").map_err(|error| error.to_string())
}

impl Peer {
    /// Installs the broker if necessary, and starts it without data. `home` is the folder of this crate.
    pub(super) fn start(suite: &Suite, script: &str, home: &Path) -> Result<Peer, String> {
        let peer = Peer {
            script: home.join("../bench/peers").join(script),
            environment: suite
                .peer_environment
                .iter()
                .map(|(name, value)| (*name, (*value).to_owned()))
                .collect(),
            data: data_directory()?,
            port: free_ports(PORT_COUNT, fastrand::u64(..))?,
        };

        peer.call("start", &[peer.port.to_string()])?;
        Ok(peer)
    }

    pub(super) fn address(&self) -> SocketAddr {
        SocketAddr::from((Ipv4Addr::LOCALHOST, self.port))
    }

    /// Returns the port of RabbitMQ's HTTP API, which is open if the suite enables the plugins.
    pub(super) fn http_port(&self) -> u16 {
        self.port + 3
    }

    /// Shuts the broker down gracefully, and starts it on the same data.
    pub(super) fn restart(&self) -> Result<(), String> {
        self.call("stop", &[])?;
        self.call("start", &[self.port.to_string()])
    }

    /// Kills the broker, and starts it without data and with these variables added to its environment.
    pub(super) fn reset(&mut self, environment: Vec<(&'static str, String)>) -> Result<(), String> {
        self.call("kill", &[])?;

        self.data = data_directory()?;
        self.environment.extend(environment);
        self.call("start", &[self.port.to_string()])
    }

    fn call(&self, verb: &str, arguments: &[String]) -> Result<(), String> {
        let mut command = Command::new(&self.script);
        command.arg(verb).arg(self.data.path()).args(arguments);
        command.envs(&self.environment).stdin(Stdio::null());

        let output = command
            .output()
            .map_err(|error| format!("{command:?}: {error}"))?;
        if !output.status.success() {
            return Err(format!(
                "{command:?}: {}",
                String::from_utf8_lossy(&output.stderr)
            ));
        }
        Ok(())
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        if let Err(error) = self.call("kill", &[]) {
            eprintln!("cannot end the reference broker: {error}");
        }
    }
}
