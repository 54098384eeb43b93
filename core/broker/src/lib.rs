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
//! The layers below the shard are internal crates, whose stable types this one re-exports. Start
//! reading at [`Shard::handle`] and [`Shard::end_turn`]. The crate's `README.md` lists the layers,
//! and the functions on each path through them.

mod admin;
mod cluster;
mod definitions;
mod frontend;
mod node;
mod replay;
mod shard;

pub use admin::not_found as queue_not_found;
pub use node::Node;
pub use packhorse_access::Verdict;
pub use packhorse_catalog::log::{LogEvent, LogRequest};
pub use packhorse_engine::command::{
    Alarm, By, Command, Counters, ListPage, QUEUES_IN_DOUBT, QueueInDoubt, QueuePatch, QueueReport,
    Refusal, RefusalKind, Reply, ShardReport, TxAct, TxContents, TxLost, TxMessage, TxPage, TxPart,
    TxReport, TxStatistics,
};
pub use packhorse_engine::command::{
    AppliedPolicies, PolicyCommand, PolicyDefinition, PolicyId, PolicyReply,
};
pub use packhorse_engine::command::{
    Argument, Arguments, BindingDefinition, ExchangeDefinition, ForwardingRule, GlobalParameter,
    HostMetadata, ImportPlan, QueueDeclaration, RoutingCommand, RoutingReply, VirtualHost,
};
pub use packhorse_engine::command::{
    Blocked, ClientCommand, ClientFilter, ClientId, ClientKind, ClientReport, ConnectionReport,
    LinkReport,
};
pub use packhorse_engine::command::{
    BridgeReport, ClusterReport, HoldRequest, HoldStep, LaneFilter, LaneReport, LinkState,
    NetworkCommand, NetworkReply, PeerReport, Stall, Traffic,
};
pub use packhorse_engine::command::{CatalogConflict, CatalogReport, Hazard, LogMember, LogReport};
pub use packhorse_engine::command::{
    Cause, ConsumerReport, Diagnosis, Holder, MessageCommand, MessageReply, MessageReport,
    NewMessage, Rates, Removal, RemovalLimits, RoutedLetter, Scan, Slice,
};
pub use packhorse_engine::command::{
    MAX_MANAGEMENT_BYTES, ManagementCommand, ManagementReply, NoResponse,
};
pub use packhorse_engine::command::{
    MessageVolume, PreviewSlice, ProposedChange, QueuePreview, SettingPreview, SettingSource,
    SourcedValue,
};
pub use packhorse_engine::command::{
    QueueFilter, QueueOrder, QueueStatistics, Survey, SurveyQuery, SurveyedQueue,
};
pub use packhorse_engine::command::{
    ReplayCommand, ReplayReply, ReplayReport, ReplayRequest, ReplayState, Restorable, Restoration,
};
pub use packhorse_engine::command::{
    RetainedCommand, RetainedRange, RetainedReply, RetainedReport, RetainedSlice, RetentionReport,
};
pub use packhorse_engine::command::{SettingsCommand, SettingsReport};
pub use packhorse_engine::command::{Span, SpanEvent, Spans, TraceParent};
pub use packhorse_engine::command::{StoredUsers, UserCommand};
pub use packhorse_engine::command::{
    SubscriptionDefinition, SubscriptionReport, TopicCommand, TopicReply, TopicReport, TopicTotals,
};
pub use packhorse_engine::command::{TraceQuery, TraceReply, UnroutableReport};
pub use packhorse_engine::config::{Config, ConfigError, RABBITMQ_VERSION, TransactionConfig};
pub use packhorse_engine::coordinator;
pub use packhorse_engine::delivery_marker::DeliveryMarker;
pub use packhorse_engine::greeting::{GREETING_BYTES, Greeting};
pub use packhorse_engine::io::{
    BranchScan, Effect, Endpoint, Forward, ForwardedRequest, Input, Level, LoginCheck, Lost, Mail,
    Protocol, Security, TxnOwner,
};
pub use packhorse_engine::options::{AddressPrefixes, Options};
pub use packhorse_engine::options::{
    Bridge, BridgeDirection, BridgeMode, BridgeProtocol, Cluster, DialTls, FailoverServer,
    HostPort, LaneOptions, NetworkOptions, ReplicaSetOptions, RestoreOptions, Secret, Window,
};
pub use packhorse_engine::queues::check_retention_formats;
pub use packhorse_engine::shared::SharedDefinitions;
pub use packhorse_engine::topology::arguments::{OMISSION_WARNING, OMITTED_ARGUMENTS};
pub use packhorse_engine::topology::check_new_name;
pub use packhorse_model::{OnFull, QueueLimits};
pub use packhorse_queue::entry::State as MessageState;
pub use packhorse_queue::{
    DiscardReason, Discards, Histogram, IdBounds, Latency, Limit, MatchingStats, Overflow, Pace,
};
pub use packhorse_selector::Selector;
pub use packhorse_session::cluster::fuzz_xa_starts;
pub use packhorse_session::services::scheduled_message;
pub use packhorse_txn::state::State as TxState;
pub use packhorse_txn::{Audit, OperatorAction, Part, Stats, View};
pub use replay::fuzz as fuzz_replay;
pub use shard::{ConnectionMove, RecoveryProgress, Shard};

// The names that earlier releases have for renamed types.
pub use packhorse_engine::command::{QueueStatistics as QueueFigures, TxStatistics as TxFigures};
pub use packhorse_txn::OperatorAction as Act;
