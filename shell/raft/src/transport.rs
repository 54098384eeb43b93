//! Requests and responses of any size, over the broker's lossy and bounded messages between peers.

use crate::message::{Body, Message, Part, Request, Response};
use crate::storage::Identity;
use crate::{Host, lock};
use bytes::Bytes;
use packhorse_catalog::log::LogEvent;
use packhorse_consensus::codec::Codec;
use packhorse_consensus::types::{ReplicaId, random};
use packhorse_model::{BrokerId, SortedMap};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// Maximum bytes of a request in one message.
pub(crate) const PART_BYTES: usize = 256 << 10;
/// Time to answer a part that is not the last.
const PART_TIMEOUT: Duration = Duration::from_secs(1);
/// An incomplete request is forgotten after this time without a new part.
const INCOMPLETE_TIMEOUT: Duration = Duration::from_secs(5);

/// Where the response to a request goes.
#[derive(Clone, Copy)]
pub(crate) struct Caller {
    pub(crate) replica: ReplicaId,
    call: Option<u64>,
}

struct Call {
    target: ReplicaId,
    response: oneshot::Sender<Response>,
}

struct Incomplete {
    bytes: Vec<u8>,
    extended_at: Instant,
}

#[derive(Default)]
struct Tables {
    peers: Vec<BrokerId>,
    /// Numbers calls and requests. It starts at random, so that a late response to an earlier
    /// process matches no call.
    last_number: u64,
    calls: SortedMap<u64, Call>,
    /// By sender and request number.
    incomplete: SortedMap<(ReplicaId, u64), Incomplete>,
}

pub(crate) struct Transport {
    identity: Identity,
    host: Arc<Host>,
    tables: Mutex<Tables>,
}

impl Transport {
    pub(crate) fn new(identity: Identity, host: Arc<Host>) -> io::Result<Transport> {
        let tables = Tables {
            last_number: random()? >> 1,
            ..Tables::default()
        };
        Ok(Transport {
            identity,
            host,
            tables: Mutex::new(tables),
        })
    }

    /// Sets the reachable brokers, and fails the calls to all others.
    pub(crate) fn set_peers(&self, peers: &[BrokerId]) {
        let mut tables = lock(&self.tables);
        tables
            .calls
            .retain(|_, call| peers.contains(&call.target.broker));
        tables.peers = peers.to_vec();
    }

    /// Forgets abandoned calls and requests.
    pub(crate) fn expire(&self) {
        let mut tables = lock(&self.tables);
        tables.calls.retain(|_, call| !call.response.is_closed());
        tables.incomplete.retain(|_, request| {
            request.extended_at.elapsed() < INCOMPLETE_TIMEOUT * self.host.time_scale
        });
    }

    /// Sends a small request that needs no response.
    pub(crate) fn notify(&self, broker: BrokerId, request: &Request) {
        let part = Part {
            request: self.next_number(),
            offset: 0,
            is_last: true,
            bytes: request.to_bytes(),
        };
        self.send(broker, None, None, Body::Part(part));
    }

    /// Sends a request, and waits for the response until `timeout` after its last part.
    pub(crate) async fn call(
        &self,
        target: ReplicaId,
        request: Request,
        timeout: Duration,
    ) -> Option<Response> {
        let number = self.next_number();
        let mut rest = request.to_bytes();
        let mut offset = 0;
        loop {
            let bytes = rest.split_to(rest.len().min(PART_BYTES));
            let part = Part {
                request: number,
                offset,
                is_last: rest.is_empty(),
                bytes,
            };
            if part.is_last {
                return self.call_part(target, part, timeout).await;
            }

            self.call_part(target, part, PART_TIMEOUT).await?;
            offset += PART_BYTES as u64;
        }
    }

    async fn call_part(
        &self,
        target: ReplicaId,
        part: Part,
        timeout: Duration,
    ) -> Option<Response> {
        if !lock(&self.tables).peers.contains(&target.broker) {
            return None;
        }

        let number = self.next_number();
        let (response, answered) = oneshot::channel();
        lock(&self.tables)
            .calls
            .insert(number, Call { target, response });
        self.send(
            target.broker,
            Some(target.nonce),
            Some(number),
            Body::Part(part),
        );
        tokio::time::timeout(timeout * self.host.time_scale, answered)
            .await
            .ok()?
            .ok()
    }

    pub(crate) fn respond(&self, Caller { replica, call }: Caller, response: Response) {
        if call.is_some() {
            self.send(
                replica.broker,
                Some(replica.nonce),
                call,
                Body::Response(response),
            );
        }
    }

    /// Handles a message, and returns the request that it completes, if any. Ignores a message that
    /// is malformed, belongs to another log, or is meant for an earlier replica of this broker.
    pub(crate) fn receive(&self, broker: BrokerId, bytes: Bytes) -> Option<(Caller, Request)> {
        let message = Message::from_bytes(bytes)?;
        let Identity { log_id, replica } = self.identity;
        if message.log_id != log_id || message.to.is_some_and(|nonce| nonce != replica.nonce) {
            return None;
        }

        let sender = ReplicaId {
            broker,
            nonce: message.from,
        };
        match message.body {
            Body::Part(part) => {
                let caller = Caller {
                    replica: sender,
                    call: message.call,
                };
                let request = Request::from_bytes(self.assemble(caller, part)?)?;
                Some((caller, request))
            }
            Body::Response(response) => {
                let call = lock(&self.tables).calls.remove(&message.call?)?;
                if call.target == sender {
                    // The call may have timed out.
                    let _ = call.response.send(response);
                }
                None
            }
        }
    }

    /// Adds a part to its request. Returns the request if it is complete.
    fn assemble(&self, caller: Caller, part: Part) -> Option<Bytes> {
        let key = (caller.replica, part.request);
        let earlier = lock(&self.tables).incomplete.remove(&key);
        let mut bytes = earlier.map_or_else(Vec::new, |request| request.bytes);
        if part.offset != bytes.len() as u64 {
            return None;
        }

        bytes.extend_from_slice(&part.bytes);
        if part.is_last {
            return Some(bytes.into());
        }

        let request = Incomplete {
            bytes,
            extended_at: Instant::now(),
        };
        lock(&self.tables).incomplete.insert(key, request);
        self.respond(caller, Response::Received);
        None
    }

    fn next_number(&self) -> u64 {
        let mut tables = lock(&self.tables);
        tables.last_number += 1;
        tables.last_number
    }

    fn send(&self, broker: BrokerId, to: Option<u64>, call: Option<u64>, body: Body) {
        let message = Message {
            log_id: self.identity.log_id,
            from: self.identity.replica.nonce,
            to,
            call,
            body,
        };
        self.host.emit(LogEvent::Send {
            to: broker,
            bytes: message.to_bytes(),
        });
    }
}
