//! Runs a broker under supervision.
//!
//! Everything that can block on a store or a disk runs on the lifecycle thread. The calling thread
//! only waits for signals and deadlines, so shutdown is bounded whatever the store does. Exiting
//! early is safe, because everything that was confirmed is already durable.

use crate::backend::Backend;
use crate::config::ServeConfig;
use crate::exit::ExitReason;
use crate::journal::JournalBackend;
use crate::lifecycle::Running;
use crate::reload::Reloader;
use crate::shards::{Event, PROGRESS_INTERVAL};
use crate::temporary::TemporaryDirectory;
use crate::{descriptors, in_force, logging, panics, postgres, ready, replica, signals};
use packhorse_http::{Node, Phase};
use sd_notify::NotifyState;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

/// Time that the lifecycle thread gets to remove the ready file and drop the backend, once the exit
/// is decided.
const CLEANUP_TIMEOUT: Duration = Duration::from_millis(500);
/// Time that a follower of a replica set gets to have its clients closed.
const FOLLOWER_STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// What the supervisor waits for.
enum Notice {
    /// A shutdown signal, by name.
    Signal(&'static str),
    Started,
    /// A graceful shutdown is still storing non-persistent messages.
    ShutdownProgress,
    Finished(ExitReason),
}

/// Runs a broker on the configured store, until a signal or a failure ends it. Logs to standard
/// error and prints the ready line on standard output. With PostgreSQL or in a replica set, it runs
/// the current program again to step down or to adopt a node.
///
/// This takes over the process: it installs signal handlers and a panic hook that aborts (exit code
/// 134) unless only a request has failed. The caller should exit afterwards, because a forced stop
/// leaves threads behind.
pub fn serve(mut config: ServeConfig) -> ExitReason {
    if let Some(values) = in_force::take_inherited_values() {
        config.effective.restore(values);
        config = match ServeConfig::new(config.effective) {
            Ok(config) => config,
            Err(mistake) => return mistake.into(),
        };
    }

    match postgres::database(&config.effective) {
        Ok(Some(database)) => postgres::serve(config, database),
        Ok(None) if replica::is_configured(&config.effective) => replica::serve(config),
        Ok(None) => serve_from(config, JournalBackend::default()),
        Err(mistake) => mistake.into(),
    }
}

/// Like [`serve`], with another store.
pub fn serve_from(config: ServeConfig, backend: impl Backend) -> ExitReason {
    report(run_process(config, backend))
}

pub(crate) fn run_process(config: ServeConfig, backend: impl Backend) -> ExitReason {
    logging::start(config.log_format, config.log_level);
    panics::install_hook();
    descriptors::raise_limit();
    for warning in config.effective.warnings() {
        tracing::warn!("{warning}");
    }
    if crate::IS_UNOPTIMIZED {
        tracing::warn!(
            "this broker is unoptimized and much slower; for production or measurements, build it with --release"
        );
    }

    run(config, backend).unwrap_or_else(|error| ExitReason::system("start the broker", &error))
}

/// Writes the last line of the log.
pub(crate) fn report(reason: ExitReason) -> ExitReason {
    logging::silence_other_threads();
    match &reason {
        ExitReason::Stopped => tracing::info!("{reason}"),
        _ => tracing::error!(exit_code = reason.code(), "{reason}"),
    }
    logging::flush();
    reason
}

/// Starts the signal and lifecycle threads, and supervises them. A failed `send` only means that
/// the other thread has already finished.
fn run(config: ServeConfig, mut backend: impl Backend) -> io::Result<ExitReason> {
    let (supervisor, notices) = channel();
    let (lifecycle, events) = channel();
    let (cleaned_up, cleanup) = channel();

    let on_signal = supervisor.clone();
    let reloader = Reloader::new();
    signals::watch(reloader.on_signal(), move |name| {
        on_signal.send(Notice::Signal(name)).is_ok()
    })?;

    // From here on a signal ends this function instead of the process, and so drops the directory.
    let mut temporary = None;
    if config.effective.is_temporary {
        match TemporaryDirectory::create(&config.data) {
            Ok(directory) => temporary = Some(directory),
            Err(reason) => return Ok(reason),
        }
    }

    let timeout = config.shutdown_timeout();
    let sender = lifecycle.clone();
    let is_member = replica::is_configured(&config.effective);
    in_force::set_values(config.effective.to_values());

    let mut node = Node::new(
        config.broker.broker_name.clone(),
        config.effective.to_json(),
    );
    node.started = in_force::started();
    let node = Arc::new(node);
    let supervised = Arc::clone(&node);

    std::thread::Builder::new()
        .name("lifecycle".into())
        .spawn(move || {
            in_force::keep_files_of_thread();
            let result = Running::start(&config, &mut backend, node, sender, events, reloader)
                .and_then(|running| {
                    let _ = supervisor.send(Notice::Started);
                    running.run(&config, &mut backend, || {
                        let _ = supervisor.send(Notice::ShutdownProgress);
                    })
                });
            let _ = supervisor.send(Notice::Finished(
                result.err().unwrap_or(ExitReason::Stopped),
            ));
            drop(backend);
            let _ = cleaned_up.send(());
        })?;

    let reason = supervise(&supervised, is_member, &notices, &lifecycle, timeout);
    let _ = lifecycle.send(Event::Exit(reason.clone()));
    let _ = cleanup.recv_timeout(CLEANUP_TIMEOUT);
    drop(temporary);
    Ok(reason)
}

/// Waits through start-up, service and shutdown, and returns as soon as the process should exit.
fn supervise(
    node: &Node,
    is_member: bool,
    notices: &Receiver<Notice>,
    lifecycle: &Sender<Event>,
    shutdown_timeout: Duration,
) -> ExitReason {
    // Start-up: a signal stops the process at once.
    let mut started = Instant::now();
    loop {
        match notices.recv_timeout(PROGRESS_INTERVAL) {
            Ok(Notice::Started) => break,
            Ok(Notice::Finished(reason)) => return reason,
            // A follower sees the signal by itself.
            Ok(Notice::Signal(name)) if is_member && node.phase() != Phase::Recovering => {
                tracing::info!("{name}: closing the clients of this member");
                let _ = notices.recv_timeout(FOLLOWER_STOP_TIMEOUT);
                return ExitReason::Stopped;
            }
            Ok(Notice::Signal(name)) => {
                tracing::info!("{name} during start-up: stopping immediately");
                return ExitReason::Stopped;
            }
            Ok(Notice::ShutdownProgress) => unreachable!("a shutdown follows the start"),
            Err(_) if node.phase() == Phase::Standby => started = Instant::now(),
            Err(_) => {
                tracing::info!(
                    "still opening the store after {} s",
                    started.elapsed().as_secs()
                );
                ready::notify(&[NotifyState::ExtendTimeoutUsec(60_000_000)]);
            }
        }
    }

    // Service: wait for a signal or a failure.
    match notices.recv() {
        Ok(Notice::Finished(reason)) => return reason,
        Ok(Notice::Signal(name)) => {
            tracing::info!("{name}: stopping gracefully; a second signal stops immediately")
        }
        Ok(Notice::Started | Notice::ShutdownProgress) | Err(_) => {
            unreachable!("the lifecycle thread starts once and reports its end")
        }
    }

    // Graceful shutdown: it ends early on a second signal or the timeout.
    let _ = lifecycle.send(Event::Shutdown);
    let why = match await_shutdown(notices, shutdown_timeout) {
        Ok(Notice::Finished(ExitReason::InUse(why))) => why,
        Ok(Notice::Finished(reason)) => return reason,
        Ok(Notice::Signal(name)) => format!("{name} again"),
        _ => format!(
            "shutdown took longer than broker.shutdown_timeout_ms = {}",
            shutdown_timeout.as_millis()
        ),
    };

    tracing::warn!(
        "{why}: stopping immediately; confirmed persistent messages are kept, \
         and non-persistent ones that were not yet stored or handed over are lost"
    );
    ExitReason::Stopped
}

/// Returns the notice that ends a graceful shutdown. The timeout begins again for as long as
/// non-persistent messages are being stored.
fn await_shutdown(
    notices: &Receiver<Notice>,
    timeout: Duration,
) -> Result<Notice, RecvTimeoutError> {
    let mut logged = Instant::now();
    loop {
        match notices.recv_timeout(timeout) {
            Ok(Notice::ShutdownProgress) => {}
            other => return other,
        }

        if logged.elapsed() >= PROGRESS_INTERVAL {
            logged = Instant::now();
            tracing::info!("still storing non-persistent messages");
            ready::notify(&[NotifyState::ExtendTimeoutUsec(60_000_000)]);
        }
    }
}
