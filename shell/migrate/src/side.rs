//! The source or the target of a migration, claimed for its whole duration.

use crate::session::{Backend, Session};
use crate::{Error, ErrorKind};
use packhorse_disk::{OfflineDirectory, OpenError};
use packhorse_sql::{Database, OfflineNode, SqlStore, UserTable};
use packhorse_store::{Migration, Predecessor, Remember};
use std::path::{Path, PathBuf};
use std::{fmt, fs, io};

const USERS_FILE: &str = "users.toml";

/// Where a broker is stored.
#[derive(Clone)]
pub enum Location {
    /// A data directory.
    Journal(PathBuf),
    /// A database and the name of a node.
    Postgres(Database, String),
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::Journal(dir) => write!(f, "the data directory {}", dir.display()),
            Location::Postgres(database, node) => write!(f, "node {node:?} of {database}"),
        }
    }
}

impl Location {
    /// Claiming creates a store, so a mistyped source would migrate as an empty broker.
    pub(crate) fn check_exists(&self) -> Result<(), Error> {
        let problem = match self {
            Location::Journal(dir) if OfflineDirectory::has_store(dir) => return Ok(()),
            Location::Journal(dir) => {
                format!("{} is not a Packhorse data directory", dir.display())
            }
            Location::Postgres(database, node) => {
                let names = OfflineNode::names(database)?;
                if names.contains(node) {
                    return Ok(());
                }
                format!("{database} has no node {node:?}; its nodes are {names:?}")
            }
        };
        Err(ErrorKind::Config.error(problem))
    }
}

/// Converts an error of the journal. Its exit code 65 means that the stored data cannot be used.
fn journal_error(error: OpenError) -> Error {
    match error {
        OpenError::InUse { dir } | OpenError::InUseBy { dir, .. } => ErrorKind::InUse.error(
            format!("the data directory {dir} is in use; stop its broker first"),
        ),
        _ if error.exit_code() == 65 => ErrorKind::Data.error(error.to_string()),
        _ => ErrorKind::Failed.error(error.to_string()),
    }
}

/// A store that no other process can open.
pub(crate) enum Side {
    Journal(OfflineDirectory),
    Postgres(OfflineNode),
}

impl Side {
    pub(crate) fn claim(location: &Location) -> Result<Side, Error> {
        match location {
            Location::Journal(dir) => {
                let (seed, _) = uuid::Uuid::new_v4().as_u64_pair();
                let mut options = packhorse_disk::OpenOptions::new(dir, 1, seed);
                options.remember = Remember::unexpiring();
                options.spare_segments = 0;

                OfflineDirectory::lock(options)
                    .map(Side::Journal)
                    .map_err(journal_error)
            }
            Location::Postgres(database, node) => {
                OfflineNode::acquire(database, node).map(Side::Postgres)
            }
        }
    }

    pub(crate) fn migration(&self) -> Result<Option<Migration>, Error> {
        match self {
            Side::Journal(dir) => dir.migration().map_err(journal_error),
            Side::Postgres(node) => node.migration(),
        }
    }

    pub(crate) fn record(&self, migration: Migration) -> Result<(), Error> {
        match self {
            Side::Journal(dir) => dir.record(migration).map_err(journal_error),
            Side::Postgres(node) => node.record(migration),
        }
    }

    pub(crate) fn is_empty(&self) -> Result<bool, Error> {
        match self {
            Side::Journal(dir) => dir.is_empty().map_err(journal_error),
            Side::Postgres(node) => node.is_empty(),
        }
    }

    pub(crate) fn has_peers(&self) -> Result<bool, Error> {
        if let Side::Postgres(node) = self {
            node.has_peers()
        } else {
            Ok(false)
        }
    }

    /// Returns the number of rows in the outbox of a database that has no other node to read them.
    pub(crate) fn stranded_outbox_rows(&self) -> Result<i64, Error> {
        match self {
            Side::Postgres(node) if !node.has_peers()? => node.outbox_rows(),
            _ => Ok(0),
        }
    }

    /// With a predecessor, the store is emptied first.
    pub(crate) fn open(&self, predecessor: Option<Predecessor>) -> Result<Session, Error> {
        Session::open(|origin, wake| match self {
            Side::Journal(dir) => {
                let (store, mut shards) =
                    dir.open(origin, predecessor, wake).map_err(journal_error)?;
                Ok(Backend::Journal(store, shards.remove(0)))
            }
            Side::Postgres(node) => {
                if let Some(predecessor) = predecessor {
                    node.recreate(predecessor)?;
                }

                let mut options = packhorse_sql::OpenOptions::new(1);
                options.remember = Remember::unexpiring();
                options.origin = Some(origin);
                let (store, mut shards, _) = SqlStore::open(node.lease(), options, wake)?;
                Ok(Backend::Postgres(store, shards.remove(0)))
            }
        })
    }

    pub(crate) fn backup_id(&self) -> Result<Option<String>, Error> {
        let Side::Journal(dir) = self else {
            return Ok(None);
        };
        packhorse_disk::backup_id(dir.path()).map_err(|error| {
            ErrorKind::Failed.error(format!(
                "cannot read {}/BACKUP: {error}",
                dir.path().display()
            ))
        })
    }

    pub(crate) fn users(&self) -> Result<Option<String>, Error> {
        let path = match self {
            Side::Journal(dir) => dir.path().join(USERS_FILE),
            Side::Postgres(node) => return UserTable::new(node.lease().database()).load(),
        };

        match read_text(&path) {
            Ok(text) => Ok(Some(text)),
            // A dangling link must not result in a broker that needs no login.
            Err(error) if error.kind() == io::ErrorKind::NotFound && !path.is_symlink() => Ok(None),
            Err(error) => {
                Err(ErrorKind::Failed.error(format!("cannot read {}: {error}", path.display())))
            }
        }
    }

    pub(crate) fn set_users(&self, text: &str) -> Result<(), Error> {
        match self {
            Side::Journal(dir) => dir.replace_file(USERS_FILE, text).map_err(journal_error),
            Side::Postgres(node) => {
                let table = UserTable::new(node.lease().database());
                // A save replaces only the revision that was last loaded.
                table.load()?;
                table.save(text)
            }
        }
    }
}

/// Reads UTF-8, or UTF-16 with a byte order mark, as the broker reads its users file.
fn read_text(path: &Path) -> io::Result<String> {
    let bytes = fs::read(path)?;
    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
    if is_malformed {
        return Err(io::Error::other(format!(
            "it must be {}, got invalid bytes; save the file as UTF-8",
            encoding.name()
        )));
    }
    Ok(text.into_owned())
}
