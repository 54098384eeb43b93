//! The value types that all parts of the broker share. This crate imports no other part.
//!
//! - Messages: [`Head`], [`Content`], [`Overlay`] and the [`Outcome`] of a delivery.
//! - Names and ids: [`Address`], [`QueueName`], [`Pattern`], [`QueueId`], [`TxnId`] and [`Xid`].
//! - Settings: [`Policy`] and [`AddressRule`].
//! - Time, which the core takes as an input: [`Now`] and [`BrokerClock`].
//! - Collections with a reproducible order: [`Map`], [`SortedMap`] and [`SortedSet`].
//!
//! Start reading at `content.rs`, then `ids.rs` and `address.rs`.
#![no_std]

extern crate alloc;

mod address;
mod attribution;
mod content;
mod deadlines;
mod ids;
mod lane;
mod map;
mod outcome;
mod pattern;
mod planted;
mod policy;
mod producer;
mod recent;
mod settings;
pub mod sorted;
mod temporary;
mod time;
mod transaction;
mod version;
mod virtual_host;
mod xid;

pub use address::{
    Address, AddressError, DELAY_QUEUE, NAME_LIMIT_BYTES, PRIVATE_DEAD_LETTER_QUEUE,
    PRIVATE_EXPIRY_QUEUE, QueueName, REROUTING_QUEUE, SCHEDULER_QUEUE, holds_private_letters,
    is_system_queue, split_options, unescape,
};
pub use attribution::{ProducerKey, ProducerRecord};
pub use content::{Content, ContentFormat, DeadLetter, Head, HeadFlags, Overlay, Reason, Resident};
pub use deadlines::MAX_DURATION_MS;
pub use ids::{
    ConnectionId, EntryKey, LargeId, QueueId, QueueKind, RetentionQueue, Sequence, ShardId,
};
pub use lane::{LaneId, LaneRole, Origin};
pub use map::{IdMap, Map, Seed};
pub use outcome::{Outcome, ReturnCause};
pub use pattern::{Pattern, PatternError};
#[cfg(feature = "planted")]
pub use planted::choose as choose_planted;
pub use planted::{Planted, planted};
pub use policy::{
    AUTO_HOME, AddressRule, DelayedRetry, DelayedRetryType, NO_HOME, Policy, PolicyPatch,
    PolicySetting, QueueType, SettingKind,
};
pub use producer::{DuplicateId, Identity, IdentityKey, Numbered, ProducerId};
pub use recent::Recent;
pub use settings::{OnFull, QueueLimits, QueueSettings};
pub use sorted::{SortedMap, SortedSet, sort_by, sort_by_key};
pub use temporary::Temporary;
pub use time::{BrokerClock, Now};
pub use transaction::{BrokerId, ClientSession, Purpose, Resolution, Token, TxnId};
pub use virtual_host::{FullName, Host, host_of, host_prefix, split_host};
pub use xid::{PART_LIMIT_BYTES as XID_PART_LIMIT_BYTES, Xid, XidError};
