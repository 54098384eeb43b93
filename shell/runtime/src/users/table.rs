//! Keeps the nodes of a database in step with its table of users.
//!
//! A change goes to the table, and then a barrier goes to the cluster's log. A node has the barrier
//! in force only after it has read the table again. So a current node has every change that was
//! answered, and the log names the nodes that are behind.

use super::WATCH_INTERVAL;
use super::sharing::TIMEOUT;
use crate::exit::ExitReason;
use crate::postgres::{UsersDatabase, pause};
use crate::registry::Registry;
use packhorse_access::{Error, ErrorKind, Users};
use packhorse_auth::{Accounts, Replacement, Replica, UserStore};
use packhorse_broker::{NetworkCommand, NetworkReply, Reply, UserCommand};
use packhorse_sql::{Database, UserTable};
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex, MutexGuard, Weak};

struct SharedTable {
    accounts: Weak<Accounts>,
    registry: Arc<Registry>,
    last_read: Mutex<Reading>,
}

/// The users of one revision of the table.
#[derive(Clone)]
struct Reading {
    /// Remembers the revision.
    table: UserTable,
    users: Option<Users>,
}

/// Sends changes through the log from now on, and follows those of other nodes. The shards must be
/// running.
pub(crate) fn follow_table(
    database: &Database,
    accounts: &Arc<Accounts>,
    registry: &Arc<Registry>,
) -> Result<(), ExitReason> {
    let shared = Arc::new(SharedTable {
        accounts: Arc::downgrade(accounts),
        registry: Arc::clone(registry),
        last_read: Mutex::new(Reading {
            table: UserTable::new(database),
            users: None,
        }),
    });
    accounts.set_replica(shared.clone());

    std::thread::Builder::new()
        .name("users".into())
        .spawn(move || shared.watch())
        .map(drop)
        .map_err(|error| ExitReason::system("start the login threads", &error))
}

impl SharedTable {
    fn ask(&self, command: UserCommand) -> Receiver<Reply> {
        self.registry.ask(NetworkCommand::Users(command))
    }

    fn last_read(&self) -> MutexGuard<'_, Reading> {
        self.last_read.lock().expect("a panic ends the process")
    }

    fn reload(&self) -> Result<bool, Error> {
        match self.accounts.upgrade() {
            Some(accounts) => accounts.reload(None),
            None => Ok(false),
        }
    }

    /// Reads the table after each barrier. The next `Watch` puts the barrier in force.
    fn watch(&self) {
        // `Read` is answered before the table is read, so any later barrier causes another round.
        while self.ask(UserCommand::Watch).recv().is_ok()
            && self.ask(UserCommand::Read).recv().is_ok()
        {
            if self.reload_until_read() {
                tracing::info!("audit: applied a change of the cluster's users");
            }
        }
    }

    /// Returns whether the users have changed.
    fn reload_until_read(&self) -> bool {
        let mut last_error = None;
        loop {
            let error = match self.reload() {
                Ok(has_changed) => return has_changed,
                Err(error) => error,
            };

            if last_error.as_ref() != Some(&error) {
                tracing::warn!("this node must read the users to stay current: {error}; retrying");
            }
            last_error = Some(error);
            pause(WATCH_INTERVAL);
        }
    }

    /// Waits until every current node has read the table, and returns the names of the others.
    fn pass_barrier(&self) -> Result<Vec<String>, Error> {
        match self.ask(UserCommand::Barrier).recv_timeout(TIMEOUT) {
            Ok(Reply::Network(NetworkReply::Acknowledged { behind })) => Ok(behind),
            // There is no log, as during an upgrade. The other nodes notice the change by polling.
            Ok(Reply::Network(NetworkReply::Done)) => {
                self.reload()?;
                Ok(Vec::new())
            }
            _ => Err(ErrorKind::Unavailable.error(
                "the database has the change, but the cluster has not confirmed that it is in \
                 force; see `packhorse cluster status`, and repeat the command",
            )),
        }
    }
}

impl Replica for SharedTable {
    fn is_shared(&self) -> bool {
        true
    }

    fn merge(&self, install: &mut dyn FnMut(Option<Users>)) -> Result<(), Error> {
        let store = UsersDatabase(self.last_read().table.clone());
        let users = store.load()?;

        *self.last_read() = Reading {
            table: store.0,
            users: users.clone(),
        };
        install(users);
        Ok(())
    }

    fn await_others(&self) -> Result<(), Error> {
        self.pass_barrier().map(drop)
    }

    fn replace(&self, before: Option<&Users>, after: &Users) -> Result<Replacement, Error> {
        let Reading { table, users } = self.last_read().clone();

        // The users of a table that was emptied by hand stay in force, and are stored again.
        let is_unchanged = users.is_none() || users.as_ref() == before;
        if !is_unchanged || !UsersDatabase(table).try_save(after)? {
            return Ok(Replacement::Outdated);
        }

        let nodes_behind = self.pass_barrier()?;
        Ok(Replacement::Acknowledged { nodes_behind })
    }
}
