//! Announces that the broker is ready: on standard output, in a file, and to the service manager.

use crate::exit::ExitReason;
use rustix::process::Pid;
use sd_notify::NotifyState;
use serde_json::json;
use std::fmt;
use std::fs::{File, TryLockError};
use std::io::{self, ErrorKind, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// The contents of the ready line and the ready file.
#[derive(Clone, Debug)]
pub(crate) struct Ready {
    pub(crate) amqp: Vec<SocketAddr>,
    /// The optional listeners, by scheme.
    pub(crate) layered: Vec<(&'static str, Vec<SocketAddr>)>,
    pub(crate) http: SocketAddr,
    pub(crate) https: Option<SocketAddr>,
    pub(crate) data: PathBuf,
    pub(crate) messages: u64,
    pub(crate) recovery_ms: u64,
}

impl fmt::Display for Ready {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let join = |addresses: &[SocketAddr]| {
            addresses
                .iter()
                .map(SocketAddr::to_string)
                .collect::<Vec<_>>()
                .join(",")
        };
        let amqp = join(&self.amqp);
        let Ready {
            http,
            messages,
            recovery_ms,
            ..
        } = self;

        write!(
            f,
            "ready amqp={amqp} http={http} data={} messages={messages} recovery_ms={recovery_ms}",
            self.data.display()
        )?;

        for (scheme, addresses) in &self.layered {
            write!(f, " {scheme}={}", join(addresses))?;
        }
        if let Some(https) = self.https {
            write!(f, " https={https}")?;
        }
        Ok(())
    }
}

impl Ready {
    /// Announces readiness in the log, on standard output and to the service manager.
    pub(crate) fn announce(&self) {
        let line = self.to_string();
        let line = crate::logging::one_line(&line);
        tracing::info!("{line}");

        let mut out = io::stdout().lock();
        if let Err(error) = writeln!(out, "{line}").and_then(|()| out.flush())
            && error.kind() != ErrorKind::BrokenPipe
        {
            tracing::warn!("cannot write the ready line to standard output: {error}");
        }

        notify(&[NotifyState::Ready, NotifyState::Status(&line)]);
    }

    /// Returns the JSON of the ready file.
    pub(crate) fn document(&self) -> serde_json::Value {
        let mut document = json!({
            "amqp": self.amqp.iter().map(SocketAddr::to_string).collect::<Vec<_>>(),
            "http": self.http.to_string(),
            "data": self.data.display().to_string(),
            "messages": self.messages,
            "recovery_ms": self.recovery_ms,
            "pid": std::process::id(),
            "version": packhorse_model::broker_version!(),
        });

        for (scheme, addresses) in &self.layered {
            document[scheme] = json!(addresses);
        }
        if let Some(https) = self.https {
            document["https"] = json!(https);
        }
        document
    }

    /// Writes the document beside `path` and renames it, so that readers see all of it or nothing.
    /// The result holds a lock on the file, which shows that its broker is alive.
    fn write_file(&self, path: &Path) -> io::Result<File> {
        let temporary = path.with_file_name(format!(".{}.tmp", uuid::Uuid::new_v4()));
        let write = |mut file: File| {
            let mut document = self.document();
            document["locked"] = json!(file.try_lock().is_ok());
            file.write_all(format!("{document}\n").as_bytes())?;
            std::fs::rename(&temporary, path).map(|()| file)
        };

        let result = File::create(&temporary).and_then(write);
        if result.is_err() {
            let _ = std::fs::remove_file(&temporary);
        }
        result
    }
}

/// The ready file, which is removed on drop.
pub(crate) struct ReadyFile<'a> {
    path: &'a Path,
    ready: &'a Ready,
    written: Option<File>,
}

impl<'a> ReadyFile<'a> {
    /// Writes the file. A full disk is not an error, because the broker must run for consumers to
    /// free space.
    pub(crate) fn create(path: &'a Path, ready: &'a Ready) -> Result<ReadyFile<'a>, ExitReason> {
        let result = ready.write_file(path);
        if let Err(error) = &result {
            let problem = format!(
                "cannot write the ready file {} (--ready-file): {error}",
                path.display()
            );
            if !matches!(
                error.kind(),
                ErrorKind::StorageFull | ErrorKind::QuotaExceeded
            ) {
                return Err(ExitReason::Config(problem));
            }
            tracing::warn!("{problem}; it will be written when space is freed");
        }

        Ok(ReadyFile {
            path,
            ready,
            written: result.ok(),
        })
    }

    /// Retries the write if necessary, and returns whether the file has been written.
    pub(crate) fn ensure_written(&mut self) -> bool {
        if self.written.is_none() {
            self.written = self.ready.write_file(self.path).ok();
        }
        self.written.is_some()
    }
}

impl Drop for ReadyFile<'_> {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(self.path);
    }
}

/// Removes the ready file of a broker that has ended. A running broker keeps its file, because this
/// start may be a mistake.
///
/// The file's lock shows whether its broker runs. The recorded process id is only a fallback,
/// because ids are reused, in a container at every start.
pub(crate) fn remove_if_dead(path: &Path) {
    let Ok(file) = File::open(path) else { return };
    let Ok(document) = serde_json::from_reader::<_, serde_json::Value>(&file) else {
        return;
    };

    let is_dead = match file.try_lock_shared() {
        Ok(()) if document["locked"] == true => true,
        Err(TryLockError::WouldBlock) => false,
        _ => recorded_pid(&document).is_some_and(has_ended),
    };
    if is_dead {
        let _ = std::fs::remove_file(path);
    }
}

fn recorded_pid(document: &serde_json::Value) -> Option<Pid> {
    let pid = i32::try_from(document["pid"].as_i64()?).ok()?;
    if pid > 0 { Pid::from_raw(pid) } else { None }
}

/// Returns whether an earlier process with this id has ended: the id is free, or is now our own.
fn has_ended(pid: Pid) -> bool {
    pid == rustix::process::getpid()
        || rustix::process::test_kill_process(pid) == Err(rustix::io::Errno::SRCH)
}

/// Notifies the service manager at `NOTIFY_SOCKET`, if there is one.
pub(crate) fn notify(states: &[NotifyState<'_>]) {
    let result = match std::env::var("NOTIFY_SOCKET") {
        // The protocol allows abstract socket names, but the `sd-notify` crate supports only paths.
        Ok(address) if address.starts_with('@') => {
            let message: String = states.iter().map(|state| format!("{state}\n")).collect();
            packhorse_os::send_to_abstract_socket(&address[1..], message.as_bytes())
        }
        _ => sd_notify::notify(states),
    };
    if let Err(error) = result {
        tracing::warn!("cannot notify the service manager at NOTIFY_SOCKET: {error}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ready() -> Ready {
        Ready {
            amqp: vec![
                "127.0.0.1:1234".parse().unwrap(),
                "[::1]:1235".parse().unwrap(),
            ],
            http: "127.0.0.1:8672".parse().unwrap(),
            data: "./packhorse-data".into(),
            layered: Vec::new(),
            https: None,
            messages: 3,
            recovery_ms: 7,
        }
    }

    #[test]
    fn the_line_is_the_one_of_the_specification() {
        let line = "ready amqp=127.0.0.1:1234,[::1]:1235 http=127.0.0.1:8672 data=./packhorse-data messages=3 recovery_ms=7";
        assert_eq!(ready().to_string(), line);
    }

    #[test]
    fn the_file_appears_whole() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ready.json");
        ready().write_file(&path).unwrap();
        let document: serde_json::Value =
            serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
        assert_eq!(document["amqp"], json!(["127.0.0.1:1234", "[::1]:1235"]));
        assert_eq!(document["pid"], std::process::id());
        assert_eq!(
            std::fs::read_dir(dir.path()).unwrap().count(),
            1,
            "nothing is left beside it"
        );
        assert!(
            ready()
                .write_file(&dir.path().join("none/ready.json"))
                .is_err()
        );
    }

    #[test]
    fn a_ready_file_goes_with_its_broker() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ready.json");
        let lock = ready().write_file(&path).unwrap();
        remove_if_dead(&path);
        assert!(path.exists(), "its broker holds the lock");
        drop(lock);
        let own = std::process::id();
        let other = std::os::unix::process::parent_id();
        for (document, is_kept) in [
            (json!({ "pid": other }), true),
            (json!({ "pid": other, "locked": true }), false),
            (json!({ "pid": own }), false),
        ] {
            std::fs::remove_file(&path).ok();
            std::fs::write(&path, document.to_string()).unwrap();
            remove_if_dead(&path);
            assert_eq!(path.exists(), is_kept, "{document}");
        }
        let mut child = std::process::Command::new("true").spawn().unwrap();
        child.wait().unwrap();
        std::fs::write(&path, json!({ "pid": child.id() }).to_string()).unwrap();
        remove_if_dead(&path);
        assert!(!path.exists());
        std::fs::write(&path, "no JSON").unwrap();
        remove_if_dead(&path);
        assert!(path.exists(), "nobody knows whose it is");
    }
}
