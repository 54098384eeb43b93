//! Reloads on SIGHUP, over HTTP and when files change. Either every part takes its new state, or
//! none does.
//!
//! Reloads have their own thread, so that a file that blocks cannot delay a shutdown.

use crate::config::ServeConfig;
use crate::in_force;
use crate::load::Effective;
use packhorse_http::{Node, ReloadRequest};
use packhorse_replica::Reloaded;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, SystemTime};

const WATCHED: [&str; 9] = [
    "tls.cert",
    "tls.key",
    "tls.client_ca",
    "cluster.secret_file",
    "cluster.ca_file",
    "cluster.cert_file",
    "cluster.key_file",
    "replication.secret_file",
    "replication.previous_secret_file",
];

/// Puts a prepared state into effect.
pub(crate) type Commit = Box<dyn FnOnce()>;

/// A part of the broker that can change while it runs.
pub(crate) trait Reloadable: Send {
    /// Loads and checks the new state without changing anything.
    fn prepare(&self, settings: &Effective) -> Result<Commit, String>;

    /// Returns whether this part applies a new value of the setting.
    fn applies(&self, _setting: &str) -> bool {
        false
    }
}

/// What has asked for a reload.
enum Trigger {
    Signal,
    Http(ReloadRequest),
    /// Another member of the replica set, which waits for the result.
    Member(Sender<Reloaded>),
}

/// Collects requests, which wait until `start`. Sending fails only if the broker did not start.
pub(crate) struct Reloader {
    sender: Sender<Trigger>,
    triggers: Receiver<Trigger>,
}

impl Reloader {
    pub(crate) fn new() -> Reloader {
        let (sender, triggers) = channel();
        Reloader { sender, triggers }
    }

    /// Returns the function to call on SIGHUP.
    pub(crate) fn on_signal(&self) -> impl Fn() + Send + use<> {
        let sender = self.sender.clone();
        move || drop(sender.send(Trigger::Signal))
    }

    /// Returns the function that reloads for another member of the replica set.
    pub(crate) fn for_members(&self) -> impl Fn() -> Reloaded + Send + Sync + use<> {
        let triggers = self.sender.clone();
        move || {
            let (sender, result) = channel();
            let _ = triggers.send(Trigger::Member(sender));
            result
                .recv()
                .unwrap_or_else(|_| Err("it is stopping".into()))
        }
    }

    pub(crate) fn start(
        self,
        settings: Effective,
        parts: Vec<Box<dyn Reloadable>>,
        node: Arc<Node>,
    ) -> io::Result<()> {
        let Reloader { sender, triggers } = self;
        node.set_reloader(move |request| drop(sender.send(Trigger::Http(request))));

        std::thread::Builder::new()
            .name("reload".into())
            .spawn(move || run(&triggers, settings, &parts, &node))?;
        Ok(())
    }
}

/// The reload thread. It reloads on each trigger, and when a watched file has changed.
fn run(
    triggers: &Receiver<Trigger>,
    mut settings: Effective,
    parts: &[Box<dyn Reloadable>],
    node: &Node,
) {
    let interval = match settings.number("broker.watch_files_ms") {
        0 => Duration::MAX,
        ms => Duration::from_millis(ms),
    };
    let mut seen = file_versions(&settings);

    loop {
        let trigger = match triggers.recv_timeout(interval) {
            Ok(trigger) => Some(trigger),
            Err(RecvTimeoutError::Disconnected) => return,
            Err(_) if file_versions(&settings) == seen => continue,
            Err(_) => None,
        };
        seen = file_versions(&settings);

        let reload = || in_force::reload(|| reload(&mut settings, parts));
        let result = catch_unwind(AssertUnwindSafe(reload))
            .unwrap_or_else(|_| Err("an internal error ended it; see the log".into()))
            .map_err(|error| {
                format!("reload failed, so the previous configuration stays in use: {error}")
            });

        node.set_config(settings.to_json());
        in_force::set_values(settings.to_values());
        match trigger {
            None => log("a file has changed", &result),
            Some(Trigger::Signal) => log("SIGHUP", &result),
            Some(Trigger::Http(request)) => {
                log("HTTP request", &result);
                request.finish(result);
            }
            Some(Trigger::Member(sender)) => {
                log("request of another member", &result);
                // It may have stopped waiting.
                let _ = sender.send(result);
            }
        }
    }
}

/// Returns the modification time and length of the files that a reload applies. Symbolic links are
/// followed.
fn file_versions(settings: &Effective) -> Vec<Option<(SystemTime, u64)>> {
    let named = WATCHED
        .iter()
        .map(|name| std::path::Path::new(settings.text(name)));
    let files = named
        .chain(settings.source.as_deref())
        .map(|path| path.metadata().ok());
    files
        .map(|file| file.and_then(|file| Some((file.modified().ok()?, file.len()))))
        .collect()
}

/// Reads the configuration again, and applies it to all `parts` or to none. Returns the settings
/// that have changed but need a restart. Those keep their values in `current`.
fn reload(current: &mut Effective, parts: &[Box<dyn Reloadable>]) -> Result<Vec<String>, String> {
    let mut new = current
        .reread()
        .and_then(ServeConfig::new)
        .map_err(|mistake| mistake.to_string())?
        .effective;
    let restart_required = new.revert(current, |name| !parts.iter().any(|part| part.applies(name)));
    crate::replica::check_settings(&new).map_err(|mistake| mistake.to_string())?;

    let commits = parts
        .iter()
        .map(|part| part.prepare(&new))
        .collect::<Result<Vec<_>, _>>()?;
    for commit in commits {
        commit();
    }

    for warning in new
        .warnings()
        .iter()
        .filter(|warning| !current.warnings().contains(warning))
    {
        tracing::warn!("{warning}");
    }
    *current = new;
    Ok(restart_required)
}

fn log(cause: &str, result: &Result<Vec<String>, String>) {
    match result.as_deref() {
        Ok([]) => tracing::info!("{cause}: configuration reloaded"),
        Ok(names) => {
            tracing::warn!(
                "{cause}: configuration reloaded; restart the broker to apply {}",
                names.join(", ")
            )
        }
        Err(error) => tracing::error!("{cause}: {error}"),
    }
}
