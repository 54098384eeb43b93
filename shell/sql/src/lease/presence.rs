//! Tells a dead holder from a slow one, so that a standby need not wait out the lease.
//!
//! A holder with direct sessions begins its id with the tag in their names. It counts as dead when
//! all of these hold:
//!
//! 1. The standby has seen such a session, and none for the grace period since. A live holder
//!    reconnects sooner.
//! 2. The standby's own session has lasted throughout, so neither the database nor a shared proxy
//!    has restarted.
//! 3. The holder does not answer on its AMQP port. One that is only cut off from the database still
//!    has clients, and needs its lease to close them.

use crate::{Connection, Error};
use std::time::{Duration, Instant, SystemTime};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_postgres::types::Type;
use uuid::Uuid;

/// Polls in a row that must find no session, however long they take.
const MIN_MISSES: u32 = 3;
const PROBE_TIMEOUT: Duration = Duration::from_millis(250);

/// Returns a random id for a new claim. On a direct connection it begins with this process's tag,
/// by which a standby finds the holder's database sessions.
pub(super) fn holder_id(connection: &Connection) -> Uuid {
    let random = Uuid::new_v4();
    let (first, second, third, rest) = random.as_fields();
    let tag = connection.process_tag().unwrap_or(first);
    Uuid::from_fields(tag, second, third, rest)
}

/// What must stay the same while the holder's sessions are missing.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct Viewpoint {
    pub(super) holder: Option<Uuid>,
    pub(super) server_started: SystemTime,
    /// The server process of the standby's session.
    pub(super) backend: i32,
}

#[derive(Default)]
pub(super) struct Presence {
    /// The viewpoint from which a session of the holder was last seen.
    seen_from: Option<Viewpoint>,
    missing: Option<Absence>,
}

/// Since when the holder's sessions are missing, and in how many polls.
struct Absence {
    since: Instant,
    misses: u32,
}

impl Presence {
    /// Returns true, once, when the holder's sessions have been missing for `grace`.
    pub(super) fn observe(
        &mut self,
        from: Viewpoint,
        has_session: bool,
        grace: Duration,
        now: Instant,
    ) -> bool {
        if has_session {
            self.seen_from = Some(from);
            self.missing = None;
            return false;
        }
        if self.seen_from != Some(from) {
            *self = Presence::default();
            return false;
        }

        let absence = self.missing.get_or_insert(Absence {
            since: now,
            misses: 0,
        });
        absence.misses += 1;

        let has_ended = absence.misses >= MIN_MISSES && now - absence.since >= grace;
        if has_ended {
            *self = Presence::default();
        }
        has_ended
    }

    pub(super) fn is_missing(&self) -> bool {
        self.missing.is_some()
    }
}

/// Frees the lease of a holder without sessions, unless it answers or has renewed it after
/// `expires` was read.
pub(super) async fn revoke_if_dead(
    connection: &mut Connection,
    holder: Option<Uuid>,
    expires: SystemTime,
) -> Result<bool, Error> {
    let sql = "SELECT host, coalesce(port, tls_port), port IS NULL FROM packhorse.member WHERE holder = $1";
    let Some(member) = connection.query(sql, &[(&holder, Type::UUID)]).await?.pop() else {
        return Ok(false);
    };
    let Some(port) = member.get::<_, Option<i32>>(1) else {
        return Ok(false);
    };

    let host = member.get(0);
    let uses_tls = member.get(2);
    if answers(host, port as u16, uses_tls).await {
        tracing::warn!("the holder has no database session but is running: waiting for its lease");
        return Ok(false);
    }

    tracing::warn!("the holder's database sessions have ended and it does not answer: taking over");
    let sql =
        "UPDATE packhorse.node SET holder = NULL WHERE holder = $1 AND expires = $2 RETURNING id";
    let revoked = connection
        .query(sql, &[(&holder, Type::UUID), (&expires, Type::TIMESTAMPTZ)])
        .await?;
    Ok(!revoked.is_empty())
}

/// Returns whether a process is behind the holder's AMQP port.
///
/// A port forwarder accepts and then closes for a dead process. A paused process accepts and stays
/// silent.
async fn answers(host: &str, port: u16, uses_tls: bool) -> bool {
    let Ok(Ok(mut socket)) = timeout(PROBE_TIMEOUT, TcpStream::connect((host, port))).await else {
        return false;
    };

    let header = if uses_tls {
        b"AMQP\x02\x01\0\0"
    } else {
        b"AMQP\x03\x01\0\0"
    };
    if socket.write_all(header).await.is_err() {
        return false;
    }

    let is_closed = matches!(timeout(PROBE_TIMEOUT, socket.read_u8()).await, Ok(Err(_)));
    !is_closed
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Polls every 100 ms. `+` finds a session, `-` finds none, and `r` finds none from a new
    /// session of the standby.
    fn ends_at(polls: &str) -> Vec<usize> {
        let mut presence = Presence::default();
        let start = Instant::now();
        let mut from = Viewpoint {
            holder: None,
            server_started: SystemTime::UNIX_EPOCH,
            backend: 0,
        };
        let ends = polls.char_indices().filter(|&(at, poll)| {
            from.backend += i32::from(poll == 'r');
            presence.observe(
                from,
                poll == '+',
                Duration::from_millis(300),
                start + Duration::from_millis(100) * at as u32,
            )
        });
        ends.map(|(at, _)| at).collect()
    }

    #[test]
    fn only_sessions_that_were_seen_to_end_count() {
        assert_eq!(ends_at("+----------"), [4]);
        assert_eq!(ends_at("+r-+----"), [7]);
        for polls in ["--------", "+---+---+", "+--r------"] {
            assert!(ends_at(polls).is_empty(), "{polls}");
        }
    }
}
