//! What all sessions share: the current connection, the time, pending tickets and notices for the
//! caller.

use super::options::millis;
use super::{Config, Error, LinkKey, Xid};
use crate::{Client, Options};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;
use packhorse_amqp10::codec::Value;
use packhorse_amqp10::engine::{Connection, OpenFrame};
use packhorse_amqp10::transaction::TxStatus;

/// Something that the caller must act on.
#[derive(Debug)]
pub enum Notice {
    /// The command with this ticket has finished.
    Done(u64, Result<Reply, Error>),
    /// Polling this producer or consumer may now succeed.
    Ready(LinkKey),
}

/// The result of a successful command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The command has no further result.
    Done,
    /// A prepared branch had no work, and is complete.
    ReadOnly,
    /// The branches that an XA recover found.
    Branches(Vec<Xid>),
}

/// What a broker says about itself when a connection opens.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct BrokerInfo {
    /// The broker's AMQP container id.
    pub container_id: String,
    /// The name of the broker's software.
    pub product: Option<String>,
    /// A Packhorse broker's id. Connections with equal ids reach the same XA resource manager.
    pub id: Option<[u8; 16]>,
    /// The offered capabilities, such as `DELAYED_DELIVERY`.
    pub capabilities: Vec<String>,
    /// The `failover-server-list`.
    pub failover_servers: Vec<FailoverServer>,
}

/// A broker that another one recommends for failover.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FailoverServer {
    /// A DNS name or an IP address.
    pub host: String,
    /// The TCP port.
    pub port: u16,
    /// The URL scheme, such as `amqps`.
    pub scheme: Option<String>,
}

impl BrokerInfo {
    pub(super) fn read(frame: &OpenFrame<'_>) -> BrokerInfo {
        let open = frame.decode();
        let properties = open.properties.unwrap_or_default();
        let servers = properties
            .get("failover-server-list")
            .and_then(|list| list.as_list())
            .unwrap_or_default();
        BrokerInfo {
            container_id: open.container_id.into(),
            product: properties
                .get("product")
                .and_then(|name| name.as_text())
                .map(String::from),
            id: crate::broker_id(frame),
            capabilities: open.offered_capabilities.iter().map(String::from).collect(),
            failover_servers: servers.iter().filter_map(FailoverServer::read).collect(),
        }
    }

    pub(super) fn offers(&self, capability: &str) -> bool {
        self.capabilities
            .iter()
            .any(|offered| offered == capability)
    }
}

impl FailoverServer {
    fn read(entry: Value<'_>) -> Option<FailoverServer> {
        let entry = entry.as_map()?;
        let text = |key| entry.get(key)?.as_text().map(String::from);

        // Artemis sends the port as a string.
        let port = entry.get("port")?;
        let port = port.as_integer().or_else(|| port.as_text()?.parse().ok())?;
        let port = u16::try_from(port).ok()?;

        Some(FailoverServer {
            host: text("network-host")?,
            port,
            scheme: text("scheme"),
        })
    }
}

/// Identifies a pending command that is subject to the request timeout. Unlike the caller's ticket
/// it is never reused, so finishing a request twice is harmless.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RequestId(u64);

struct Request {
    ticket: Option<u64>,
    /// When the request times out. Commands do not know the time, so the next `advance` sets this.
    deadline_ms: Option<u64>,
}

pub(super) struct Context {
    pub(super) config: Config,
    /// The current connection, or the last one.
    pub(super) client: Client,
    pub(super) broker: BrokerInfo,
    pub(super) now_ms: u64,
    /// Whether the output has space for messages in this turn.
    pub(super) may_transmit: bool,
    pub(super) next_commit: u64,
    pub(super) notices: VecDeque<Notice>,
    requests: BTreeMap<RequestId, Request>,
    last_request: u64,
}

impl Context {
    pub(super) fn new(config: Config) -> Context {
        Context {
            config,
            client: Client::new(Options::default(), 0),
            broker: BrokerInfo::default(),
            now_ms: 0,
            may_transmit: false,
            next_commit: 0,
            notices: VecDeque::new(),
            requests: BTreeMap::new(),
            last_request: 0,
        }
    }

    /// Returns the protocol engine. Its commands fail when their link has just ended. Callers
    /// ignore that, because the end is also reported as an event.
    pub(super) fn engine(&mut self) -> &mut Connection {
        &mut self.client.connection
    }

    /// Returns whether the broker is Packhorse, which alone announces a broker id.
    pub(super) fn is_packhorse(&self) -> bool {
        self.broker.id.is_some()
    }

    /// Returns an id for a link that no other client uses.
    pub(super) fn unique_id(&self, link: LinkKey) -> u128 {
        u128::from_be_bytes(self.config.id) ^ u128::from(link.token())
    }

    /// Returns a new commit token, if the outcome could be asked for later.
    pub(super) fn next_token(&mut self) -> Option<TxStatus> {
        let broker = self.broker.id?;
        if !self.config.reconnects {
            return None;
        }

        let counter = self.next_commit;
        self.next_commit += 1;
        Some(TxStatus {
            broker,
            session: self.config.id,
            counter,
        })
    }

    pub(super) fn request(&mut self, ticket: u64) -> RequestId {
        self.add_request(Some(ticket), None)
    }

    /// Starts a request timeout that no caller waits for.
    pub(super) fn watchdog(&mut self) -> RequestId {
        let timeout_ms = millis(self.config.request_timeout).max(1);
        self.add_request(None, Some(self.now_ms.saturating_add(timeout_ms)))
    }

    pub(super) fn is_watchdog(&self, id: RequestId) -> bool {
        self.requests
            .get(&id)
            .is_some_and(|request| request.ticket.is_none())
    }

    fn add_request(&mut self, ticket: Option<u64>, deadline_ms: Option<u64>) -> RequestId {
        self.last_request += 1;
        let id = RequestId(self.last_request);
        self.requests.insert(
            id,
            Request {
                ticket,
                deadline_ms,
            },
        );
        id
    }

    pub(super) fn finish(&mut self, id: RequestId, result: Result<Reply, Error>) {
        if let Some(request) = self.requests.remove(&id)
            && let Some(ticket) = request.ticket
        {
            self.notices.push_back(Notice::Done(ticket, result));
        }
    }

    pub(super) fn finish_all(
        &mut self,
        ids: impl IntoIterator<Item = RequestId>,
        result: &Result<Reply, Error>,
    ) {
        for id in ids {
            self.finish(id, result.clone());
        }
    }

    pub(super) fn fail_requests(&mut self, error: &Error) {
        for request in core::mem::take(&mut self.requests).into_values() {
            if let Some(ticket) = request.ticket {
                self.notices
                    .push_back(Notice::Done(ticket, Err(error.clone())));
            }
        }
    }

    /// Sets the time, and starts the timeouts of the requests that were made since the last call.
    pub(super) fn set_time(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        for request in self.requests.values_mut().rev() {
            if request.deadline_ms.is_some() {
                break;
            }
            request.deadline_ms = Some(now_ms.saturating_add(millis(self.config.request_timeout)));
        }
    }

    /// Returns the request that expires first, and its deadline.
    pub(super) fn oldest_request(&self) -> Option<(RequestId, u64)> {
        let (id, request) = self.requests.first_key_value()?;
        Some((*id, request.deadline_ms?))
    }
}
