//! The configuration as it was last accepted: its values, and the content of the files that it names.
//!
//! A process that steps down runs itself again. That is no restart, so it must not read files that an
//! operator has changed, broken or removed since. It gets them on its standard input, which unlike the
//! environment has no size limit and is not shown to other programs.

use crate::load::SettingValues;
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// Set if the standard input has the [`InForce`] of the previous process.
pub(crate) const VARIABLE: &str = "_PACKHORSE_SETTINGS_ON_INPUT";

type Contents = BTreeMap<String, Vec<u8>>;

#[derive(Default, Deserialize, Serialize)]
struct InForce {
    /// By path.
    files: Contents,
    values: Option<SettingValues>,
    /// How long the earlier processes have run.
    uptime: Duration,
}

/// `None` unless the process is a broker that the command line has started.
static IN_FORCE: Mutex<Option<InForce>> = Mutex::new(None);

/// How a thread reads the files of the configuration.
enum Reading {
    /// From the disk, as a bridge does with its certificates for each connection.
    Fresh,
    /// As they were first read.
    Kept,
    /// From the disk, to be kept if the reload succeeds.
    Reloading(Contents),
}

thread_local! {
    static READING: RefCell<Reading> = const { RefCell::new(Reading::Fresh) };
}

fn in_force() -> MutexGuard<'static, Option<InForce>> {
    IN_FORCE.lock().expect("a panic ends the process")
}

/// Begins to keep the files that this thread reads, and takes over those of the previous process. Call
/// it before the configuration is read.
pub fn keep_configuration() {
    let mut inherited = None;
    if std::env::var_os(VARIABLE).is_some() {
        inherited = read_input().ok();
        if let Some(program) = std::env::args_os().next().map(PathBuf::from) {
            packhorse_os::set_process_name(program.file_name().unwrap_or_default());
        }
    }

    *in_force() = Some(inherited.unwrap_or_default());
    packhorse_tls::set_file_reader(read);
    keep_files_of_thread();
}

fn read_input() -> io::Result<InForce> {
    let mut input = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    let mut json = Vec::new();
    input.read_to_end(&mut json)?;
    input.set_len(0)?;
    Ok(serde_json::from_slice(&json)?)
}

pub(crate) fn keep_files_of_thread() {
    READING.set(Reading::Kept);
}

/// Returns at most `max_bytes` of a file of the configuration.
pub(crate) fn read(path: &Path, max_bytes: u64) -> io::Result<Vec<u8>> {
    let key = path.to_string_lossy().into_owned();
    READING.with_borrow_mut(|reading| {
        if let Reading::Kept = reading
            && let Some(content) = in_force().as_ref().and_then(|kept| kept.files.get(&key))
        {
            return Ok(content.clone());
        }

        let content = packhorse_tls::read_start(path, max_bytes)?;
        match reading {
            Reading::Fresh => {}
            Reading::Kept => keep([(key, content.clone())].into()),
            Reading::Reloading(contents) => drop(contents.insert(key, content.clone())),
        }
        Ok(content)
    })
}

fn keep(mut contents: Contents) {
    if let Some(kept) = &mut *in_force() {
        kept.files.append(&mut contents);
    }
}

/// Runs a reload, and keeps the files that it has read if it succeeds.
pub(crate) fn reload<T, E>(reload: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
    READING.set(Reading::Reloading(Contents::new()));
    let result = reload();

    if let Reading::Reloading(contents) = READING.replace(Reading::Fresh)
        && result.is_ok()
    {
        keep(contents);
    }
    result
}

pub(crate) fn set_values(values: SettingValues) {
    if let Some(kept) = &mut *in_force() {
        kept.values = Some(values);
    }
}

/// Returns the values that were in force in the previous process.
pub(crate) fn take_inherited_values() -> Option<SettingValues> {
    in_force().as_mut()?.values.take()
}

/// Returns when the operator has started the broker.
pub(crate) fn started() -> Instant {
    static STARTED: std::sync::OnceLock<Instant> = std::sync::OnceLock::new();

    let Some(uptime) = in_force().as_ref().map(|kept| kept.uptime) else {
        return Instant::now();
    };
    *STARTED.get_or_init(|| {
        let now = Instant::now();
        now.checked_sub(uptime).unwrap_or(now)
    })
}

/// Gives the configuration to the process that `command` replaces this one with.
pub(crate) fn pass_on(command: &mut Command) -> io::Result<()> {
    let uptime = started().elapsed();
    let mut in_force = in_force();
    let Some(kept) = &mut *in_force else {
        return Ok(());
    };
    kept.uptime = uptime;

    let mut file = packhorse_os::anonymous_file()?;
    file.write_all(&serde_json::to_vec(kept)?)?;
    file.rewind()?;
    command.stdin(file).env(VARIABLE, "1");
    Ok(())
}
