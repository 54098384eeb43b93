//! Stores users in the database, in the format of the users file.

use crate::users_file::format;
use packhorse_access::{Error, ErrorKind, Users};
use packhorse_auth::UserStore;
use packhorse_sql::{Connection, Database, UserTable, block_on, schema};
use std::any::Any;

/// The users that all nodes of a database share.
#[derive(Debug)]
pub struct UsersDatabase(pub(crate) UserTable);

impl UsersDatabase {
    /// Connects for an offline command, and creates the schema if necessary.
    pub fn connect(url: &str) -> Result<UsersDatabase, packhorse_sql::Error> {
        let database = Database::parse(url)?;
        block_on(schema::prepare(&mut Connection::new(&database, "users")))?;
        Ok(UsersDatabase(UserTable::new(&database)))
    }

    /// Returns whether a broker has ever run on the database.
    pub fn is_used(&self) -> Result<bool, packhorse_sql::Error> {
        self.0.has_nodes()
    }

    /// Replaces the users without the lock. Returns `false` if they have changed since they were
    /// loaded.
    pub(crate) fn try_save(&self, users: &Users) -> Result<bool, Error> {
        self.0.try_save(&format::encode(users)).map_err(failed)
    }
}

impl UserStore for UsersDatabase {
    fn lock(&self) -> Result<Box<dyn Any>, Error> {
        self.0.lock().map_err(failed)
    }

    fn load(&self) -> Result<Option<Users>, Error> {
        let Some(text) = self.0.load().map_err(failed)? else {
            return Ok(None);
        };
        format::decode(&text)
            .map(Some)
            .map_err(|why| ErrorKind::Invalid.error(format!("the table packhorse.users: {why}")))
    }

    fn save(&self, users: &Users) -> Result<(), Error> {
        self.0.save(&format::encode(users)).map_err(failed)
    }
}

fn failed(error: packhorse_sql::Error) -> Error {
    ErrorKind::Storage.error(error.text)
}
