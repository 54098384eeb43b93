//! Tells a network fault from a crash of the client.
//!
//! A process that connects again after a loss was not crashed by its messages, so its later losses
//! use no delivery attempt. If it does crash, its successor is a new process, and is charged.

use super::Peer;
use crate::cluster::client_ids::process_of;
use crate::links::Broker;
use packhorse_engine::mail::ClientIdMail;
use std::sync::Arc;

/// What is known about the process behind a connection.
#[derive(Default)]
pub(super) struct ClientProcess {
    /// The name of the process in the registry, until its loss is reported.
    process: Option<Arc<str>>,
    /// The process has outlived the loss of an earlier connection.
    pub(super) has_survived: bool,
    /// This connection is ending without the client's request.
    pub(super) is_lost: bool,
}

impl ClientProcess {
    /// Asks the registry whether the process that has generated `id` was lost before.
    pub(super) fn identify(&mut self, broker: &mut Broker<'_>, peer: &Peer, id: &str) {
        let Some(process) = process_of(id) else {
            return;
        };

        let process: Arc<str> = format!("{process}\0{}", peer.user.name()).into();
        let mail = ClientIdMail::ProcessConnected {
            connection: peer.origin.connection,
            shard: peer.origin.shard,
        };
        broker.tell_client_ids(process.clone(), mail);
        self.process = Some(process);
    }

    pub(super) fn process(&self) -> Option<Arc<str>> {
        self.process.clone()
    }

    /// Reports a loss. One without a consumer does not count, because some clients end every
    /// connection by closing its socket.
    pub(super) fn on_consumer_closed(&mut self, broker: &mut Broker<'_>) {
        if self.is_lost
            && let Some(process) = self.process.take()
        {
            broker.tell_client_ids(process, ClientIdMail::ProcessLost);
        }
    }
}
