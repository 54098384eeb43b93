//! `serve --temporary`: a broker whose data directory lasts only as long as the process.
//!
//! There is no setting for this, so that neither a file nor a variable can turn it on. The path
//! never comes from the user, and is removed only by the process that has created it.

use crate::exit::ExitReason;
use crate::load::{Effective, Mistake, Origin};
use crate::value::Value;
use std::fs::{self, DirBuilder};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

const FLAG: &str = "--temporary";
/// Defaults that keep the journal small.
const SMALL_JOURNAL: [(&str, u64); 2] = [
    ("data.segment_bytes", 1 << 20),
    ("data.checkpoint_bytes", 4 << 20),
];
/// After a forced stop, the store's threads can add a file while the directory is being emptied.
const REMOVAL_ATTEMPTS: usize = 10;

impl Effective {
    /// Chooses a new data directory below `TMPDIR`, which [`serve`](crate::serve()) creates and
    /// removes.
    ///
    /// # Errors
    /// The settings name a data directory, a database, a cluster or a replica set.
    pub fn make_temporary(&mut self) -> Result<(), Mistake> {
        let origin = self.origin("data.dir");
        if *origin != Origin::Default {
            return Err(Mistake(format!(
                "{origin}: {FLAG} must not be combined with --data or data.dir, because it creates \
                 and removes a directory of its own; set TMPDIR to choose where"
            )));
        }
        self.check_single_broker(FLAG)?;

        let name = format!("packhorse-temporary-{}", uuid::Uuid::new_v4().simple());
        let path = std::env::temp_dir().join(name);
        let Some(path) = path.to_str() else {
            return Err(Mistake(format!("{FLAG}: TMPDIR must be UTF-8")));
        };
        self.set_by_flag("data.dir", Value::Text(path.into()), FLAG)?;

        for (name, bytes) in SMALL_JOURNAL {
            if *self.origin(name) == Origin::Default {
                self.set_by_flag(name, Value::Number(bytes), FLAG)?;
            }
        }
        self.is_temporary = true;
        Ok(())
    }
}

/// Checks the settings of a temporary broker. A reload could otherwise make it join a cluster.
pub(crate) fn check_settings(settings: &Effective) -> Result<(), Mistake> {
    if settings.is_temporary {
        settings.check_single_broker(FLAG)?;
    }
    Ok(())
}

/// A data directory that this process has created. It is removed on drop.
pub(crate) struct TemporaryDirectory(PathBuf);

impl TemporaryDirectory {
    /// Creates the directory for this user alone. Fails if anything exists at `path`.
    pub(crate) fn create(path: &Path) -> Result<TemporaryDirectory, ExitReason> {
        let shown = path.display();
        if let Err(error) = DirBuilder::new().mode(0o700).create(path) {
            let advice = "set TMPDIR to a writable directory";
            return Err(
                Mistake(format!("{FLAG}: cannot create {shown}: {error}; {advice}")).into(),
            );
        }

        tracing::warn!(
            "this broker is temporary and keeps nothing: when it stops, it removes {shown} with all \
             messages, including confirmed ones"
        );
        Ok(TemporaryDirectory(path.into()))
    }
}

impl Drop for TemporaryDirectory {
    fn drop(&mut self) {
        let mut result = fs::remove_dir_all(&self.0);
        for _ in 1..REMOVAL_ATTEMPTS {
            match &result {
                Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => {
                    result = fs::remove_dir_all(&self.0);
                }
                _ => break,
            }
        }

        let shown = self.0.display();
        match result {
            Ok(()) => tracing::info!("removed the temporary data directory {shown}"),
            Err(error) => {
                tracing::warn!("cannot remove the temporary data directory {shown}: {error}")
            }
        }
    }
}
