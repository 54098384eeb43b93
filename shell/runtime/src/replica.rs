//! The backend whose journal a replica set keeps. The process follows until its member leads, and
//! runs itself again when that ends.

mod clients;
mod follower;
mod management;
mod membership;
mod settings;
mod users;

pub(crate) use clients::{Recipient, publish_addresses};
pub(crate) use membership::Membership;
pub(crate) use settings::{check_settings, is_configured};
pub(crate) use users::ReplicatedUsers;

use crate::backend::{Backend, OpenContext, Opened};
use crate::config::ServeConfig;
use crate::exit::ExitReason;
use crate::exit_marker::LastExit;
use crate::listeners::cannot_listen;
use crate::relaunch::{Relaunch, Start};
use crate::serve::{report, run_process};
use crate::{journal, logging, signals};
use follower::FailedAttempt;
use membership::{Departure, deposed};
use packhorse_disk::{DiskStore, OpenError, OpenReport, ShardStore};
use packhorse_http::Phase;
use packhorse_model::{BrokerId, QueueId};
use packhorse_net::Bound;
use packhorse_replica::{End, Key, Member, Tenure};
use packhorse_store::{Failure, Store};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

impl From<End> for ExitReason {
    fn from(end: End) -> ExitReason {
        match end {
            End::Config(text) => ExitReason::Config(text),
            End::Data(text) => ExitReason::Data(text),
            End::InUse(text) | End::Restart(text) => ExitReason::InUse(text),
            End::Storage(text) => ExitReason::Storage(text),
            End::Listen(text) => ExitReason::Listen(text),
            End::Diverged => ExitReason::Data(End::Diverged.to_string()),
            End::Dissolved => ExitReason::Stopped,
        }
    }
}

/// What outlasts the backend.
struct Launcher {
    relaunch: Relaunch,
    membership: OnceLock<Arc<Membership>>,
}

/// Serves as a member of a replica set, and starts over as a follower after leading it.
pub(crate) fn serve(config: ServeConfig) -> ExitReason {
    let launcher = Arc::new(Launcher {
        relaunch: Relaunch::from_environment(),
        membership: OnceLock::new(),
    });

    let inherited = launcher.relaunch.inherit(&config.effective);
    let reason = match inherited.and_then(ServeConfig::new) {
        Ok(config) => {
            let backend = ReplicaBackend {
                launcher: Arc::clone(&launcher),
                store: None,
            };
            run_process(config, backend)
        }
        Err(mistake) => {
            logging::start(config.log_format, config.log_level);
            mistake.into()
        }
    };
    report(launcher.finish(reason))
}

impl Launcher {
    /// Decides what follows the end of the broker. Returns only if the process must exit.
    fn finish(&self, reason: ExitReason) -> ExitReason {
        let Some(membership) = self.membership.get() else {
            return reason;
        };

        let has_led = membership.tenure.get().is_some() || membership.member.has_resigned();
        let has_stepped_down = matches!(reason, ExitReason::Stopped | ExitReason::InUse(_));
        match membership.member.end() {
            Some(End::Dissolved) => convert_back(&membership.member),
            Some(End::Restart(why)) => self.start_over(&why, Start::SteppedDown),
            Some(End::Diverged) => match membership.member.set_copy_aside() {
                Ok(path) => {
                    let why = format!("{}; it keeps them in {}", End::Diverged, path.display());
                    self.start_over(&why, Start::SteppedDown)
                }
                Err(end) => end.into(),
            },
            Some(end) => end.into(),
            None if has_led && has_stepped_down => match membership.journal_failure.get() {
                Some(what) => {
                    self.start_over(&format!("the journal failed: {what}"), Start::JournalFailed)
                }
                None => self.start_over(&deposed().to_string(), Start::SteppedDown),
            },
            None => reason,
        }
    }

    fn start_over(&self, why: &str, start: Start) -> ExitReason {
        signals::exit_on_shutdown_signal();
        if signals::is_shutdown_requested() {
            return ExitReason::Stopped;
        }

        tracing::warn!("{why}: starting over as a follower");
        let failure = self.relaunch.execute(start);
        ExitReason::Other(format!("{why}, and {failure}"))
    }
}

fn convert_back(member: &Member) -> ExitReason {
    if let Err(end) = member.convert_back() {
        return end.into();
    }

    tracing::info!(
        "the replica set is dissolved, and this data directory is that of a single broker; start it without --replicas"
    );
    ExitReason::Stopped
}

struct ReplicaBackend {
    launcher: Arc<Launcher>,
    store: Option<DiskStore>,
}

/// The journal of a member that has begun to lead.
struct Recovered {
    store: DiskStore,
    handles: Vec<ShardStore>,
    report: OpenReport,
    last_exit: LastExit,
}

impl ReplicaBackend {
    fn connected(&self) -> Arc<Membership> {
        self.membership().expect("the runtime connects first")
    }
}

impl Backend for ReplicaBackend {
    type Handle = ShardStore;
    type Store = ShardStore;

    fn descriptor_budget(&self, limit: u64) -> u64 {
        packhorse_disk::descriptor_budget(limit) + Member::DESCRIPTORS
    }

    fn connect(&mut self, config: &ServeConfig) -> Result<(), ExitReason> {
        let address = settings::listen_address(&config.effective)?;
        let listener = Bound::bind(address)
            .and_then(Bound::open)
            .map_err(|error| cannot_listen(address, "the replica set", &error))?;

        let member = Member::start(settings::options(config)?, listener)?;
        if self.launcher.relaunch.start == Start::JournalFailed {
            member.report_damage("its journal failed while it led");
        }

        let membership = Arc::new(Membership::new(member));
        self.launcher.membership.get_or_init(|| membership);
        Ok(())
    }

    fn membership(&self) -> Option<Arc<Membership>> {
        self.launcher.membership.get().cloned()
    }

    fn open(
        &mut self,
        config: &ServeConfig,
        context: &OpenContext<'_>,
    ) -> Result<Opened<ShardStore>, ExitReason> {
        let membership = self.connected();
        let member = &membership.member;
        let services = &context.services;
        let dir = config.data.display().to_string();
        self.launcher.relaunch.keep_ports(services);

        let mut failed = None;
        let (tenure, elected_at, recovered) = loop {
            let tenure = follower::follow(member, config, context, failed)?;
            let elected_at = Instant::now();
            services.node.enter(Phase::Recovering);
            tracing::info!("leading the replica set in term {}", tenure.term());

            match recover(member, &tenure, config, context) {
                Ok(recovered) => break (tenure, elected_at, recovered),
                Err(_) if tenure.has_ended() => {}
                // A damaged header can look like another format.
                Err(error) if is_damage(&error) || member.has_served_damage() => {
                    tracing::error!("cannot open this member's copy of the journal: {error}");
                    member.report_damage(&error.to_string());
                }
                Err(error) => return Err(journal::exit_reason(&error, &dir)),
            }
            failed = Some(FailedAttempt {
                term: tenure.term(),
                at: Instant::now(),
            });
        };

        let clock = recovered.handles[0].clock();
        let started_at = Duration::from_micros(clock.mono_us(clock.started_at_ms()));
        member.set_broker_time(clock.started_at_ms(), context.origin() + started_at);

        let scrubbed = Arc::clone(&membership);
        journal::attach(&recovered.store, config, &services.node, move |file| {
            let what = format!("the scrub found damage in {file}");
            scrubbed.member.report_damage(&what);
        });
        self.store = Some(recovered.store);
        membership.lead(&tenure, services, &config.effective)?;
        tenure.empty_attic().map_err(|_| deposed())?;

        services.network.set_backup(backup_id(member));
        crate::users::take_over(&config.effective, &services.accounts).map_err(|reason| {
            if tenure.has_ended() {
                deposed()
            } else {
                reason
            }
        })?;

        let mut report = recovered.report;
        report.orphans = 0;
        journal::warn_about_medium(&config.data, "replica");
        journal::log_recovery(&report, recovered.last_exit, &dir);
        Ok(Opened {
            claimed_at: Some(elected_at),
            crashed_queue: recovered.last_exit.crashed_queue(),
            ..Opened::new(BrokerId(report.store), report.messages, recovered.handles)
        })
    }

    fn store(handle: ShardStore) -> ShardStore {
        handle
    }

    fn shutdown(&mut self) -> Result<(), Failure> {
        let membership = self.connected();
        let member = &membership.member;
        let tenure = membership.tenure.get().expect("the journal is open");

        // Whatever was confirmed is on a majority, so the next leader recovers as after a kill.
        if let Some(Err(failure)) = self.store.take().map(DiskStore::shutdown) {
            tracing::warn!("the journal was not closed: {}", failure.what);
        }

        match membership.departure.get().cloned() {
            Some(Departure::Dissolve) => {
                if let Err(why) = member.dissolve(tenure) {
                    tracing::warn!("the replica set may not be dissolved: {why}");
                }
            }
            Some(Departure::HandOver { successor }) => member.resign(successor),
            None => member.resign(None),
        }
        Ok(())
    }
}

/// Opens the journal on this member's copy, as after a crash of a single broker.
fn recover(
    member: &Member,
    tenure: &Arc<Tenure>,
    config: &ServeConfig,
    context: &OpenContext<'_>,
) -> Result<Recovered, OpenError> {
    let last_exit = take_crash_note(member, tenure);
    let mut options = journal::options(config);
    options.broker_ms = member.broker_ms();
    options.replicated = Some(Arc::clone(tenure) as _);

    let (store, handles, report) = DiskStore::open_locked(
        context.origin(),
        member.directory_lock(),
        &options,
        journal::safeguards(config),
        context.waker(),
        journal::unclean_exit(last_exit, config),
        None,
    )?;
    Ok(Recovered {
        store,
        handles,
        report,
        last_exit,
    })
}

/// Returns whether the previous leader crashed during a delivery. The note is removed before it is
/// used, so that no crash counts twice against a message.
fn take_crash_note(member: &Member, tenure: &Tenure) -> LastExit {
    let Some(note) = member.value(Key::CrashedQueue) else {
        return LastExit::Other;
    };
    if tenure.set(Key::CrashedQueue, None).is_err() {
        return LastExit::Other;
    }

    let queue = <[u8; 8]>::try_from(&note[..]).ok();
    LastExit::Crashed(queue.map(u64::from_le_bytes).map(QueueId))
}

/// Returns whether another member's copy may be free of this error.
fn is_damage(error: &OpenError) -> bool {
    !matches!(
        error,
        OpenError::OtherFormat { .. } | OpenError::Migrated { .. } | OpenError::Unfinished
    ) && error.exit_code() == 65
}

fn backup_id(member: &Member) -> Option<String> {
    let content = member.value(Key::Backup)?;
    Some(String::from_utf8_lossy(&content).trim().into())
}
