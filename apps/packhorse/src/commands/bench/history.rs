//! Records the history of the producers or consumers for `--history`, in the format of
//! `docs/formats/history.md`.
//!
//! An action must be in the file before the broker sees it, so the loops call
//! [`HistoryWriter::flush`] before they write to a socket.

use super::clock;
use crate::End;
use packhorse_client_core::{Limits, MessageView};
use packhorse_history::{Event, Header, JsonlWriter, MessageId};
use std::fs::File;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

/// Writes the history. Without a folder it writes nothing.
pub(super) struct HistoryWriter(Option<JsonlWriter<File>>);

impl HistoryWriter {
    /// Begins `NAME.jsonl` in the folder.
    pub(super) fn new(folder: Option<&Path>, name: &str, run: u64) -> Result<HistoryWriter, End> {
        let Some(folder) = folder else {
            return Ok(HistoryWriter(None));
        };

        std::fs::create_dir_all(folder).map_err(|error| create_failed(folder, &error))?;
        let path = folder.join(format!("{name}.jsonl"));
        let file = File::create(&path).map_err(|error| create_failed(&path, &error))?;

        // The boot id identifies the monotonic clock. Without one, all files are assumed to share a
        // clock.
        let clock = packhorse_os::boot_id().unwrap_or_default();
        let wall = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        let header = Header {
            run,
            process: name.into(),
            pid: std::process::id(),
            incarnation: 0,
            clock: clock.trim().into(),
            mono_ns: clock::now_ns(),
            wall_ns: wall.as_nanos() as u64,
        };

        let writer =
            JsonlWriter::new(file, &header).map_err(|error| create_failed(&path, &error))?;
        Ok(HistoryWriter(Some(writer)))
    }

    pub(super) fn put(&mut self, at_ns: u64, event: &Event<'_>) -> Result<(), End> {
        match &mut self.0 {
            Some(writer) => writer
                .put(at_ns, event)
                .map_err(|error| write_failed(&error)),
            None => Ok(()),
        }
    }

    /// Records a delivery. `bytes` is the whole encoded message.
    pub(super) fn received(
        &mut self,
        at_ns: u64,
        message: MessageId,
        consumer: u32,
        queue: &str,
        bytes: &[u8],
    ) -> Result<(), End> {
        let Some(writer) = &mut self.0 else {
            return Ok(());
        };

        let limits = Limits {
            message_head_bytes: u32::MAX,
            ..Limits::default()
        };
        let view = MessageView::parse(bytes, &limits)
            .map_err(|error| End::Refused(format!("message {message}: {error}")))?;
        let delivery_count = view.header().delivery_count.unwrap_or(0);
        let redelivered = delivery_count > 0;

        let event = Event::Recv {
            message,
            consumer,
            queue,
            delivery_count,
            redelivered,
            crc_ok: true,
            tx: None,
        };
        writer
            .put(at_ns, &event)
            .map_err(|error| write_failed(&error))
    }

    /// Returns whether a history is being recorded.
    pub(super) fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    /// Writes the buffered events to the file.
    pub(super) fn flush(&mut self) -> Result<(), End> {
        self.0
            .as_mut()
            .map_or(Ok(()), JsonlWriter::flush)
            .map_err(|error| write_failed(&error))
    }

    /// Records the end of the history, and flushes it.
    pub(super) fn end(&mut self) -> Result<(), End> {
        self.put(clock::now_ns(), &Event::End)?;
        self.flush()
    }
}

fn create_failed(path: &Path, error: &std::io::Error) -> End {
    End::Refused(format!(
        "cannot write the history {}: {error}",
        path.display()
    ))
}

fn write_failed(error: &std::io::Error) -> End {
    End::Refused(format!("cannot write the history: {error}"))
}
