//! Keeps the users file of a journal node in step with its cluster's catalog.

use crate::network::Network;
use crate::registry::Registry;
use crate::users_file::UsersFile;
use packhorse_access::{Error, ErrorKind, Users};
use packhorse_auth::{Replacement, Replica, UserStore};
use packhorse_broker::{
    NetworkCommand, NetworkReply, RefusalKind, Reply, StoredUsers, UserCommand,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Receiver;
use std::time::Duration;

/// How long to wait for the catalog's reply. It is longer than the broker waits for its log.
pub(super) const TIMEOUT: Duration = Duration::from_secs(45);

pub(crate) struct Sharing {
    pub(super) file: UsersFile,
    pub(super) registry: Arc<Registry>,
    pub(super) network: Arc<Network>,
    /// The shards have recovered, and answer commands.
    pub(super) is_running: AtomicBool,
}

impl Sharing {
    /// Tells the catalog that the last exchange has been applied. The reply arrives when another
    /// exchange is needed.
    pub(super) fn watch(&self) -> Receiver<Reply> {
        self.registry.ask(NetworkCommand::Users(UserCommand::Watch))
    }

    fn ask(&self, command: UserCommand) -> Result<Option<Box<StoredUsers>>, Error> {
        match self.registry.ask(NetworkCommand::Users(command)).recv_timeout(TIMEOUT) {
            Ok(Reply::Network(NetworkReply::Users(users))) => Ok(Some(users)),
            Ok(_) => Ok(None),
            Err(_) => Err(ErrorKind::Storage.error(format!(
                "the journal has not stored the users for the other nodes within {TIMEOUT:?}; check the data disk"
            ))),
        }
    }

    /// Merges the file with the catalog under the file's lock, and returns the resulting users.
    fn exchange(&self) -> Result<Option<Users>, Error> {
        // Without any users, there is no reason to create the lock file.
        if self.file.load()?.is_none() && self.ask(UserCommand::Read)?.is_none() {
            return Ok(None);
        }

        let _exclusive = self.file.lock()?;
        let old = self.file.load_revision()?.map(Box::new);
        let Some(new) = self.ask(UserCommand::Exchange(old.clone()))? else {
            return Ok(old.map(|old| old.users));
        };
        if old.as_ref() != Some(&new) {
            self.file.save_revision(&new.users, new.revision)?;
        }
        Ok(Some(new.users))
    }
}

impl Replica for Sharing {
    fn is_shared(&self) -> bool {
        self.network.is_clustered()
    }

    fn merge(&self, install: &mut dyn FnMut(Option<Users>)) -> Result<(), Error> {
        if !self.is_running.load(Ordering::Acquire) {
            return Err(ErrorKind::Storage
                .error("this node is still reading its cluster's users; try again soon"));
        }

        match self.exchange() {
            Ok(users) => {
                install(users);
                Ok(())
            }
            Err(error) => {
                // A revocation takes effect even if the file cannot be read or written.
                install(self.ask(UserCommand::Read)?.map(|stored| stored.users));
                Err(error)
            }
        }
    }

    fn await_others(&self) -> Result<(), Error> {
        self.ask(UserCommand::AwaitReplication).map(drop)
    }

    fn replace(&self, before: Option<&Users>, after: &Users) -> Result<Replacement, Error> {
        let command = NetworkCommand::Users(UserCommand::Replace {
            before: before.cloned().map(Box::new),
            after: Box::new(after.clone()),
        });

        match self.registry.ask(command).recv_timeout(TIMEOUT) {
            Ok(Reply::Network(NetworkReply::Acknowledged { behind })) => {
                Ok(Replacement::Acknowledged {
                    nodes_behind: behind,
                })
            }
            Ok(Reply::Network(NetworkReply::Done)) => Ok(Replacement::Local),
            Ok(Reply::Refused(refusal)) if refusal.kind == RefusalKind::Conflict => {
                Ok(Replacement::Outdated)
            }
            Ok(Reply::Refused(refusal)) => Err(ErrorKind::Unavailable.error(refusal.detail)),
            _ => Err(ErrorKind::Unavailable.error(format!(
                "the cluster has not confirmed the change within {TIMEOUT:?}, and may still make \
                 it; see `packhorse cluster status`"
            ))),
        }
    }
}
