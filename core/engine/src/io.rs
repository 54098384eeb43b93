//! What goes into a shard and what comes out.

mod forward;

pub use forward::{BranchScan, Forward, ForwardedRequest, TxnOwner};
pub use forward::{decode_answer, encode_answer, merge_page};

use crate::command::{Command, Reply};
use crate::mail::{Body, ClusterMail, LinksMail};
pub use crate::options::Protocol;
use crate::options::{DialTls, Encryption, HostPort};
use packhorse_access::{Access, Attempt, Verdict};
use packhorse_catalog::log::LogEvent;
use packhorse_lane::wire::Wire;
use packhorse_model::{BrokerId, ConnectionId, ShardId};
use std::sync::{Arc, Weak};

/// Where a connection comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// Address and port of the peer, for logs and operators.
    pub peer: String,
    /// Address and port it connected to.
    pub local: String,
    /// Both ends are loopback addresses: logins without a user are allowed.
    pub loopback: bool,
    /// Set if two nodes use TLS without certificates. Only the two ends of that session know the
    /// value, so their login must cover it.
    pub binding: Option<Box<[u8; 32]>>,
}

/// What a listener has established about a connection. The default describes AMQP over plain TCP.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Security {
    /// The connection uses TLS.
    pub encrypted: bool,
    /// The name in the verified client certificate: its common name, or else its first alternative
    /// name.
    pub identity: Option<String>,
    /// The connection uses WebSocket.
    pub websocket: bool,
    /// The protocol that the peer must speak.
    pub protocol: Protocol,
    /// The connection exceeds the limit for clients, so the peer must be a node of the cluster.
    pub is_for_nodes: bool,
    /// The member of a replica set that the client has connected to, if that relays it.
    pub relayed_by: Option<std::sync::Arc<str>>,
}

impl Security {
    /// Describes a completed TLS handshake.
    pub fn tls(identity: Option<String>) -> Security {
        Security {
            encrypted: true,
            identity,
            ..Security::default()
        }
    }
}

/// How a connection ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lost {
    /// The peer closed its direction.
    Eof,
    /// The socket failed, with the operating system's description.
    Error(String),
    /// The shell has closed the socket, because the broker may not serve.
    Suspended,
    /// The member that relays the client is shutting down. Output still reaches the client.
    RelayStopping,
}

/// An event that the shell gives to a shard.
#[derive(Debug)]
pub enum Input<'a> {
    /// A socket was accepted and belongs to this shard from now on.
    Accepted {
        /// A fresh id.
        connection: ConnectionId,
        /// The addresses of both ends.
        endpoint: Endpoint,
    },
    /// As [`Input::Accepted`], for a connection that uses a protocol other than AMQP, or that has
    /// completed a TLS or WebSocket handshake.
    Established {
        /// A fresh id.
        connection: ConnectionId,
        /// The addresses of both ends.
        endpoint: Endpoint,
        /// The result of the handshake.
        security: Security,
    },
    /// The socket of an [`Effect::Connect`] is ready, after any TLS handshake. It belongs to this
    /// shard from now on.
    Connected {
        /// The token of the [`Effect::Connect`].
        token: u64,
        /// A fresh id.
        connection: ConnectionId,
        /// The addresses of both ends.
        endpoint: Endpoint,
    },
    /// An [`Effect::Connect`] has failed.
    ConnectFailed {
        /// The token of the [`Effect::Connect`].
        token: u64,
        /// What failed, for operators.
        error: String,
    },
    /// Bytes arrived, in order. At most 256 KiB in one turn over all connections.
    Received {
        /// The connection; one that the shard has ended already is ignored.
        connection: ConnectionId,
        /// The bytes.
        bytes: &'a [u8],
    },
    /// The connection has ended. All of its bytes were passed as [`Input::Received`] before.
    Lost {
        /// The connection.
        connection: ConnectionId,
        /// How the connection ended.
        how: Lost,
    },
    /// A command of an operator. Answered exactly once by [`Effect::AdminReply`], perhaps by
    /// another shard.
    Admin {
        /// Identifies the command in its reply. Must be unique in the process.
        id: u64,
        /// The command.
        command: Command,
    },
    /// From another shard, in the order it was sent.
    Mail(Box<Mail>),
    /// Begins a graceful shutdown: the shard refuses new connections, closes links and connections
    /// with `amqp:connection:forced`, and flushes. [`Effect::Stopped`] follows.
    Stop,
}

/// What a shard sends to another. Opaque to the shell: it moves these between shards, in order per
/// pair.
#[derive(Debug)]
pub struct Mail(pub Body);

impl Mail {
    /// Returns mail for every shard of a node that drops all its clients. Their requests stop
    /// waiting for the cluster's log, so that none applies after its client has moved on.
    pub fn suspended() -> Box<Mail> {
        Box::new(Mail(ClusterMail::Suspended.into()))
    }

    /// Returns mail for a shard that stops serving clients, or that serves them again after a
    /// suspension or a pause of the process. That time does not count towards a queue's expiry.
    pub fn serving(is_serving: bool) -> Box<Mail> {
        Box::new(Mail(ClusterMail::Serving(is_serving).into()))
    }

    /// Returns mail for shard 0 with an event of the cluster's log.
    pub fn log(event: LogEvent) -> Box<Mail> {
        Box::new(Mail(ClusterMail::Log(event).into()))
    }

    /// Returns mail for every shard, which then delivers no persistent message until a write has
    /// succeeded.
    pub fn store_silent() -> Box<Mail> {
        Box::new(Mail(Body::StoreSilent))
    }

    /// Returns mail for shard 0 with records that another node has stored in a shared database.
    pub fn definitions(node: BrokerId, records: &[Vec<u8>]) -> Box<Mail> {
        let definitions = records
            .iter()
            .filter_map(|record| Wire::decode(record).ok())
            .collect();
        Box::new(Mail(ClusterMail::Stored(node, definitions).into()))
    }

    /// Returns mail that replaces a shard's users. Every shard must get the same snapshots in the
    /// same order.
    pub fn set_access(access: Arc<Access>) -> Box<Mail> {
        Box::new(Mail(Body::Access(access)))
    }
}

/// A login attempt to be checked off the shard's thread.
#[derive(Debug)]
pub struct LoginCheck {
    /// The connection that is logging in.
    pub connection: ConnectionId,
    /// The attempt, which is dropped when its connection ends.
    pub attempt: Weak<Attempt>,
}

impl LoginCheck {
    /// Returns the mail that tells the asking shard the result.
    pub fn answer(self, verdict: Verdict) -> Box<Mail> {
        Box::new(Mail(Body::Links(LinksMail::Login {
            connection: self.connection,
            verdict,
        })))
    }
}

/// The severity of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Details for troubleshooting.
    Debug,
    /// Normal operation.
    Info,
    /// Something was refused or went wrong for one peer.
    Warn,
    /// A failure of the broker itself.
    Error,
}

/// A request from a shard to the shell. The shell fetches the bytes to write with
/// `Shard::output`.
#[derive(Debug)]
pub enum Effect {
    /// The connection has bytes to write.
    Output {
        /// The connection.
        connection: ConnectionId,
    },
    /// Write the remaining output within a timeout, then close the socket. The id is not used
    /// again, and the shard expects no [`Input::Lost`].
    Close {
        /// The connection.
        connection: ConnectionId,
    },
    /// Pause or resume reading this socket, for back-pressure.
    Reading {
        /// The connection.
        connection: ConnectionId,
        /// Whether reading stops until the next such effect.
        paused: bool,
    },
    /// Resolve the host and dial it. Answered once, to this shard and within a bounded time, by
    /// [`Input::Connected`] or [`Input::ConnectFailed`].
    Connect {
        /// Echoed in the answer.
        token: u64,
        /// Where to connect.
        address: HostPort,
        /// `None` means a plain listener.
        tls: Option<Box<DialTls>>,
        /// When to ask a plain listener for the encryption between nodes.
        encryption: Encryption,
    },
    /// The answer to an operator.
    AdminReply {
        /// The command's id.
        id: u64,
        /// The answer.
        reply: Box<Reply>,
    },
    /// For another shard: put it into its mailbox and wake it.
    Mail {
        /// The other shard.
        to: ShardId,
        /// The content.
        mail: Box<Mail>,
    },
    /// A line for the log.
    Log {
        /// The severity.
        level: Level,
        /// The connection it is about.
        connection: Option<ConnectionId>,
        /// One sentence: what happened to which thing, and why.
        text: String,
    },
    /// Check a login. This occurs only after [`Mail::set_access`] has configured users.
    CheckLogin(LoginCheck),
    /// Ask other nodes. This occurs only with [`crate::options::NetworkOptions::shares_database`].
    Forward(Box<Forward>),
    /// The graceful shutdown is still storing non-persistent messages. Restart its timeout.
    ShutdownProgress,
    /// The graceful shutdown is complete, and everything is flushed.
    Stopped,
    /// The store has failed, so nothing more is confirmed. Report the failure, and end the process
    /// with exit code 70.
    StoreFailed {
        /// The failure, in one sentence.
        what: String,
    },
}
