//! Frames and packets. Fields that a newer version appends to a packet are skipped.

use crate::wire::{put_sized, records};
use crate::{Error, Header, Message, Text, Trailing, Wire};

/// The channel of pings and the topology.
pub const PING_CHANNEL: i64 = 0;
/// The channel on which sessions are created. Each session then has a channel of its own.
pub const CONTROL_CHANNEL: i64 = 1;
/// The correlation id in the response to a packet that has none.
pub const UNCORRELATED: i64 = -1;
/// The routing type of a topic.
pub const MULTICAST: i8 = 0;
/// The routing type of a queue.
pub const ANYCAST: i8 = 1;

records! {
    /// The id of an XA branch.
    Xid<'a> { format: i32, qualifier: &'a [u8], global: &'a [u8] }

    /// A request for a session. It also logs in.
    NewSession {
        name: String, channel: i64, version: i32, user: Option<String>, password: Option<String>, large_from: i32,
        xa: bool, auto_commit_sends: bool, auto_commit_acks: bool,
        /// The bytes after which the client wants [`Packet::Confirmed`], or -1.
        confirmation_window: i32,
        pre_acknowledge: bool, default_address: Option<String>,
    }

    /// What defines a queue. On a multicast address, that is a subscription.
    NewQueue<'a> { address: Text<'a>, name: Text<'a>, filter: Option<Text<'a>>, durable: bool }

    /// The optional settings of a new queue.
    QueueAttributes<'a> {
        exclusive: Option<bool>, last_value: Option<bool>, last_value_key: Option<Text<'a>>, non_destructive: Option<bool>,
        consumers_before_dispatch: Option<i32>, delay_before_dispatch: Option<i64>, group_rebalance: Option<bool>,
        group_buckets: Option<i32>, auto_delete: Option<bool>, auto_delete_delay: Option<i64>,
        auto_delete_message_count: Option<i64>, group_first_key: Option<Text<'a>>, ring_size: Option<i64>,
        enabled: Option<bool>, group_rebalance_pause_dispatch: Option<bool>,
    }

    /// A request for a consumer or a browser.
    NewConsumer<'a> { id: i64, queue: Text<'a>, filter: Option<Text<'a>>, browses: bool, responds: bool, priority: i32 }

    /// A description of a queue. A client repeats it after a reconnect, unless the queue is
    /// durable.
    QueueInfo<'a> {
        exists: bool, durable: bool, temporary: bool, consumers: i32, messages: i64, filter: Option<Text<'a>>,
        address: Option<Text<'a>>, name: Option<Text<'a>>, auto_create: bool, auto_created: bool, purges: bool, routing: i8,
        max_consumers: i32, exclusive: Option<bool>, last_value: Option<bool>, consumer_window: Option<i32>,
        last_value_key: Option<Text<'a>>, non_destructive: Option<bool>, consumers_before_dispatch: Option<i32>,
        delay_before_dispatch: Option<i64>, group_rebalance: Option<bool>, group_buckets: Option<i32>,
        auto_delete: Option<bool>, auto_delete_delay: Option<i64>, auto_delete_message_count: Option<i64>,
        group_first_key: Option<Text<'a>>, ring_size: Option<i64>, enabled: Option<bool>,
        group_rebalance_pause_dispatch: Option<bool>, configured: Option<bool>,
    }

    /// A description of an address.
    AddressInfo<'a> {
        exists: bool, queues: Vec<Text<'a>>, auto_create_queues: bool, auto_create: bool, purges: bool, max_consumers: i32,
    }

    /// A setting of a connector. Only strings are decoded.
    Parameter { name: String, kind: u8, value: String }

    /// How a client reaches a server.
    Connector { name: String, factory: String, parameters: Vec<Parameter> }
}

/// A server that is up or has left. Without any connector, the client takes its own for the primary.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Topology {
    /// If set, `primary`, `backup` and `is_last` are not encoded.
    pub has_left: bool,
    /// The server's id.
    pub node: String,
    /// Orders the updates about one server.
    pub event: i64,
    /// How to reach the server.
    pub primary: Option<Connector>,
    /// How to reach its backup.
    pub backup: Option<Connector>,
    /// The client now knows all servers.
    pub is_last: bool,
    /// The server's group for replication.
    pub backup_group: Option<String>,
    /// The server's group for scaling down.
    pub scale_down_group: Option<String>,
    /// The protocol version of the connection.
    pub version: i32,
}

impl<'a> Wire<'a> for Topology {
    fn get(input: &mut &'a [u8]) -> Result<Self, Error> {
        let mut member = Topology {
            has_left: Wire::get(input)?,
            node: Wire::get(input)?,
            event: Wire::get(input)?,
            ..Topology::default()
        };
        if !member.has_left {
            member.primary = Wire::get(input)?;
            member.backup = Wire::get(input)?;
            member.is_last = Wire::get(input)?;
        }

        member.backup_group = Wire::get(input)?;
        member.scale_down_group = Wire::get(input)?;
        member.version = Wire::get(input)?;
        Ok(member)
    }

    fn put(&self, out: &mut Vec<u8>) {
        self.has_left.put(out);
        self.node.put(out);
        self.event.put(out);
        if !self.has_left {
            self.primary.put(out);
            self.backup.put(out);
            self.is_last.put(out);
        }

        self.backup_group.put(out);
        self.scale_down_group.put(out);
        self.version.put(out);
    }
}

/// The kind of a [`Parameter`] whose value is a string.
const STRING: u8 = 3;

impl Connector {
    /// Returns a TCP connector.
    pub fn new(host: &str, port: u16, tls: bool) -> Connector {
        let parameters = [
            ("host", host.into()),
            ("port", port.to_string()),
            ("sslEnabled", tls.to_string()),
        ];
        let parameters = parameters.map(|(name, value)| Parameter {
            name: name.into(),
            kind: STRING,
            value,
        });

        Connector {
            name: host.into(),
            factory: "org.apache.activemq.artemis.core.remoting.impl.netty.NettyConnectorFactory"
                .into(),
            parameters: parameters.into(),
        }
    }

    /// Limits how long the client tries to establish the TCP connection.
    #[must_use]
    pub fn with_connect_timeout(mut self, timeout_ms: u32) -> Connector {
        self.parameters.push(Parameter {
            name: "connect-timeout-millis".into(),
            kind: STRING,
            value: timeout_ms.to_string(),
        });
        self
    }
}

impl QueueAttributes<'_> {
    /// Returns the name of the first attribute that changes a queue's behavior.
    pub fn first_set(&self) -> Option<&'static str> {
        // `None` is less than any `Some`, so an absent number never counts as set.
        let attributes = [
            ("exclusive", self.exclusive == Some(true)),
            ("last-value", self.last_value == Some(true)),
            ("last-value-key", self.last_value_key.is_some()),
            ("non-destructive", self.non_destructive == Some(true)),
            (
                "consumers-before-dispatch",
                self.consumers_before_dispatch > Some(0),
            ),
            ("group-rebalance", self.group_rebalance == Some(true)),
            ("group-buckets", self.group_buckets > Some(-1)),
            ("group-first-key", self.group_first_key.is_some()),
            ("auto-delete", self.auto_delete == Some(true)),
            ("ring-size", self.ring_size > Some(-1)),
            ("enabled", self.enabled == Some(false)),
        ];
        attributes
            .into_iter()
            .find(|(_, is_set)| *is_set)
            .map(|(name, _)| name)
    }
}

/// In the last chunk of a large message, the length of its body before compression.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BodyEnd(pub Option<i64>);

impl Wire<'_> for BodyEnd {
    fn get(input: &mut &[u8]) -> Result<Self, Error> {
        let continues = bool::get(input)?;
        if continues {
            return Ok(BodyEnd(None));
        }

        Ok(BodyEnd(Some(i64::get(input)?)))
    }

    fn put(&self, out: &mut Vec<u8>) {
        let continues = self.0.is_none();
        continues.put(out);
        Trailing(self.0).put(out);
    }
}

/// Generates [`Packet`] and its codec from one row per packet:
/// `TYPE | ALIAS Name { fields in wire order }`.
///
/// An alias is another packet type that starts with the same fields. It is decoded, but never
/// encoded.
macro_rules! packets {
    ($($code:literal $(| $alias:literal)* $name:ident $({ $($field:ident: $type:ty),* })?,)*) => {
        /// A packet. `responds` says whether the sender wants a response.
        #[derive(Clone, Debug, PartialEq)]
        pub enum Packet<'a> {
            $(
                #[doc = concat!("The packet type ", $code, ".")]
                $name $({ $(#[doc = concat!("The field `", stringify!($field), "`.")] $field: $type),* })?,
            )*
            /// Any other type, such as those between servers.
            Unknown(i8),
        }

        impl<'a> Packet<'a> {
            /// Returns the packet's type.
            pub fn code(&self) -> i8 {
                match self {
                    $(Packet::$name { .. } => $code,)*
                    Packet::Unknown(code) => *code,
                }
            }

            fn get(code: i8, input: &mut &'a [u8]) -> Result<Packet<'a>, Error> {
                Ok(match code {
                    $($code $(| $alias)* => Packet::$name $({ $($field: Wire::get(input)?),* })?,)*
                    _ => Packet::Unknown(code),
                })
            }

            fn put(&self, out: &mut Vec<u8>) {
                match self {
                    $(Packet::$name $({ $($field),* })? => { $($($field.put(out);)*)? })*
                    Packet::Unknown(_) => {}
                }
            }
        }
    };
}

packets! {
    // Connections
    10 Ping { ttl_ms: i64 },
    11 | 124 | -19 Disconnect { node: Option<Text<'a>> },
    113 SubscribeTopology { is_server: bool, version: i32 },
    -17 Topology { member: Topology },
    -4 CheckFailover { node: Option<String> },
    -5 FailoverChecked { is_ok: bool },
    30 | -18 CreateSession { session: NewSession },
    31 SessionCreated { version: i32 },
    32 Reattach { name: String, last_confirmed: i32 },
    33 Reattached { last_confirmed: i32, is_ok: bool },

    // Responses and sessions
    20 Exception { code: i32, text: Option<String>, correlation: i64 },
    21 Done { correlation: i64 },
    22 Confirmed { command: i32 },
    105 Metadata { key: String, value: String, responds: bool },
    106 UniqueMetadata { key: String, value: String, responds: bool },
    67 Start,
    68 Stop,
    69 Close,

    // Addresses and queues
    -11 CreateAddress { address: Text<'a>, routing: Vec<i8>, responds: bool, auto_created: bool },
    -12 CreateQueue {
        queue: NewQueue<'a>, temporary: bool, responds: bool, auto_created: bool, routing: i8, max_consumers: i32,
        purges: bool, attributes: QueueAttributes<'a>
    },
    -13 CreateSharedQueue {
        queue: NewQueue<'a>, routing: i8, responds: bool, max_consumers: Option<i32>, purges: Option<bool>,
        attributes: QueueAttributes<'a>
    },
    35 DeleteQueue { name: Text<'a> },
    45 QueryQueue { name: Text<'a> },
    -14 QueueInfo { info: QueueInfo<'a> },
    49 QueryAddress { address: Text<'a> },
    -15 AddressInfo { info: AddressInfo<'a> },

    // Producers
    71 Send { message: Message<'a>, responds: bool, correlation: i64 },
    72 SendLarge { header: Header<'a> },
    73 SendChunk { bytes: &'a [u8], end: BodyEnd, responds: bool, correlation: i64 },
    79 RequestCredit { bytes: i32, address: Text<'a> },
    80 ProducerCredit { bytes: i32, address: Text<'a> },
    82 ProducerCreditRefused { bytes: i32, address: Text<'a> },

    // Consumers
    40 CreateConsumer { consumer: NewConsumer<'a> },
    74 CloseConsumer { consumer: i64 },
    12 ConsumerEnded { consumer: i64 },
    70 ConsumerCredit { consumer: i64, bytes: i32 },
    78 ForceDelivery { consumer: i64, sequence: i64 },
    75 Deliver { message: Message<'a>, consumer: i64, count: i32 },
    76 DeliverLarge { consumer: i64, count: i32, length: i64, header: Header<'a> },
    77 DeliverChunk { bytes: &'a [u8], continues: bool, consumer: i64 },
    41 Acknowledge { consumer: i64, id: i64, responds: bool },
    81 AcknowledgeOne { consumer: i64, id: i64, responds: bool },
    42 Expired { consumer: i64, id: i64 },

    // Transactions
    43 Commit { correlation: Trailing<i64> },
    44 Rollback { has_seen_next: bool },
    51 XaStart { xid: Xid<'a> },
    57 XaJoin { xid: Xid<'a> },
    59 XaResume { xid: Xid<'a> },
    58 XaSuspend,
    52 XaEnd { xid: Xid<'a>, fails: bool },
    54 XaPrepare { xid: Xid<'a> },
    53 XaCommit { xid: Xid<'a>, is_one_phase: bool },
    56 XaRollback { xid: Xid<'a> },
    60 XaForget { xid: Xid<'a> },
    39 XaInterrupted { xid: Xid<'a> },
    55 XaResult { is_error: bool, code: i32, text: Option<String>, correlation: i64 },
    61 XaRecover,
    62 XaRecovered { xids: Vec<Xid<'a>> },
    63 XaSetTimeout { seconds: i32 },
    64 XaTimeoutSet { is_ok: bool },
    65 XaGetTimeout,
    66 XaTimeout { seconds: i32 },
}

impl Packet<'_> {
    /// Appends the packet as a frame. Returns the frame's size, which is what flow control counts.
    pub fn encode(&self, channel: i64, out: &mut Vec<u8>) -> usize {
        put_sized(out, |out| {
            self.code().put(out);
            channel.put(out);
            self.put(out);
        })
    }

    /// Returns the correlation id of the response that a client's packet asks for, if any.
    pub fn correlation(&self) -> Option<i64> {
        use Packet::*;
        match *self {
            Send {
                responds,
                correlation,
                ..
            }
            | SendChunk {
                responds,
                correlation,
                ..
            } => responds.then_some(correlation),
            Commit { correlation } => correlation.0,

            Metadata { responds, .. }
            | CreateAddress { responds, .. }
            | CreateQueue { responds, .. }
            | CreateSharedQueue { responds, .. }
            | CreateConsumer {
                consumer: NewConsumer { responds, .. },
            }
            | Acknowledge { responds, .. }
            | AcknowledgeOne { responds, .. } => responds.then_some(UNCORRELATED),

            Confirmed { .. }
            | Start
            | SendLarge { .. }
            | RequestCredit { .. }
            | ConsumerCredit { .. }
            | ForceDelivery { .. }
            | Expired { .. }
            | XaInterrupted { .. } => None,
            _ => Some(UNCORRELATED),
        }
    }
}

/// A packet on a channel.
#[derive(Clone, Debug, PartialEq)]
pub struct Frame<'a> {
    /// The channel's id.
    pub channel: i64,
    /// The packet.
    pub packet: Packet<'a>,
    /// The size on the wire.
    pub size: usize,
}

impl<'a> Frame<'a> {
    /// Decodes the first frame of `input`, if that is complete.
    ///
    /// # Errors
    /// The frame is malformed, or states a length above `limit`.
    pub fn decode(mut input: &'a [u8], limit: usize) -> Result<Option<Frame<'a>>, Error> {
        let Ok(length) = u32::get(&mut input) else {
            return Ok(None);
        };
        let length = length as usize;
        if length > limit {
            return Err(Error::TooLarge { length, limit });
        }

        let Some(mut fields) = input.split_off(..length) else {
            return Ok(None);
        };
        let code = i8::get(&mut fields)?;
        let channel = i64::get(&mut fields)?;
        let packet = Packet::get(code, &mut fields)?;

        Ok(Some(Frame {
            channel,
            packet,
            size: size_of::<u32>() + length,
        }))
    }
}
