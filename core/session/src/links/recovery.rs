//! Tells the failure of a message from a rollback that a recovering application causes.
//!
//! Spring's listeners share a connection, and close it when one of them meets an error:
//!
//! 1. A failover, a cut or a timeout fails one listener's transaction.
//! 2. That listener closes the connection, and the client rolls back the work of the others.
//! 3. Those fail when they finish their messages, and close the new connection in turn.
//!
//! Such a rollback has the same frames as that of a listener that has thrown. So while a process
//! recovers, a rollback counts as a lost consumer, which cannot reach the default delivery limit.

use super::Broker;
use crate::cluster::client_ids::process_of;
use packhorse_engine::mail::{ClientIdMail, LinkRef, Principal};
use packhorse_model::{QueueId, Sequence, SortedSet};
use std::sync::Arc;

/// How long a process counts as recovering after its latest error.
const RECOVERY_MS: u64 = 60_000;
const MAX_REMEMBERED_ROLLBACKS: usize = 1_024;

/// Identifies a message across its deliveries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MessageKey {
    pub(super) queue: QueueId,
    pub(super) sequence: Sequence,
}

/// Whether the process behind a connection is recovering from an error that no listener has caused.
#[derive(Debug, Default)]
pub struct ClientRecovery {
    /// The name of the process in the registry, which tells its later connections.
    process: Option<Arc<str>>,
    /// The end of the recovery, in monotonic milliseconds.
    until_ms: u64,
    /// The first message of each transaction that this connection has rolled back meanwhile.
    rolled_back: SortedSet<MessageKey>,
}

impl ClientRecovery {
    /// Asks the registry whether the process that has generated `id` is recovering.
    pub(crate) fn identify(
        &mut self,
        broker: &mut Broker<'_>,
        origin: LinkRef,
        user: &Principal,
        id: &str,
    ) {
        let Some(process) = process_of(id) else {
            return;
        };

        let process: Arc<str> = format!("{process}\0{}", user.name()).into();
        let mail = ClientIdMail::ProcessConnected {
            connection: origin.connection,
            shard: origin.shard,
        };
        broker.tell_client_ids(process.clone(), mail);
        self.process = Some(process);
    }

    /// Records that the client has met an error.
    #[cold]
    pub fn begin(&mut self, broker: &mut Broker<'_>) {
        let until_ms = broker.mono_ms() + RECOVERY_MS;
        if until_ms == self.until_ms {
            return;
        }

        self.extend(until_ms);
        if let Some(process) = self.process.clone() {
            broker.tell_client_ids(process, ClientIdMail::ProcessRecovering { until_ms });
        }
    }

    pub(crate) fn extend(&mut self, until_ms: u64) {
        self.until_ms = self.until_ms.max(until_ms);
    }

    /// Returns whether the process is recovering now.
    #[inline]
    pub fn is_active(&self, broker: &Broker<'_>) -> bool {
        broker.mono_ms() < self.until_ms
    }

    /// Records a rollback, and returns whether the recovery may have caused it. A close rolls a
    /// message back only once, so a repeated rollback on one connection is the message's own.
    pub(super) fn explains_rollback(
        &mut self,
        broker: &Broker<'_>,
        first_message: Option<MessageKey>,
    ) -> bool {
        if !self.is_active(broker) {
            return false;
        }
        let Some(message) = first_message else {
            return true;
        };

        if self.rolled_back.len() >= MAX_REMEMBERED_ROLLBACKS {
            self.rolled_back.clear();
        }
        self.rolled_back.insert(message)
    }
}
