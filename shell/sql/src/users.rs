//! The users of all nodes, stored as one document. Changes are rare, so each call blocks and has
//! its own connection.

use crate::connection::runtime;
use crate::{Connection, Database, Error, ErrorKind, Param, block_on};
use std::any::Any;
use std::cell::Cell;
use tokio_postgres::types::Type;

const LOCK: &str = "LOCK packhorse.users_lock IN EXCLUSIVE MODE";
const UPDATE: &str = "
    UPDATE packhorse.users SET revision = revision + 1, document = $2 WHERE revision = $1
    RETURNING revision, packhorse.commit_durably()";

/// Access to the stored users.
#[derive(Clone, Debug)]
pub struct UserTable {
    database: Database,
    /// The revision that was last loaded or saved.
    revision: Cell<i64>,
}

impl UserTable {
    /// Returns a handle without connecting. The schema must exist before it is used.
    pub fn new(database: &Database) -> UserTable {
        UserTable {
            database: database.clone(),
            revision: Cell::new(0),
        }
    }

    fn connection(&self) -> Connection {
        Connection::new(&self.database, "users")
    }

    /// Makes other writers wait until the result is dropped. A paused process loses this lock, and
    /// then cannot save.
    pub fn lock(&self) -> Result<Box<dyn Any>, Error> {
        let runtime = runtime()?;
        let mut connection = self.connection();

        runtime.block_on(connection.begin())?;
        runtime.block_on(connection.batch(LOCK))?;
        Ok(Box::new((connection, runtime)))
    }

    /// Returns whether the database has a node that these users apply to.
    pub fn has_nodes(&self) -> Result<bool, Error> {
        let sql = "SELECT EXISTS (SELECT FROM packhorse.node)";
        let row = block_on(self.connection().query_one(sql, &[]))?;
        Ok(row.get(0))
    }

    /// Returns the document, or `None` if no user was ever stored.
    pub fn load(&self) -> Result<Option<String>, Error> {
        let sql = "SELECT revision, document FROM packhorse.users";
        let row = block_on(self.connection().query_one(sql, &[]))?;

        self.revision.set(row.get(0));
        Ok(row.get(1))
    }

    /// As [`UserTable::save`], for a writer that does not hold the lock. It waits for those who do.
    /// Returns `false` if the document has changed.
    pub fn try_save(&self, document: &str) -> Result<bool, Error> {
        let revision = block_on(async {
            let mut connection = self.connection();
            connection.begin().await?;
            connection.batch(LOCK).await?;
            let revision = self.update(&mut connection, document).await?;
            connection.commit().await?;
            Ok(revision)
        })?;

        if let Some(revision) = revision {
            self.revision.set(revision);
        }
        Ok(revision.is_some())
    }

    /// Replaces the document, unless it has changed since [`UserTable::load`].
    pub fn save(&self, document: &str) -> Result<(), Error> {
        let Some(revision) = block_on(self.update(&mut self.connection(), document))? else {
            return Err(ErrorKind::InUse.error("another process has changed the users; try again"));
        };

        self.revision.set(revision);
        Ok(())
    }

    /// Returns the new revision, or `None` if the document has changed.
    async fn update(
        &self,
        connection: &mut Connection,
        document: &str,
    ) -> Result<Option<i64>, Error> {
        let params: [Param<'_>; _] = [(&self.revision.get(), Type::INT8), (&document, Type::TEXT)];
        let rows = connection.query(UPDATE, &params).await?;
        Ok(rows.first().map(|row| row.get(0)))
    }
}
