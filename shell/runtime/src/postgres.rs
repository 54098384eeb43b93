//! The backend that stores everything in PostgreSQL. The process is a standby until it wins its
//! node's lease.

mod adoption;
mod cluster;
mod holder;
mod launch;
mod pauses;
mod redundancy;
mod standby;
mod users;

pub(crate) use holder::Holder;
pub(crate) use launch::serve;
pub use users::UsersDatabase;

use crate::backend::{Backend, OpenContext, Opened, Services};
use crate::config::ServeConfig;
use crate::exit::ExitReason;
use crate::load::{Effective, Mistake};
use crate::relaunch::Start;
use crate::secret::read_secret;
use cluster::Cluster;
use launch::{Claim, Launcher};
use packhorse_broker::Mail;
use packhorse_http::{DatabaseStatus, Phase};
use packhorse_sql::{
    CatalogLog, Database, Error, ErrorKind, Lease, LeaseOptions, OpenOptions, Replication,
    ShardStore, SqlStore, Standby,
};
use packhorse_store::{Failure, UncleanExit};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The descriptors reserved for database connections, their probes, and the event loops of their
/// threads.
const DESCRIPTORS: u64 = 64;
const CONNECT_RETRY: Duration = Duration::from_millis(250);
const ASYNC_WARNING: &str = "store.replication is async: a database failover can lose confirmed messages; set \
                             synchronous_standby_names in PostgreSQL, or store.replication = external on replicated storage";

/// Returns whether the store is a database instead of the journal.
pub(crate) fn is_configured(settings: &Effective) -> bool {
    !matches!(database(settings), Ok(None))
}

/// Returns the database that the settings name as the store, if any.
pub fn database(settings: &Effective) -> Result<Option<Database>, Mistake> {
    let url = settings.secret("store.url")?;
    if url.is_empty() {
        return Ok(None);
    }

    let setting = if settings.text("store.url_file").is_empty() {
        "store.url"
    } else {
        "store.url_file"
    };
    let invalid = |error| Mistake(format!("{}: {error}", settings.origin(setting)));

    // The file is read again for each connection, so that its password can be rotated.
    let file = PathBuf::from(settings.text("store.url_file"));
    let source = move || {
        if file.as_os_str().is_empty() {
            Ok(url.clone())
        } else {
            read_secret(&file)
        }
    };
    Database::from_source(source).map(Some).map_err(invalid)
}

impl From<Error> for ExitReason {
    fn from(error: Error) -> ExitReason {
        match error.kind {
            ErrorKind::Config => ExitReason::Config(error.text),
            ErrorKind::Data => ExitReason::Data(error.text),
            ErrorKind::InUse | ErrorKind::Fenced => ExitReason::InUse(error.text),
            _ => ExitReason::Storage(error.text),
        }
    }
}

struct PostgresBackend {
    database: Database,
    launcher: Arc<Launcher>,
    /// Set between `connect` and `open`.
    standby: Option<Standby>,
    open: Option<(SqlStore, Arc<Holder>)>,
}

impl Backend for PostgresBackend {
    type Handle = ShardStore;
    type Store = ShardStore;

    fn descriptor_budget(&self, _limit: u64) -> u64 {
        DESCRIPTORS
    }

    fn connect(&mut self, config: &ServeConfig) -> Result<(), ExitReason> {
        let options = self.lease_options(config)?;

        // Only a first start gives up on an unreachable database.
        let timeout = if self.launcher.relaunch.start == Start::First {
            Duration::from_millis(config.effective.number("store.start_timeout_ms"))
        } else {
            Duration::MAX
        };
        let started = Instant::now();
        let standby = loop {
            match Standby::connect(&self.database, &config.broker.broker_name, options) {
                Err(error) if error.is_transient() && started.elapsed() < timeout => {
                    pause(CONNECT_RETRY)
                }
                Err(error) if error.is_transient() => {
                    return Err(ExitReason::Storage(format!(
                        "{error}; check the URL and the server, or wait longer than store.start_timeout_ms = {}",
                        timeout.as_millis()
                    )));
                }
                result => break result?,
            }
        };

        // A process that has served before waits for the replica instead.
        if self.launcher.relaunch.start == Start::First {
            standby.check_replication()?;
        }
        self.standby = Some(standby);
        Ok(())
    }

    fn open(
        &mut self,
        config: &ServeConfig,
        context: &OpenContext<'_>,
    ) -> Result<Opened<ShardStore>, ExitReason> {
        let standby = self.standby.take().expect("the runtime connects first");
        let services = &context.services;
        let is_adopter = self.launcher.relaunch.start == Start::Adopter;

        let warning = match standby.replication() {
            Replication::Async => Some(ASYNC_WARNING),
            _ => None,
        };
        if warning.is_some() && !is_adopter {
            tracing::warn!("{ASYNC_WARNING}");
        }
        services.node.set_database(DatabaseStatus::new(
            self.database.to_string(),
            standby.replication().name(),
            warning,
        ));

        self.launcher.relaunch.keep_ports(services);
        if !is_adopter {
            redundancy::follow(&self.database, Arc::clone(&services.node))?;
        }

        let mut cluster = Cluster::join(&self.database, config, services, &self.launcher)?;
        let lease = standby::wait_for_lease(standby, &self.database, &mut cluster, context)?;
        let claimed_at = Instant::now();
        self.launcher.claim.get_or_init(|| Claim {
            lease: lease.clone(),
            node: Arc::clone(&services.node),
        });
        services.node.enter(Phase::Recovering);
        tracing::info!(
            "holding node {:?} in {}, as run {}",
            services.node.name,
            self.database,
            lease.run()
        );

        services.network.set_database(lease.database_identity());
        let holder = Holder::start(&lease, services, Arc::clone(&self.launcher))?;
        let (store, handles, messages) =
            SqlStore::open(&lease, options(config, &lease, context), context.waker())
                .map_err(|error| holder.fail(error))?;
        holder.store_alarms.get_or_init(|| store.alarms());
        let log = start_log(&lease, services)?;
        cluster.follow(&lease)?;
        self.open = Some((store, Arc::clone(&holder)));

        Ok(Opened {
            holder: Some(holder),
            catalog_log: Some(Box::new(move |request| log.request(request))),
            claimed_at: Some(claimed_at),
            crashed_queue: lease.previous_crashed_queue(),
            ..Opened::new(lease.broker(), messages, handles)
        })
    }

    fn store(handle: ShardStore) -> ShardStore {
        handle
    }

    fn shutdown(&mut self) -> Result<(), Failure> {
        let Some((store, holder)) = self.open.take() else {
            return Ok(());
        };
        store.shutdown()?;

        if let Err(error) = holder.lease.release() {
            tracing::warn!(
                "cannot release the lease, so a standby will wait until it expires: {error}"
            );
        }
        Ok(())
    }
}

impl PostgresBackend {
    /// Returns how this process holds its node.
    fn lease_options(&self, config: &ServeConfig) -> Result<LeaseOptions, ExitReason> {
        let millis = |name| Duration::from_millis(config.effective.number(name));
        let mut options = LeaseOptions {
            duration: millis("store.lease_ms"),
            replication: Replication::by_name(config.effective.text("store.replication"))
                .expect("each choice of the setting is a mode"),
            ..LeaseOptions::default()
        };
        if self.database.allows_fsync_off() && options.replication != Replication::External {
            return Err(ExitReason::Config(format!(
                "allow_fsync_off needs store.replication = external, got {}",
                config.effective.text("store.replication")
            )));
        }
        options.adopts = self.launcher.relaunch.start == Start::Adopter;

        let grace = millis("store.session_grace_ms");
        if !grace.is_zero() && !options.adopts {
            options.session_grace = Some(grace);
        }
        Ok(options)
    }
}

fn start_log(lease: &Lease, services: &Services) -> Result<CatalogLog, Error> {
    let network = Arc::clone(&services.network);
    CatalogLog::start(
        lease,
        CatalogLog::KEPT_ENTRIES,
        crate::catalog_log::events(services),
        move |node, records| network.post(Mail::definitions(node, records)),
    )
}

fn options(config: &ServeConfig, lease: &Lease, context: &OpenContext<'_>) -> OpenOptions {
    let mut options = OpenOptions::new(config.broker.shards);
    options.page_entries = Some(1024);
    options.max_bytes = Some(config.effective.number("store.max_bytes"));
    options.origin = Some(context.origin());
    options.remember.branches_ms = config.broker.transactions.remember_ms;
    options.remember.branches_max = config.broker.transactions.max_remembered;

    let crashed =
        lease.previous_run_crashed() || config.effective.flag("queues.count_kills_as_crashes");
    options.exit = if crashed {
        UncleanExit::Crash
    } else {
        UncleanExit::Kill
    };
    options
}

pub(crate) fn pause(interval: Duration) {
    #[expect(
        clippy::disallowed_methods,
        reason = "the database is polled, because LISTEN does not pass a pooler"
    )]
    std::thread::sleep(interval);
}

pub(crate) fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> Result<(), ExitReason> {
    let thread = std::thread::Builder::new().name(name.into()).spawn(run);
    thread
        .map(drop)
        .map_err(|error| ExitReason::system(&format!("start the {name} thread"), &error))
}
