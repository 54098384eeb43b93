//! The backend that stores everything in a journal in the data directory.

mod directory;

use crate::backend::{Backend, OpenContext, Opened};
use crate::catalog_log;
use crate::config::ServeConfig;
use crate::exit::ExitReason;
use crate::exit_marker::{ExitMarker, LastExit};
use crate::load::Origin;
use directory::Directory;
use packhorse_disk::{
    Compaction, DiskStore, OpenError, OpenOptions, OpenReport, Safeguards, ShardStore,
};
use packhorse_http::Node;
use packhorse_model::BrokerId;
use packhorse_os::Medium;
use packhorse_raft::RaftLog;
use packhorse_store::{Failure, UncleanExit};
use std::os::fd::RawFd;
use std::path::Path;
use std::sync::Arc;

/// The journal as a [`Backend`]. The fields are `None` until the backend is open.
#[derive(Default)]
pub(crate) struct JournalBackend {
    marker: Option<ExitMarker>,
    store: Option<DiskStore>,
    catalog_log: Option<Arc<RaftLog>>,
}

impl JournalBackend {
    /// The log must stop writing before the store releases the directory's lock.
    fn stop_catalog_log(&mut self) {
        if let Some(log) = self.catalog_log.take() {
            log.stop();
        }
    }
}

impl Drop for JournalBackend {
    fn drop(&mut self) {
        self.stop_catalog_log();
    }
}

impl Backend for JournalBackend {
    type Handle = ShardStore;
    type Store = ShardStore;

    fn descriptor_budget(&self, limit: u64) -> u64 {
        packhorse_disk::descriptor_budget(limit) + ExitMarker::DESCRIPTORS + RaftLog::DESCRIPTORS
    }

    fn open(
        &mut self,
        config: &ServeConfig,
        context: &OpenContext<'_>,
    ) -> Result<Opened<ShardStore>, ExitReason> {
        #[cfg(feature = "failpoints")]
        packhorse_disk::watch(crate::failpoints::probe);

        check_default_dir_is_durable(config)?;
        check_is_no_parent_of_backups(&config.data)?;
        let dir = config.data.display().to_string();
        tracing::info!("reading the data directory {dir}");
        // This error is reported only once the store is open, so that the store's own errors come
        // first.
        let backup = packhorse_disk::backup_id(&config.data)
            .map_err(|error| ExitReason::Storage(format!("cannot read {dir}/BACKUP: {error}")));

        let last_exit = LastExit::read(&config.data);
        let (store, mut handles, report) = DiskStore::open(
            context.origin(),
            &options(config),
            safeguards(config),
            context.waker(),
            unclean_exit(last_exit, config),
        )
        .map_err(|error| exit_reason(&error, &dir))?;

        context.services.network.set_backup(backup?);
        choose_flush_path(config, &store, &mut handles)?;
        attach(&store, config, &context.services.node, |_| {});

        self.store = Some(store);
        self.marker = match ExitMarker::create(&config.data) {
            Ok(marker) => Some(marker),
            Err(error) => {
                tracing::warn!(
                    "cannot write {dir}/EXIT: {error}; a crash of this run will not count against any message"
                );
                None
            }
        };

        let log_dir = config.data.join(packhorse_disk::CATALOG_DIR);
        let log = Arc::new(catalog_log::raft(Some(log_dir), &context.services));
        self.catalog_log = Some(Arc::clone(&log));

        if !config.effective.is_temporary {
            warn_about_medium(&config.data, "journal");
        }
        log_recovery(&report, last_exit, &dir);
        Ok(Opened {
            has_queues: report.queues > 0,
            catalog_log: Some(Box::new(move |request| log.request(request))),
            crashed_queue: last_exit.crashed_queue(),
            ..Opened::new(BrokerId(report.store), report.messages, handles)
        })
    }

    fn descriptor(handle: &ShardStore) -> Option<RawFd> {
        handle.descriptor()
    }

    fn store(handle: ShardStore) -> ShardStore {
        handle
    }

    fn shutdown(&mut self) -> Result<(), Failure> {
        self.stop_catalog_log();

        // The marker is written first, while the store still holds the directory's lock.
        if let Some(marker) = self.marker.take() {
            marker.record_shutdown();
        }
        self.store.take().map_or(Ok(()), DiskStore::shutdown)
    }
}

/// Returns what the previous run's end counts as, unless that was a graceful shutdown.
pub(crate) fn unclean_exit(last_exit: LastExit, config: &ServeConfig) -> UncleanExit {
    if last_exit.is_crash() || config.effective.flag("queues.count_kills_as_crashes") {
        UncleanExit::Crash
    } else {
        UncleanExit::Kill
    }
}

/// Connects an open store with the log and the management API, and starts its scrub. `on_damage`
/// gets the name of each damaged file.
pub(crate) fn attach(
    store: &DiskStore,
    config: &ServeConfig,
    node: &Node,
    on_damage: impl Fn(&str) + Send + 'static,
) {
    store.set_busy_poll(config.busy_poll());
    store.observe_compaction(log_compaction);

    let directory = Directory::new(store.maintenance(), config, on_damage);
    node.set_directory(Arc::new(directory));
}

/// Enables direct writes through io_uring if `data.io` and the system allow them, and logs the
/// choice. Fails only if they were explicitly requested and are not available.
fn choose_flush_path(
    config: &ServeConfig,
    store: &DiskStore,
    shards: &mut [ShardStore],
) -> Result<(), ExitReason> {
    let on_fallback = |error: &std::io::Error| {
        tracing::warn!(
            "the journal is flushed by threads through the page cache from now on, because a direct write was refused: {error}"
        );
    };

    let reason = match config.effective.text("data.io") {
        "buffered" => {
            tracing::info!(
                "the journal is flushed by threads through the page cache, because data.io is set to buffered"
            );
            return Ok(());
        }
        "threads" => "data.io is set to threads".into(),
        "auto" if cfg!(feature = "failpoints") => "failpoints watch them".into(),
        "auto" if !store.suits_direct_writes() => "the file system is neither ext4 nor XFS".into(),
        choice => match store.enable_direct_writes(shards, on_fallback) {
            Ok(()) => {
                tracing::info!("the journal is flushed through io_uring with direct I/O");
                return Ok(());
            }
            Err(error) if choice == "auto" => format!("io_uring is not available: {error}"),
            Err(error) => {
                let text = format!(
                    "data.io is io_uring, which is not available: {error}; set it to auto or threads"
                );
                return Err(ExitReason::Other(text));
            }
        },
    };

    if store.suits_direct_writes() {
        store.bypass_page_cache(on_fallback);
    }
    tracing::info!("the journal is flushed by threads, because {reason}");
    Ok(())
}

pub(crate) fn options(config: &ServeConfig) -> OpenOptions {
    let (seed, _) = uuid::Uuid::new_v4().as_u64_pair();
    let mut options = OpenOptions::new(&config.data, config.broker.shards, seed);
    options.segment_bytes = config.segment_bytes;
    options.checkpoints = config.checkpoints;
    // The store and the broker must remember the same completed branches.
    options.remember.branches_ms = config.broker.transactions.remember_ms;
    options.remember.branches_max = config.broker.transactions.max_remembered;
    options
}

pub(crate) fn safeguards(config: &ServeConfig) -> Safeguards {
    Safeguards {
        min_free_bytes: match config.effective.number("data.min_free_bytes") {
            0 => None,
            bytes => Some(bytes),
        },
        paged: true,
        verify_large_files: !config.effective.flag("data.allow_damaged_messages"),
        ..Safeguards::default()
    }
}

pub(crate) fn exit_reason(error: &OpenError, dir: &str) -> ExitReason {
    // Most journal errors name a file relative to the data directory.
    let text = error.to_string();
    let text = if text.contains(dir) {
        text
    } else {
        format!("in {dir}: {text}")
    };

    match error.exit_code() {
        65 => ExitReason::Data(text),
        66 => ExitReason::InUse(text),
        _ => ExitReason::Storage(text),
    }
}

fn log_compaction(before: Compaction, after: Compaction) {
    if after.segments > before.segments {
        tracing::info!(
            "compaction emptied {} journal segments of {} bytes by writing {} bytes",
            after.segments - before.segments,
            after.emptied_bytes - before.emptied_bytes,
            after.written_bytes - before.written_bytes
        );
    }
    if after.read_errors > before.read_errors {
        tracing::error!(
            "compaction left {} damaged or unreadable message bodies or index pages in place; check the disk, and run \
             `packhorse journal verify` to list the affected messages",
            after.read_errors - before.read_errors
        );
    }
}

/// Fails if the operator has chosen no data directory, and the default one is in memory.
fn check_default_dir_is_durable(config: &ServeConfig) -> Result<(), ExitReason> {
    if *config.effective.origin("data.dir") != Origin::Default {
        return Ok(());
    }

    let nearest = config
        .data
        .ancestors()
        .find_map(|dir| std::fs::File::open(dir).ok());
    if nearest.is_some_and(|dir| matches!(packhorse_os::medium(&dir), Medium::Memory)) {
        return Err(ExitReason::Config(format!(
            "the default data directory {} is in memory (tmpfs or ramfs), so a reboot would lose confirmed messages; \
             choose a directory with --data, or use --temporary",
            config.data.display()
        )));
    }
    Ok(())
}

/// Fails if a new store would be created in the backup of a whole cluster, which has one directory for
/// each node.
fn check_is_no_parent_of_backups(data: &Path) -> Result<(), ExitReason> {
    if data.join("STORE").exists() {
        return Ok(());
    }

    let entries = std::fs::read_dir(data).into_iter().flatten().flatten();
    let backup = entries
        .map(|entry| entry.path())
        .filter(|dir| matches!(packhorse_disk::backup_id(dir), Ok(Some(_))))
        .min();
    match backup {
        None => Ok(()),
        Some(backup) => Err(ExitReason::Config(format!(
            "the data directory {} has no store, but contains backups; name one of them, as in --data {}",
            data.display(),
            backup.display()
        ))),
    }
}

/// Warns if a flush to the journal's files in `subdirectory` may not make messages durable.
pub(crate) fn warn_about_medium(data: &Path, subdirectory: &str) {
    // The journal's directory may be a link to another file system.
    let Ok(journal) = std::fs::File::open(data.join(subdirectory)) else {
        return;
    };

    let dir = data.display();
    match packhorse_os::medium(&journal) {
        Medium::Memory => tracing::warn!(
            "the journal in {dir} is in memory (tmpfs or ramfs), so a reboot or an unmount loses all messages, \
             including confirmed ones; put the data directory on a disk"
        ),
        Medium::Network => tracing::warn!(
            "the journal in {dir} is on a network file system, so confirmed messages are safe only if its server \
             honors flushes and no other machine uses the directory; prefer a block device or PostgreSQL"
        ),
        Medium::Other => {}
    }
}

pub(crate) fn log_recovery(report: &OpenReport, last_exit: LastExit, dir: &str) {
    let OpenReport {
        messages,
        suspects,
        queues,
        bytes,
        recovery_ms,
        orphans,
        ..
    } = *report;

    if let Some((segment, offset)) = &report.torn {
        tracing::info!(
            "{segment} was truncated at byte {offset}: an incomplete write that was never confirmed"
        );
    }
    for (segment, offset) in &report.mended {
        tracing::error!(
            "repaired a wrong bit in {segment}, in the block at byte {offset}; nothing is lost, but the disk is \
             unreliable: check smartctl and the kernel log, and move the data directory to another disk"
        );
    }
    if orphans > 0 {
        tracing::warn!("{orphans} large messages without an entry were moved to {dir}/large/attic");
    }

    if suspects > 0 || last_exit.is_crash() {
        tracing::info!(
            "the previous run did not shut down gracefully, which counts as a crash: {suspects} messages may have \
             been in flight and are tracked as possible causes"
        );
    } else if last_exit == LastExit::Interrupted {
        tracing::info!(
            "the previous run did not shut down gracefully and recorded no crash during a delivery: messages that may have been in \
             flight are flagged as redelivered"
        );
    }

    tracing::info!(
        "the journal was read in {recovery_ms} ms: {queues} queues, {messages} messages, {bytes} bytes"
    );
}
