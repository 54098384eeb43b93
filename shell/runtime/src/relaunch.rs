//! Runs this program again with its own arguments.
//!
//! A broker that has lost its store to another process must forget everything that it knew. Only a
//! new process image guarantees that.

use crate::backend::Services;
use crate::load::{Effective, Mistake};
use crate::{in_force, logging, signals};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::{Mutex, MutexGuard};

/// The environment variable with the [`Start`] and the settings of the new process, as JSON.
const HANDOVER: &str = "_PACKHORSE_HANDOVER";

/// Why this process runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) enum Start {
    #[default]
    First,
    SteppedDown,
    /// It has stepped down as the leader of a replica set, because its journal failed.
    JournalFailed,
    Adopter,
}

/// This program, and what one of its processes passes to the next.
pub(crate) struct Relaunch {
    pub(crate) start: Start,
    inherited: BTreeMap<String, String>,
    /// What this process has chosen by itself, and its successors must not choose differently.
    settings: Mutex<BTreeMap<&'static str, String>>,
}

impl Relaunch {
    pub(crate) fn from_environment() -> Relaunch {
        let handover = std::env::var(HANDOVER)
            .ok()
            .and_then(|json| serde_json::from_str(&json).ok());
        let (start, inherited) = handover.unwrap_or_default();

        Relaunch {
            start,
            inherited,
            settings: Mutex::default(),
        }
    }

    /// Returns `own` with the values that the previous process has passed on.
    pub(crate) fn inherit(&self, own: &Effective) -> Result<Effective, Mistake> {
        let mut effective = own.clone();
        for (name, value) in &self.inherited {
            effective.inherit(name, value)?;
        }
        Ok(effective)
    }

    fn settings(&self) -> MutexGuard<'_, BTreeMap<&'static str, String>> {
        self.settings.lock().expect("a panic ends the process")
    }

    pub(crate) fn pass_on(&self, setting: &'static str, value: impl ToString) {
        self.settings().insert(setting, value.to_string());
    }

    /// Passes on the ports that the system has picked, because clients and supervisors know them.
    pub(crate) fn keep_ports(&self, services: &Services) {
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
        if let Some(https) = services.https {
            self.pass_on("http.listen_tls", https);
        }
    }

    pub(crate) fn command(&self, start: Start, overrides: &[(&'static str, &str)]) -> Command {
        let mut settings = self.settings().clone();
        settings.extend(
            overrides
                .iter()
                .map(|(name, value)| (*name, value.to_string())),
        );

        // An upgrade may have replaced the program's file, and takes effect only with a restart.
        let mut arguments = std::env::args_os();
        let name = arguments.next().unwrap_or_default();
        let program = packhorse_os::running_program().unwrap_or_else(|_| name.clone().into());

        let mut command = Command::new(program);
        command
            .arg0(name)
            .args(arguments)
            .env_remove(in_force::VARIABLE)
            .env(HANDOVER, serde_json::json!((start, settings)).to_string());
        command
    }

    /// Replaces this process with a new one. Returns only if that fails, and then says why.
    pub(crate) fn execute(&self, start: Start) -> String {
        let mut command = self.command(start, &[]);
        if let Err(error) = in_force::pass_on(&mut command) {
            tracing::warn!("the configuration is read again, because it cannot be kept: {error}");
        }

        logging::flush();
        signals::hold_until_watched();
        let error = command.exec();
        let program = command.get_program().display();
        format!("{program} cannot be run as a standby: {error}; start again")
    }
}
