//! Runs this program again with its own arguments: in place to step down, or as a child to adopt a
//! node.
//!
//! A holder that has lost its node must forget everything that it knew. Only a new process image
//! guarantees that.

use super::adoption::{self, Adopters};
use super::{PostgresBackend, pause};
use crate::backend::Services;
use crate::config::ServeConfig;
use crate::exit::ExitReason;
use crate::load::Mistake;
use crate::logging;
use crate::serve::{report, run_process};
use packhorse_http::{Node, Phase};
use packhorse_sql::{Database, ErrorKind, Lease};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

/// The environment variable with the [`Start`] and the settings of the new process, as JSON.
const HANDOVER: &str = "_PACKHORSE_HANDOVER";
/// How long a process that ends without a graceful shutdown waits for its lease to be freed.
const GIVE_UP_TIMEOUT: Duration = Duration::from_secs(3);
const GIVE_UP_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// Why this process runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(super) enum Start {
    #[default]
    First,
    SteppedDown,
    Adopter,
}

/// The lease that this process has won, and the node that it serves with it.
pub(super) struct Claim {
    pub(super) lease: Lease,
    pub(super) node: Arc<Node>,
}

pub(super) struct Launcher {
    pub(super) start: Start,
    pub(super) adopters: Adopters,
    pub(super) claim: OnceLock<Claim>,
    /// The path of this program. It is resolved at the start, because an upgrade may replace the
    /// running file.
    program: PathBuf,
    /// What this process has chosen by itself, and its successors must not choose differently.
    settings: Mutex<BTreeMap<&'static str, String>>,
}

/// Serves from `database`, and starts over as a standby when another process takes the node.
pub(crate) fn serve(config: ServeConfig, database: Database) -> ExitReason {
    let handover = std::env::var(HANDOVER)
        .ok()
        .and_then(|json| serde_json::from_str(&json).ok());
    let (start, settings) = handover.unwrap_or_default();

    let program = std::env::current_exe()
        .unwrap_or_else(|_| std::env::args_os().next().unwrap_or_default().into());
    let launcher = Arc::new(Launcher {
        start,
        adopters: Adopters::default(),
        claim: OnceLock::new(),
        program,
        settings: Mutex::default(),
    });
    let backend = PostgresBackend {
        database,
        launcher: Arc::clone(&launcher),
        standby: None,
        open: None,
    };

    let reason = match take_over_settings(&config, start, settings) {
        Ok(config) => run_process(config, backend),
        Err(reason) => {
            logging::start(config.log_format, config.log_level);
            reason
        }
    };
    launcher.give_up_lease();

    report(match reason {
        ExitReason::InUse(_) if start == Start::Adopter => ExitReason::Stopped,
        ExitReason::InUse(why) => launcher.step_down(&why),
        reason => reason,
    })
}

fn take_over_settings(
    config: &ServeConfig,
    start: Start,
    settings: BTreeMap<String, String>,
) -> Result<ServeConfig, ExitReason> {
    let mut effective = config.effective.clone();
    for (name, value) in &settings {
        effective.inherit(name, value)?;
    }
    if start == Start::Adopter {
        effective.detach_from_file();
        adoption::stop_with_parent()?;
    }
    ServeConfig::new(effective).map_err(Mistake::into)
}

impl Launcher {
    pub(super) fn pass_on(&self, setting: &'static str, value: impl ToString) {
        self.settings
            .lock()
            .expect("a panic ends the process")
            .insert(setting, value.to_string());
    }

    /// Passes on the ports that the system has picked, because clients and supervisors know them.
    pub(super) fn keep_ports(&self, services: &Services) {
        let join = |addresses: &[SocketAddr]| {
            addresses
                .iter()
                .map(SocketAddr::to_string)
                .collect::<Vec<_>>()
                .join(",")
        };

        self.pass_on("amqp.listen", join(&services.network.listeners.plain));
        self.pass_on("amqp.listen_tls", join(&services.network.listeners.tls));
        for (setting, addresses) in &services.layered {
            self.pass_on(setting, join(addresses));
        }
        self.pass_on("http.listen", services.http);
    }

    pub(super) fn command(&self, start: Start, overrides: &[(&'static str, &str)]) -> Command {
        let mut settings = self
            .settings
            .lock()
            .expect("a panic ends the process")
            .clone();
        settings.extend(
            overrides
                .iter()
                .map(|(name, value)| (*name, value.to_string())),
        );

        let mut command = Command::new(&self.program);
        command
            .args(std::env::args_os().skip(1))
            .env(HANDOVER, serde_json::json!((start, settings)).to_string());
        command
    }

    /// Frees a lease that no graceful shutdown has released, as after a signal or an error during
    /// start-up. The next holder then need not wait for it to expire, and recovers as after a kill.
    fn give_up_lease(&self) {
        let Some(Claim { lease, node }) = self.claim.get() else {
            return;
        };

        // After a second signal or the shutdown timeout, the operator expects an immediate exit.
        // Nobody waits for an adopter, whose second signal may only be the end of its parent.
        if node.phase() == Phase::Stopping && self.start != Start::Adopter {
            return;
        }

        lease.fail(ErrorKind::Fenced.error("the process is exiting"));

        let started = Instant::now();
        while lease.end().is_none() {
            if started.elapsed() >= GIVE_UP_TIMEOUT {
                tracing::warn!(
                    "cannot release the lease in time, so the next holder may wait until it expires"
                );
                return;
            }
            pause(GIVE_UP_CHECK_INTERVAL);
        }
    }

    /// Replaces this process with a new one that starts as a standby. Returns only if the program
    /// cannot be executed.
    fn step_down(&self, why: &str) -> ExitReason {
        tracing::warn!("{why}: stepping down to standby");
        self.adopters.kill_all();
        logging::flush();
        let error = self.command(Start::SteppedDown, &[]).exec();
        ExitReason::InUse(format!(
            "{why}, and {} cannot be run as a standby: {error}; start again",
            self.program.display()
        ))
    }
}
