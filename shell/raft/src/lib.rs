//! The catalog log of journal nodes. This crate is internal and offers no stable interface.
//!
//! openraft elects the leader and orders the entries. This crate gives it files, a transport over
//! the broker's own peer connections, and the catalog as its state machine, and chooses the voters.
//! `docs/formats/raft.md` describes the files, the messages and the rules.
//!
//! Start reading at [`RaftLog`]. Its thread runs `service.rs`, which opens, founds or follows a log,
//! and then `replica.rs`, which takes part in it.

mod fuzzing;
mod leader;
mod machine;
mod message;
mod replica;
mod rpc;
mod service;
mod storage;
#[cfg(test)]
mod tests;
mod transport;
mod voters;

pub use fuzzing::fuzz;

use packhorse_catalog::log::{LogEvent, LogRequest};
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

type Raft = openraft::Raft<packhorse_consensus::types::Types, machine::StateMachine>;

/// One node's end of the log. It has no thread or file until its first request.
pub struct RaftLog {
    dir: Option<PathBuf>,
    host: Arc<Host>,
    worker: Mutex<Option<Worker>>,
}

struct Worker {
    requests: UnboundedSender<LogRequest>,
    thread: JoinHandle<()>,
}

impl RaftLog {
    /// The most file descriptors that a log holds.
    pub const DESCRIPTORS: u64 = 3;

    /// Creates a log in `dir`, or in memory. The callbacks run on the log's threads, and must not
    /// block. After `on_failure` the log does nothing more; the error has the kind `InvalidData` if
    /// the files have another format. `time_scale` multiplies the timeouts of elections and calls.
    pub fn new(
        dir: Option<PathBuf>,
        time_scale: u32,
        on_event: impl Fn(LogEvent) + Send + Sync + 'static,
        on_failure: impl Fn(io::Error) + Send + Sync + 'static,
    ) -> RaftLog {
        let host = Host {
            on_event: Box::new(on_event),
            on_failure: Box::new(on_failure),
            time_scale,
            has_ended: AtomicBool::new(false),
        };
        RaftLog {
            dir,
            host: Arc::new(host),
            worker: Mutex::default(),
        }
    }

    /// Passes a request to the log's thread, without waiting.
    pub fn request(&self, request: LogRequest) {
        let mut worker = lock(&self.worker);
        if worker.is_none() && !self.host.has_ended() {
            match self.spawn() {
                Ok(spawned) => *worker = Some(spawned),
                Err(error) => self.host.fail(error),
            }
        }

        if let Some(worker) = &*worker {
            // A thread that has ended has reported why.
            let _ = worker.requests.send(request);
        }
    }

    /// Ends the log, and waits until its files are closed. Later requests are ignored.
    pub fn stop(&self) {
        self.host.has_ended.store(true, Ordering::Relaxed);
        let worker = lock(&self.worker).take();
        if let Some(Worker { requests, thread }) = worker {
            drop(requests);
            let _ = thread.join();
        }
    }

    fn spawn(&self) -> io::Result<Worker> {
        let (requests, receiver) = unbounded_channel();
        let dir = self.dir.clone();
        let host = Arc::clone(&self.host);
        let thread = thread::Builder::new()
            .name("catalog-log".into())
            .spawn(move || {
                if let Err(error) = service::run(dir.as_deref(), &host, receiver) {
                    host.fail(error);
                }
            })?;
        Ok(Worker { requests, thread })
    }
}

impl Drop for RaftLog {
    fn drop(&mut self) {
        self.stop();
    }
}

/// The process around the log.
struct Host {
    on_event: Box<dyn Fn(LogEvent) + Send + Sync>,
    on_failure: Box<dyn Fn(io::Error) + Send + Sync>,
    time_scale: u32,
    /// Whether the log has been stopped or has failed.
    has_ended: AtomicBool,
}

impl Host {
    fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Relaxed)
    }

    fn emit(&self, event: LogEvent) {
        if !self.has_ended() {
            (self.on_event)(event);
        }
    }

    /// Reports only the first failure, because later ones follow from it.
    fn fail(&self, error: io::Error) {
        if !self.has_ended.swap(true, Ordering::Relaxed) {
            (self.on_failure)(error);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("a panic ends the process")
}
