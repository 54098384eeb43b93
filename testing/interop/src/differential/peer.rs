//! A reference broker, run by its script in `testing/bench/peers`.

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
    environment: &'static [(&'static str, &'static str)],
    data: TempDir,
    port: u16,
}

/// Checks for the program that installs the suite's reference broker.
pub(super) fn check_tools(suite: &Suite) -> Result<(), Missing> {
    let installer = match suite.reference {
        Reference::Peer("rabbitmq") => "micromamba",
        Reference::Peer(_) => "mvn",
        Reference::SingleBroker { .. } => return Ok(()),
    };
    if install::on_path(installer) {
        Ok(())
    } else {
        Err(Missing::Tool(installer))
    }
}

impl Peer {
    /// Installs the broker if necessary, and starts it without data. `home` is the folder of this crate.
    pub(super) fn start(suite: &Suite, script: &str, home: &Path) -> Result<Peer, String> {
        let peer = Peer {
            script: home.join("../bench/peers").join(script),
            environment: suite.peer_environment,
            data: TempDir::with_prefix("packhorse-peer-").map_err(|error| error.to_string())?,
            port: free_ports(PORT_COUNT, fastrand::u64(..))?,
        };

        peer.call("start", &[peer.port.to_string()])?;
        Ok(peer)
    }

    pub(super) fn address(&self) -> SocketAddr {
        SocketAddr::from((Ipv4Addr::LOCALHOST, self.port))
    }

    /// Shuts the broker down gracefully, and starts it on the same data.
    pub(super) fn restart(&self) -> Result<(), String> {
        self.call("stop", &[])?;
        self.call("start", &[self.port.to_string()])
    }

    fn call(&self, verb: &str, arguments: &[String]) -> Result<(), String> {
        let mut command = Command::new(&self.script);
        command.arg(verb).arg(self.data.path()).args(arguments);
        command
            .envs(self.environment.iter().copied())
            .stdin(Stdio::null());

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
