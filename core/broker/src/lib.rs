//! The broker's logic: shards that own connections and queues, and connect the protocols to
//! routing, transactions and the store.
//!
//! The crate uses no clock, I/O or threads. `shell/runtime` drives it in production and
//! `testing/sim` in simulation, through the same calls.
//!
//! - A [`Shard`] takes each [`Input`] together with the time, and produces [`Effect`]s for its
//!   caller to carry out. Shards talk to each other by [`Mail`].
//! - A [`Node`] runs all shards on one thread, for tests and simulation.
//! - [`Config`] and [`Options`] hold the settings.
//! - A [`Command`] is an operator's request, and gets one [`Reply`].
//!
//! Start reading at [`Shard::handle`] and [`Shard::end_turn`], then follow a message through
//! `queues/publish.rs`. The crate's `README.md` lists what each module owns, and the functions on
//! each path.

mod admin;
mod catalog;
mod cluster;
mod command;
mod config;
mod context;
mod definitions;
mod delivery_marker;
mod error;
mod frontend;
mod greeting;
mod idle;
mod io;
mod lanes;
mod links;
mod mail;
mod node;
mod options;
mod outbox;
mod peers;
mod per_slot;
mod publish;
mod queues;
mod session;
mod shard;
mod storage;
mod topology;
mod transactions;

use packhorse_content as content;

pub use command::{
    Alarm, By, Command, Counters, ListPage, QUEUES_IN_DOUBT, QueueInDoubt, QueuePatch, QueueReport,
    Refusal, RefusalKind, Reply, ShardReport, TxAct, TxContents, TxFigures, TxLost, TxMessage,
    TxPage, TxPart, TxReport,
};
pub use command::{
    Argument, Arguments, BindingDefinition, ExchangeDefinition, ForwardingRule, QueueDeclaration,
    RoutingCommand, RoutingReply, VirtualHost,
};
pub use command::{
    Blocked, ClientCommand, ClientFilter, ClientId, ClientKind, ClientReport, ConnectionReport,
    LinkReport,
};
pub use command::{
    BridgeReport, ClusterReport, LaneFilter, LaneReport, LinkState, NetworkCommand, NetworkReply,
    PeerReport, Stall, Traffic,
};
pub use command::{CatalogConflict, CatalogReport};
pub use command::{
    Cause, Diagnosis, Holder, MessageCommand, MessageReply, MessageReport, NewMessage, Rates,
    Removal, Scan, Slice,
};
pub use command::{MAX_MANAGEMENT_BYTES, ManagementCommand, ManagementReply, NoResponse};
pub use command::{QueueFigures, QueueFilter, QueueOrder, Survey, SurveyQuery, SurveyedQueue};
pub use command::{SettingsCommand, SettingsReport};
pub use command::{Span, SpanEvent, Spans, TraceParent};
pub use command::{StoredUsers, UserCommand};
pub use command::{
    SubscriptionDefinition, SubscriptionReport, TopicCommand, TopicReply, TopicReport, TopicTotals,
};
pub use config::{Config, ConfigError, RABBITMQ_VERSION, TransactionConfig};
pub use delivery_marker::DeliveryMarker;
pub use greeting::{GREETING_BYTES, Greeting};
pub use io::{
    BranchScan, Effect, Endpoint, Forward, ForwardedRequest, Input, Level, LoginCheck, Lost, Mail,
    Protocol, Security, TxnOwner,
};
pub use node::Node;
pub use options::Options;
pub use options::{
    Bridge, BridgeDirection, BridgeMode, BridgeProtocol, Cluster, DialTls, FailoverServer,
    HostPort, LaneOptions, NetworkOptions, RestoreOptions, Secret, Window,
};
pub use packhorse_access::Verdict;
pub use packhorse_model::{OnFull, QueueLimits};
pub use packhorse_queue::entry::State as MessageState;
pub use packhorse_queue::{
    DiscardReason, Discards, Histogram, IdBounds, Latency, Limit, MatchingStats,
};
pub use packhorse_selector::Selector;
pub use packhorse_txn::state::State as TxState;
pub use packhorse_txn::{Act, Audit, Part, Stats, View};
pub use shard::{Recovery, Shard};
