//! The log on standard error, as text or JSON. A separate thread writes it, so that a stalled
//! reader never delays a shard. Lines that do not fit into its queue are dropped and counted.

use crate::config::LogFormat;
use packhorse_api::escape::{escape_document, is_unsafe};
use std::borrow::Cow;
use std::io::{self, IsTerminal, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};
use std::thread::{self, ThreadId};
use std::time::{Duration, SystemTime};
use tracing_subscriber::field::MakeExt;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::fmt::format::debug_fn;
use tracing_subscriber::layer::SubscriberExt;

/// Lines that may wait to be written.
const MAX_QUEUED_LINES: usize = 4096;
/// Longer text is truncated, so that a peer cannot fill memory with queued lines.
const MAX_TEXT_BYTES: usize = 16 << 10;

enum Item {
    Line(ThreadId, Vec<u8>),
    /// Later lines of all other threads are discarded.
    Only(ThreadId),
    Flush(SyncSender<()>),
}

#[derive(Clone)]
struct Pipe {
    items: SyncSender<Item>,
    dropped: Arc<AtomicU64>,
}

static PIPE: OnceLock<Pipe> = OnceLock::new();

/// Starts logging for the process. A second call changes nothing.
pub(crate) fn start(format: LogFormat, level: tracing::Level) {
    let (sender, receiver) = sync_channel(MAX_QUEUED_LINES);
    let dropped = Arc::new(AtomicU64::new(0));
    let pipe = Pipe {
        items: sender,
        dropped: Arc::clone(&dropped),
    };
    if PIPE.set(pipe.clone()).is_err() {
        return;
    }

    let spawned = thread::Builder::new()
        .name("log".into())
        .spawn(move || write(&receiver, &dropped, format, io::stderr()));
    if spawned.is_err() {
        // Without the thread, every line is dropped. A broker that cannot start threads exits soon.
        let _ = writeln!(
            io::stderr(),
            "packhorse: cannot start the thread that writes the log"
        );
    }

    // Fails if the embedding program has its own subscriber, which then receives the events.
    let _ = tracing::dispatcher::set_global_default(subscriber(
        pipe,
        format,
        level,
        io::stderr().is_terminal(),
    ));
}

fn subscriber(
    pipe: Pipe,
    format: LogFormat,
    level: tracing::Level,
    color: bool,
) -> tracing::Dispatch {
    let filter = Targets::new()
        .with_default(level)
        // It logs each failed call to a node that is down. The broker reports what matters.
        .with_target("openraft", LevelFilter::OFF)
        .with_target("audit", tracing::Level::INFO);
    let builder = tracing_subscriber::fmt()
        .with_writer(pipe)
        .with_max_level(level.max(tracing::Level::INFO))
        .with_target(false);
    let escaped_fields = debug_fn(|writer, field, value| {
        if field.name() != "message" {
            write!(writer, "{field}=")?;
        }
        writer.write_str(&one_line(&format!("{value:?}")))
    });

    match format {
        LogFormat::Human => builder
            .with_ansi(color)
            .fmt_fields(escaped_fields.delimited(" "))
            .finish()
            .with(filter)
            .into(),
        LogFormat::Json => builder
            .json()
            .flatten_event(true)
            .finish()
            .with(filter)
            .into(),
    }
}

/// Makes untrusted text safe to print within one line, by escaping and truncating it.
pub(crate) fn one_line(text: &str) -> Cow<'_, str> {
    if text.len() <= MAX_TEXT_BYTES && !text.contains(is_unsafe) {
        return Cow::Borrowed(text);
    }

    let mut line = String::new();
    for c in text.chars() {
        if line.len() >= MAX_TEXT_BYTES {
            line.push('…');
            break;
        }
        if is_unsafe(c) {
            line.extend(c.escape_default())
        } else {
            line.push(c)
        }
    }
    Cow::Owned(line)
}

/// Lets this thread write the last line. The others run until the process exits, and would log
/// after it.
pub(crate) fn silence_other_threads() {
    if let Some(pipe) = PIPE.get() {
        let _ = pipe.items.try_send(Item::Only(thread::current().id()));
    }
}

/// Waits up to a second until the queued lines are written.
pub(crate) fn flush() {
    let Some(pipe) = PIPE.get() else { return };
    let (done, wait) = sync_channel(1);
    if pipe.items.try_send(Item::Flush(done)).is_ok() {
        let _ = wait.recv_timeout(Duration::from_secs(1));
    }
}

fn dropped_notice(lines: u64, format: LogFormat) -> String {
    let message = format!(
        "{lines} lines of the log were dropped: standard error was full or not read fast enough"
    );
    match format {
        LogFormat::Human => message + "\n",
        LogFormat::Json => {
            let timestamp =
                humantime::format_rfc3339_micros(SystemTime::now().max(SystemTime::UNIX_EPOCH))
                    .to_string();
            format!(
                "{}\n",
                serde_json::json!({ "timestamp": timestamp, "level": "WARN", "message": message })
            )
        }
    }
}

/// Writes as much of `pending` as possible and returns whether nothing is left.
fn drain(pending: &mut Vec<u8>, to: &mut impl Write) -> bool {
    while !pending.is_empty() {
        match to.write(pending) {
            Ok(bytes @ 1..) => drop(pending.drain(..bytes)),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            _ => return false,
        }
    }
    true
}

/// The loop of the log thread. It drops lines while `to` takes no output, and reports their number
/// once it does again.
fn write(items: &Receiver<Item>, dropped: &AtomicU64, format: LogFormat, mut to: impl Write) {
    // The rest of a line that a full disk cut short. It goes out first, so that every line is
    // whole.
    let mut pending = Vec::new();
    let mut only = None;

    for item in items {
        match item {
            Item::Only(thread) => only = Some(thread),
            Item::Line(thread, _) if only.is_some_and(|only| only != thread) => {}
            Item::Line(_, line) => {
                if !drain(&mut pending, &mut to) {
                    dropped.fetch_add(1, Ordering::Relaxed);
                    continue;
                }

                let lost = dropped.swap(0, Ordering::Relaxed);
                if lost > 0 {
                    pending.extend(dropped_notice(lost, format).bytes());
                }

                // A JSON serializer leaves the unsafe characters above U+001F alone.
                match format {
                    LogFormat::Json => {
                        pending.extend(escape_document(&String::from_utf8_lossy(&line)).bytes())
                    }
                    LogFormat::Human => pending.extend(line),
                }
                drain(&mut pending, &mut to);
            }
            Item::Flush(done) => {
                let _ = to.flush();
                let _ = done.send(());
            }
        }
    }
}

/// Collects one line, and queues it when dropped.
struct Line {
    bytes: Vec<u8>,
    pipe: Pipe,
}

impl Write for Line {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.bytes.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Line {
    fn drop(&mut self) {
        let line = Item::Line(thread::current().id(), std::mem::take(&mut self.bytes));
        if self.pipe.items.try_send(line).is_err() {
            self.pipe.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl<'a> MakeWriter<'a> for Pipe {
    type Writer = Line;

    fn make_writer(&'a self) -> Line {
        Line {
            bytes: Vec::new(),
            pipe: self.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_cannot_begin_a_line() {
        assert_eq!(one_line("link \"grüße\" refused"), "link \"grüße\" refused");
        assert_eq!(
            one_line("a\nERROR b\r\u{1b}[2Jé"),
            "a\\nERROR b\\r\\u{1b}[2Jé"
        );
    }

    #[test]
    fn messages_and_fields_are_escaped_in_every_format() {
        let text = "a\nb\r\u{1b}[2J\u{7f}\u{85}\u{9b}\u{2028}\u{202e}é";
        for format in [LogFormat::Human, LogFormat::Json] {
            let (items, receiver) = sync_channel(1);
            let log = subscriber(
                Pipe {
                    items,
                    dropped: Arc::default(),
                },
                format,
                tracing::Level::INFO,
                false,
            );
            tracing::dispatcher::with_default(&log, || tracing::warn!(peer = %text, "{text}"));
            drop(log);
            let mut written = Vec::new();
            write(&receiver, &AtomicU64::new(0), format, &mut written);
            let line = str::from_utf8(&written)
                .unwrap()
                .strip_suffix('\n')
                .unwrap();
            assert!(
                line.chars().all(|c| matches!(c, ' '..='~' | 'é')),
                "{line:?}"
            );
            match format {
                LogFormat::Human => assert!(
                    line.ends_with(&format!("WARN {0} peer={0}", one_line(text))),
                    "{line}"
                ),
                LogFormat::Json => assert_eq!(
                    serde_json::from_str::<serde_json::Value>(line).unwrap()["peer"],
                    text
                ),
            }
        }
    }

    #[test]
    fn no_other_thread_logs_after_the_reason_for_the_exit() {
        let (items, receiver) = sync_channel(4);
        let pipe = Pipe {
            items,
            dropped: Arc::default(),
        };
        let log = |line: &str| writeln!(pipe.make_writer(), "{line}").unwrap();
        let log_elsewhere = |line: &str| thread::scope(|scope| drop(scope.spawn(|| log(line))));
        log_elsewhere("before");
        pipe.items.send(Item::Only(thread::current().id())).unwrap();
        log("stopped");
        log_elsewhere("after");
        drop(pipe);
        let mut written = Vec::new();
        write(
            &receiver,
            &AtomicU64::new(0),
            LogFormat::Human,
            &mut written,
        );
        assert_eq!(written, b"before\nstopped\n");
    }

    #[test]
    fn long_text_is_truncated() {
        assert_eq!(
            one_line(&"é".repeat(MAX_TEXT_BYTES)),
            "é".repeat(MAX_TEXT_BYTES / 2) + "…"
        );
    }

    #[test]
    fn lines_that_cannot_wait_are_counted_and_told() {
        let (sender, receiver) = sync_channel(2);
        let dropped = Arc::new(AtomicU64::new(0));
        let pipe = Pipe {
            items: sender,
            dropped: Arc::clone(&dropped),
        };
        for n in 0..5 {
            writeln!(pipe.make_writer(), "line {n}").unwrap();
        }
        drop(pipe);
        let mut written = Vec::new();
        write(&receiver, &dropped, LogFormat::Human, &mut written);
        let text = String::from_utf8(written).unwrap();
        let lines: Vec<_> = text.lines().collect();
        assert_eq!(lines.len(), 3);
        assert!(lines[0].starts_with("3 lines of the log were dropped"));
        assert_eq!(lines[1..], ["line 0", "line 1"]);
    }
}
