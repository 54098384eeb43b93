//! Failpoints: named places between the core and the shell where a test can make the process crash,
//! fail, delay or pause. They need the feature `failpoints`, which no release has.
//!
//! `PACKHORSE_FAILPOINTS="entry.ack.before_sync=crash@3; disk.sync=error@2+"` arms them at the
//! start. Under `/api/v1/failpoints`, `PUT` arms a point, `DELETE` disarms it and releases its
//! paused threads, and `GET` shows how often each was passed.
//!
//! This module has the registry. The points themselves are in `store`, `machine` and `disk`.

mod disk;
mod machine;
mod store;

use packhorse_http::Failpoints;
use rustix::process::{Signal, getpid, kill_process};
use serde_json::{Value, json};
use std::fmt;
use std::sync::{Arc, Condvar, LazyLock, Mutex, MutexGuard};
use std::time::Duration;

pub(crate) use disk::probe;
pub(crate) use machine::WatchedMachine;
pub(crate) use store::{Seen, WatchedStore};

/// The environment variable that arms failpoints at the start.
const VARIABLE: &str = "PACKHORSE_FAILPOINTS";

/// The name and description of each failpoint.
const POINTS: &[(&str, &str)] = &[
    (
        "entry.enqueue.before_sync",
        "a batch with a persistent message is about to be handed to the store",
    ),
    (
        "entry.enqueue.after_sync_before_visible",
        "such a batch is durable, and the shard does not know yet",
    ),
    (
        "entry.enqueue.after_visible_before_confirm",
        "the shard has taken that in, and no frame has gone out",
    ),
    (
        "entry.dispatch.after_pick",
        "a turn gave messages to consumers, and no frame has gone out",
    ),
    (
        "entry.dispatch.before_return",
        "the frames of such a turn are out, and the next one has not begun",
    ),
    (
        "entry.ack.before_sync",
        "a batch with an acknowledgement is about to be handed to the store",
    ),
    (
        "entry.ack.after_sync_before_reply",
        "such a batch is durable, and no reply has gone out",
    ),
    (
        "entry.return.after_memory",
        "messages have come back in memory, and their record is not durable",
    ),
    (
        "entry.relocate.before_sync",
        "a batch that moves a message between queues is about to be handed to the store",
    ),
    (
        "entry.relocate.after_sync",
        "such a batch is durable, and the shard does not know yet",
    ),
    (
        "tx.commit.before_sync",
        "a batch that commits a transaction in one phase is about to be handed to the store",
    ),
    (
        "tx.commit.after_sync_before_apply",
        "such a batch is durable, and the shard does not know yet",
    ),
    (
        "tx.commit.after_sync_before_reply",
        "the shard has taken that in, and no frame has gone out",
    ),
    (
        "xa.prepare.before_sync",
        "a batch that prepares a branch is about to be handed to the store",
    ),
    (
        "xa.prepare.after_sync_before_reply",
        "such a batch is durable, and the shard does not know yet",
    ),
    (
        "xa.decide.before_sync",
        "a batch with a manager's decision of a branch is about to be handed to the store",
    ),
    (
        "xa.decide.after_sync_before_apply",
        "such a batch is durable, and the shard does not know yet",
    ),
    (
        "xa.decide.after_apply_before_reply",
        "the shard has taken that in, and no frame has gone out",
    ),
    (
        "xa.heuristic.after_sync",
        "an operator's decision of a branch is durable, and the shard does not know yet",
    ),
    (
        "lane.attach.after_fence_sync",
        "a target's new epoch is durable, and it has not answered",
    ),
    (
        "lane.src.before_leave_sync",
        "a batch that hands messages to a lane is about to be handed to the store",
    ),
    (
        "lane.src.after_leave_sync",
        "such a batch is durable, and its messages have not been sent",
    ),
    (
        "lane.src.after_send",
        "the output of the turn that learned of it is written",
    ),
    (
        "lane.src.after_confirm_recv",
        "a batch that ends handovers is about to be handed to the store",
    ),
    (
        "lane.src.after_left_sync",
        "such a batch is durable, and the shard does not know yet",
    ),
    (
        "lane.dst.before_store_sync",
        "a batch with messages from a lane is about to be handed to the store",
    ),
    (
        "lane.dst.after_store_sync",
        "such a batch is durable, and no confirm has been sent",
    ),
    (
        "lane.dst.after_confirm_sent",
        "the output of the turn that learned of it is written",
    ),
    (
        "store.submit",
        "any batch, or the end of a large message, is about to be handed to the store",
    ),
    (
        "checkpoint.begin",
        "the first operation on a checkpoint's file",
    ),
    (
        "checkpoint.mid",
        "a later operation on it, before its header",
    ),
    (
        "checkpoint.before_switch",
        "the header that makes a checkpoint valid is about to be written",
    ),
    ("checkpoint.after_switch", "that header is safe"),
    (
        "checkpoint.before_delete_old",
        "the first segment after that is about to be given up",
    ),
    (
        "compaction.before_write",
        "copies are about to be written to a cold segment",
    ),
    (
        "compaction.after_write",
        "these copies are durable, and the index does not refer to them yet",
    ),
    ("disk.create", "a file is about to be made"),
    ("disk.write", "bytes are about to be written"),
    (
        "disk.sync",
        "a file or folder is about to be made safe, alone or with a write",
    ),
    ("disk.rename", "a file is about to get another name"),
    ("disk.unlink", "a file is about to be removed"),
    ("disk.read", "bytes are about to be read"),
];

/// What happens at a point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    /// The process kills itself with SIGKILL.
    Crash,
    /// The operation fails with an I/O error. Only disk and checkpoint points support this.
    Error,
    /// The thread panics.
    Panic,
    /// The thread sleeps.
    Delay(Duration),
    /// The thread waits until the point is disarmed.
    Pause,
}

/// An action and the passes that it is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Armed {
    action: Action,
    /// The pass that triggers the action, counted from 1 since the point was armed.
    at: u64,
    /// Whether all later passes trigger it too.
    onward: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct Point {
    passed: u64,
    /// Passes since the point was armed.
    counted: u64,
    armed: Option<Armed>,
    /// Threads that wait here.
    waiting: u64,
}

/// The failpoints of the process.
pub(crate) struct Registry {
    points: Mutex<Vec<Point>>,
    changed: Condvar,
}

static REGISTRY: LazyLock<Arc<Registry>> = LazyLock::new(|| {
    Arc::new(Registry {
        points: Mutex::new(vec![Point::default(); POINTS.len()]),
        changed: Condvar::new(),
    })
});

/// An operation that was made to fail.
#[derive(Debug)]
pub(crate) struct Failed;

/// The process's failpoints.
pub(crate) fn registry() -> Arc<Registry> {
    Arc::clone(&REGISTRY)
}

/// Passes a point where nothing can fail.
pub(crate) fn pass(name: &str) {
    // These points cannot be armed with `error`.
    let _never = REGISTRY.hit(name);
}

/// Arms the failpoints that the environment names.
///
/// # Errors
/// Describes the part of the variable that is invalid.
pub(crate) fn from_environment() -> Result<(), String> {
    let Ok(text) = std::env::var(VARIABLE) else {
        return Ok(());
    };
    for part in text
        .split(';')
        .map(str::trim)
        .filter(|part| !part.is_empty())
    {
        let (name, action) = part
            .split_once('=')
            .ok_or_else(|| format!("{VARIABLE}: {part:?} is not NAME=ACTION"))?;
        REGISTRY
            .arm(name.trim(), action.trim())
            .map_err(|why| format!("{VARIABLE}: {why}"))?;
        tracing::warn!("failpoint {}: {}", name.trim(), action.trim());
    }
    Ok(())
}

impl Registry {
    fn lock(&self) -> MutexGuard<'_, Vec<Point>> {
        self.points
            .lock()
            .expect("a panic under this lock ends the process")
    }

    /// Counts a pass of a point from [`POINTS`], and runs its action if that is due.
    pub(crate) fn hit(&self, name: &str) -> Result<(), Failed> {
        let index = index(name).expect("places name points of the table");
        let mut points = self.lock();
        let point = &mut points[index];
        point.passed += 1;

        let Some(armed) = point.armed else {
            return Ok(());
        };
        point.counted += 1;
        let is_due = point.counted == armed.at || (armed.onward && point.counted > armed.at);
        if !is_due {
            return Ok(());
        }

        match armed.action {
            Action::Crash => {
                // SIGKILL ends the process before the call returns.
                let _dead = kill_process(getpid(), Signal::KILL);
                unreachable!("killed")
            }
            Action::Error => Err(Failed),
            Action::Panic => {
                drop(points);
                panic!("the failpoint {name} says so");
            }
            Action::Delay(time) => {
                drop(points);
                #[expect(
                    clippy::disallowed_methods,
                    reason = "a test asked for this thread to be slow"
                )]
                std::thread::sleep(time);
                Ok(())
            }
            Action::Pause => {
                points[index].waiting += 1;
                let mut points = self
                    .changed
                    .wait_while(points, |points| points[index].armed == Some(armed))
                    .expect("a panic under this lock ends the process");
                points[index].waiting -= 1;
                Ok(())
            }
        }
    }
}

impl Failpoints for Registry {
    fn list(&self) -> Value {
        let points = self.lock();
        let one = |(point, (name, place)): (&Point, &(&str, &str))| {
            let armed = point.armed.map(|armed| armed.to_string());
            json!({ "name": name, "place": place, "passed": point.passed, "armed": armed, "waiting": point.waiting })
        };
        Value::Array(points.iter().zip(POINTS).map(one).collect())
    }

    fn arm(&self, name: &str, action: &str) -> Result<(), String> {
        let index = index(name)?;
        let armed = Armed::read(name, action)?;
        let mut points = self.lock();
        points[index].armed = Some(armed);
        points[index].counted = 0;
        self.changed.notify_all();
        Ok(())
    }

    fn disarm(&self, name: &str) -> Result<(), String> {
        let index = index(name)?;
        self.lock()[index].armed = None;
        self.changed.notify_all();
        Ok(())
    }
}

fn index(name: &str) -> Result<usize, String> {
    let names = || POINTS.iter().map(|(name, _)| *name);
    let unknown = || {
        format!(
            "no failpoint is named {name:?}; there are {}",
            Vec::from_iter(names()).join(", ")
        )
    };
    names().position(|point| point == name).ok_or_else(unknown)
}

impl Armed {
    /// Reads `crash`, `error`, `panic`, `delay:MS` or `pause`, with `@N` for the N-th pass
    /// (otherwise the first) and `@N+` for that and all later ones.
    fn read(name: &str, text: &str) -> Result<Armed, String> {
        let (what, when) = text.split_once('@').unwrap_or((text, "1"));
        let (count, onward) = when
            .strip_suffix('+')
            .map_or((when, false), |count| (count, true));
        let at = count.parse().ok().filter(|at| *at > 0);
        let at = at.ok_or_else(|| {
            format!("{name}={text}: {count:?} is not the number of a pass, from 1")
        })?;

        let action = match what.split_once(':') {
            None if what == "crash" => Action::Crash,
            None if what == "panic" => Action::Panic,
            None if what == "pause" => Action::Pause,
            None if what == "error"
                && (name.starts_with("disk.") || name.starts_with("checkpoint.")) =>
            {
                Action::Error
            }
            None if what == "error" => {
                return Err(format!("{name} cannot fail; disk.* and checkpoint.* can"));
            }
            Some(("delay", ms)) if let Ok(ms) = ms.parse() => {
                Action::Delay(Duration::from_millis(ms))
            }
            _ => {
                return Err(format!(
                    "{name}={text}: {what:?} is none of crash, error, panic, delay:MS, pause"
                ));
            }
        };
        Ok(Armed { action, at, onward })
    }
}

impl fmt::Display for Armed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.action {
            Action::Crash => f.write_str("crash")?,
            Action::Error => f.write_str("error")?,
            Action::Panic => f.write_str("panic")?,
            Action::Delay(time) => write!(f, "delay:{}", time.as_millis())?,
            Action::Pause => f.write_str("pause")?,
        }
        write!(f, "@{}{}", self.at, if self.onward { "+" } else { "" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn empty() -> Registry {
        Registry {
            points: Mutex::new(vec![Point::default(); POINTS.len()]),
            changed: Condvar::new(),
        }
    }

    #[test]
    fn an_action_happens_at_its_pass_and_at_no_other() {
        let registry = empty();
        registry.arm("disk.sync", "error@3").unwrap();
        let failed: Vec<bool> = (0..5).map(|_| registry.hit("disk.sync").is_err()).collect();
        assert_eq!(failed, [false, false, true, false, false]);
        registry.arm("disk.sync", "error@2+").unwrap();
        let failed: Vec<bool> = (0..4).map(|_| registry.hit("disk.sync").is_err()).collect();
        assert_eq!(failed, [false, true, true, true]);
        registry.disarm("disk.sync").unwrap();
        assert!(registry.hit("disk.sync").is_ok());
        assert_eq!(registry.lock()[index("disk.sync").unwrap()].passed, 10);
    }

    #[test]
    fn who_waits_is_let_go() {
        let registry = Arc::new(empty());
        registry.arm("entry.ack.before_sync", "pause").unwrap();
        let other = Arc::clone(&registry);
        let thread = std::thread::spawn(move || other.hit("entry.ack.before_sync").is_ok());
        while registry.lock()[index("entry.ack.before_sync").unwrap()].waiting == 0 {
            std::thread::yield_now();
        }
        registry.disarm("entry.ack.before_sync").unwrap();
        assert!(thread.join().unwrap());
    }

    #[test]
    fn nonsense_is_refused_with_a_sentence() {
        let registry = empty();
        for (name, action, word) in [
            ("disk.sink", "crash", "no failpoint"),
            ("disk.sync", "explode", "none of"),
            ("disk.sync", "delay:soon", "none of"),
            ("disk.sync", "error@0", "number of a pass"),
            ("entry.ack.before_sync", "error", "cannot fail"),
        ] {
            let why = registry.arm(name, action).unwrap_err();
            assert!(why.contains(word), "{why}");
        }
        for text in ["crash@1", "error@2+", "delay:20@1", "pause@7"] {
            assert_eq!(Armed::read("disk.read", text).unwrap().to_string(), text);
        }
    }
}
