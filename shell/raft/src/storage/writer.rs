//! The thread that writes the files, so that a slow flush delays no heartbeat.

use super::files::{Files, is_disk_full};
use crate::{Host, lock};
use bytes::Bytes;
use packhorse_consensus::rollback::Watermark;
use std::io;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

const FULL_DISK_RETRY: Duration = Duration::from_millis(250);

pub(super) type OnDurable = Box<dyn FnOnce() + Send>;

/// Records for the files. Writes become durable in the order of their submission.
pub(super) struct Write {
    pub(super) records: Vec<u8>,
    /// Whether the records replace all earlier ones.
    pub(super) replaces: bool,
    /// Dropped without a call if the write fails.
    pub(super) on_durable: OnDurable,
}

/// The handle of the thread. Dropping it waits for the submitted writes.
pub(super) struct Writer {
    running: Option<(Sender<Write>, JoinHandle<()>)>,
    watermark: Arc<Mutex<Watermark>>,
}

impl Writer {
    pub(super) fn start(files: Files, host: Arc<Host>) -> io::Result<Writer> {
        let (sender, writes) = channel();
        let watermark = Arc::new(Mutex::new(files.watermark()));
        let published = Arc::clone(&watermark);
        let thread = thread::Builder::new()
            .name("catalog-disk".into())
            .spawn(move || {
                if let Err(error) = run(files, &writes, &published, &host) {
                    host.fail(error);
                }
            })?;
        Ok(Writer {
            running: Some((sender, thread)),
            watermark,
        })
    }

    pub(super) fn watermark(&self) -> Watermark {
        *lock(&self.watermark)
    }

    pub(super) fn submit(&self, write: Write) {
        if let Some((sender, _)) = &self.running {
            // A thread that has ended has reported why.
            let _ = sender.send(write);
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        if let Some((sender, thread)) = self.running.take() {
            drop(sender);
            let _ = thread.join();
        }
    }
}

/// Covers all waiting writes with one flush.
fn run(
    mut files: Files,
    writes: &Receiver<Write>,
    watermark: &Mutex<Watermark>,
    host: &Host,
) -> io::Result<()> {
    for first in writes {
        let mut records = Vec::new();
        let mut replaces = false;
        let mut callbacks = Vec::new();
        for write in std::iter::once(first).chain(writes.try_iter()) {
            if write.replaces {
                records.clear();
                replaces = true;
            }
            records.extend(write.records);
            callbacks.push(write.on_durable);
        }

        let records = Bytes::from(records);
        if replaces {
            retry_while_full(host, || files.replace(&records))?;
        } else if !records.is_empty() {
            retry_while_full(host, || files.append(&records))?;
        }

        *lock(watermark) = files.watermark();
        for on_durable in callbacks {
            on_durable();
        }
    }
    Ok(())
}

pub(super) fn retry_while_full<T>(
    host: &Host,
    mut write: impl FnMut() -> io::Result<T>,
) -> io::Result<T> {
    let mut has_warned = false;
    loop {
        match write() {
            Err(error) if is_disk_full(&error) && !host.has_ended() => {}
            result => return result,
        }

        if !has_warned {
            has_warned = true;
            tracing::warn!(
                "data disk is full: this node's catalog log is paused and will resume when space is freed"
            );
        }
        #[expect(clippy::disallowed_methods, reason = "nothing announces free space")]
        thread::sleep(FULL_DISK_RETRY);
    }
}
