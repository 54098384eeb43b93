//! Inserts the messages of the next block on a second connection, while the current block waits for
//! the disk or a replica.
//!
//! The rows stay uncommitted until the current block is durable and their own has passed the fence,
//! so blocks still commit in order. Any failure discards the rows, and their block is then sent
//! whole.

use super::block::{Block, INSERT_REFS, with_insert_params};
use crate::{Connection, Error, Lease, Param};
use std::time::Duration;
use tokio::time::Instant;
use tokio_postgres::types::Type;

/// The fewest rows that are worth inserting ahead. Fewer would not make up for the additional round
/// trips.
const MIN_ROWS: usize = 128;
/// Bounds how long the rows' locks wait for another session, which the server's deadlock detection
/// cannot see.
pub(super) const TIME_LIMIT: Duration = Duration::from_secs(1);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(5);

/// An open transaction with the first inserts of the next block.
pub(super) struct Begun {
    pub(super) connection: Connection,
    pub(super) rows: usize,
    /// The database dates a block by the start of its transaction, so this is the block's time.
    pub(super) broker_ms: u64,
}

#[derive(Default)]
pub(super) struct Overlap {
    /// The second connection, while it has no transaction.
    spare: Option<Connection>,
    begun: Option<Begun>,
    paused_until: Option<Instant>,
}

impl Overlap {
    /// Sends the rows that `block` has gained, if they are enough.
    pub(super) async fn insert(
        &mut self,
        lease: &Lease,
        block: &Block,
        broker_ms: u64,
    ) -> Result<(), Error> {
        let inserted = self.begun.as_ref().map_or(0, |begun| begun.rows);
        let rows = block.independent_inserts(inserted);
        if rows.len() < MIN_ROWS || self.is_paused() {
            return Ok(());
        }

        let mut begun = match self.begun.take() {
            Some(begun) => begun,
            None => {
                let mut connection = self
                    .spare
                    .take()
                    .unwrap_or_else(|| Connection::new(lease.database(), "writer"));
                connection.begin().await?;
                Begun {
                    connection,
                    rows: 0,
                    broker_ms,
                }
            }
        };

        let send = async |params: &[Param<'_>]| {
            let node: Param<'_> = (&lease.node(), Type::INT4);
            let params = [&[node], params].concat();
            begun.connection.prepare(INSERT_REFS, &params).await?;
            begun.connection.query(INSERT_REFS, &params).await
        };
        with_insert_params(&rows, send).await?;

        begun.rows += rows.len();
        self.begun = Some(begun);
        Ok(())
    }

    fn is_paused(&self) -> bool {
        self.paused_until
            .is_some_and(|until| Instant::now() < until)
    }

    pub(super) fn take(&mut self) -> Option<Begun> {
        self.begun.take()
    }

    /// Closes the second connection, which may lead to a server that has been replaced.
    pub(super) fn abandon(&mut self) {
        *self = Overlap {
            paused_until: Some(Instant::now() + PAUSE_AFTER_FAILURE),
            ..Overlap::default()
        };
    }

    pub(super) fn set_spare(&mut self, connection: Connection) {
        self.spare = Some(connection);
    }
}
