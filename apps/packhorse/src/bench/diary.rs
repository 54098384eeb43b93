//! The history of one side as `docs/formats/history.md` has it, if somebody wants it.
//!
//! An act is in the file before its bytes go out: the loops call [`Diary::flush`] before they write.

use super::clock;
use crate::End;
use packhorse_client_core::{Limits, MessageView};
use packhorse_history::{Event, Header, JsonlWriter, MessageId};
use std::fs::File;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

/// Writes the history. Without a folder it writes nothing.
pub(super) struct Diary(Option<JsonlWriter<File>>);

impl Diary {
    /// Begins `NAME.jsonl` in the folder.
    pub(super) fn new(folder: Option<&Path>, name: &str, run: u64) -> Result<Diary, End> {
        let Some(folder) = folder else {
            return Ok(Diary(None));
        };
        std::fs::create_dir_all(folder).map_err(|e| failed(folder, &e))?;
        let path = folder.join(format!("{name}.jsonl"));
        let file = File::create(&path).map_err(|e| failed(&path, &e))?;
        // One boot, one monotonic clock. Where it cannot be read all files are of the same machine anyway.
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
        let writer = JsonlWriter::new(file, &header).map_err(|e| failed(&path, &e))?;
        Ok(Diary(Some(writer)))
    }

    pub(super) fn put(&mut self, at_ns: u64, event: &Event<'_>) -> Result<(), End> {
        self.0.as_mut().map_or(Ok(()), |writer| {
            writer.put(at_ns, event).map_err(|e| lost(&e))
        })
    }

    /// A message came, whole and unchanged as far as its body says; `bytes`: all of it.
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
            .map_err(|e| End::Refused(format!("message {message}: {e}")))?;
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
        writer.put(at_ns, &event).map_err(|e| lost(&e))
    }

    /// Whether anybody will read this.
    pub(super) fn kept(&self) -> bool {
        self.0.is_some()
    }

    /// Everything so far goes to the file.
    pub(super) fn flush(&mut self) -> Result<(), End> {
        self.0
            .as_mut()
            .map_or(Ok(()), JsonlWriter::flush)
            .map_err(|e| lost(&e))
    }

    /// The last event.
    pub(super) fn end(&mut self) -> Result<(), End> {
        self.put(clock::now_ns(), &Event::End)?;
        self.flush()
    }
}

fn failed(path: &Path, error: &std::io::Error) -> End {
    End::Refused(format!(
        "cannot write the history {}: {error}",
        path.display()
    ))
}

fn lost(error: &std::io::Error) -> End {
    End::Refused(format!("cannot write the history: {error}"))
}
