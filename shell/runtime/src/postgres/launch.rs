//! Serves from a database, and steps down to a standby when another process takes the node.

use super::adoption::{self, Adopters};
use super::{PostgresBackend, pause};
use crate::config::ServeConfig;
use crate::exit::ExitReason;
use crate::load::Mistake;
use crate::logging;
use crate::relaunch::{Relaunch, Start};
use crate::serve::{report, run_process};
use packhorse_http::{Node, Phase};
use packhorse_sql::{Database, ErrorKind, Lease};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// How long a process that ends without a graceful shutdown waits for its lease to be freed.
const GIVE_UP_TIMEOUT: Duration = Duration::from_secs(3);
const GIVE_UP_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// The lease that this process has won, and the node that it serves with it.
pub(super) struct Claim {
    pub(super) lease: Lease,
    pub(super) node: Arc<Node>,
}

pub(super) struct Launcher {
    pub(super) relaunch: Relaunch,
    pub(super) adopters: Adopters,
    pub(super) claim: OnceLock<Claim>,
}

/// Serves from `database`, and starts over as a standby when another process takes the node.
pub(crate) fn serve(config: ServeConfig, database: Database) -> ExitReason {
    let launcher = Arc::new(Launcher {
        relaunch: Relaunch::from_environment(),
        adopters: Adopters::default(),
        claim: OnceLock::new(),
    });
    let start = launcher.relaunch.start;
    let backend = PostgresBackend {
        database,
        launcher: Arc::clone(&launcher),
        standby: None,
        open: None,
    };

    let reason = match take_over_settings(&config, &launcher.relaunch) {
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
    relaunch: &Relaunch,
) -> Result<ServeConfig, ExitReason> {
    let mut effective = relaunch.inherit(&config.effective)?;
    if relaunch.start == Start::Adopter {
        effective.detach_from_file();
        adoption::stop_with_parent()?;
    }
    ServeConfig::new(effective).map_err(Mistake::into)
}

impl Launcher {
    /// Frees a lease that no graceful shutdown has released, as after a signal or an error during
    /// start-up. The next holder then need not wait for it to expire, and recovers as after a kill.
    fn give_up_lease(&self) {
        let Some(Claim { lease, node }) = self.claim.get() else {
            return;
        };

        // After a second signal or the shutdown timeout, the operator expects an immediate exit.
        // Nobody waits for an adopter, whose second signal may only be the end of its parent.
        if node.phase() == Phase::Stopping && self.relaunch.start != Start::Adopter {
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
        let failure = self.relaunch.execute(Start::SteppedDown);
        ExitReason::InUse(format!("{why}, and {failure}"))
    }
}
