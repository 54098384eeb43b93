//! The users of all nodes, stored as one document. Changes are rare, so each call blocks and has
//! its own connection.

use crate::connection::runtime;
use crate::{Connection, Database, Error, ErrorKind, block_on};
use std::any::Any;
use std::cell::Cell;
use tokio_postgres::types::Type;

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
        runtime.block_on(
            connection.batch("SELECT pg_advisory_xact_lock('packhorse.users'::regclass::int8)"),
        )?;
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
        let sql = "WITH turn AS MATERIALIZED (SELECT pg_advisory_xact_lock('packhorse.users'::regclass::int8))
                   UPDATE packhorse.users SET revision = revision + 1, document = $2 FROM turn WHERE revision = $1
                   RETURNING revision, packhorse.commit_durably()";
        self.update(sql, document)
    }

    /// Replaces the document, unless it has changed since [`UserTable::load`].
    pub fn save(&self, document: &str) -> Result<(), Error> {
        let sql =
            "UPDATE packhorse.users SET revision = revision + 1, document = $2 WHERE revision = $1
                   RETURNING revision, packhorse.commit_durably()";
        if !self.update(sql, document)? {
            return Err(ErrorKind::InUse.error("another process has changed the users; try again"));
        }
        Ok(())
    }

    fn update(&self, sql: &str, document: &str) -> Result<bool, Error> {
        let rows = block_on(self.connection().query(
            sql,
            &[(&self.revision.get(), Type::INT8), (&document, Type::TEXT)],
        ))?;

        let Some(row) = rows.first() else {
            return Ok(false);
        };
        self.revision.set(row.get(0));
        Ok(true)
    }
}
