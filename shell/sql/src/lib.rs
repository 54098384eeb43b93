//! PostgreSQL as the store.
//!
//! A *node* is a broker id with its queues. The process that has its [`Lease`] is the *holder*, and others wait as a
//! [`Standby`]. The lease only times a take-over. Safety comes from the [`Fence`], which every write passes.

mod catalog;
mod codec;
mod connection;
mod database;
mod error;
mod fence;
mod lease;
mod membership;
mod migration;
mod other_nodes;
mod redundancy;
mod relay;
mod rewind;
pub mod schema;
mod store;
mod users;

pub use connection::{Connection, Param, block_on};
pub use database::Database;
pub use error::{Error, ErrorKind};
pub use fence::Fence;
pub use lease::{Lease, LeaseOptions, Replication, Standby};
pub use membership::{ClusterView, MemberAddress, Membership};
pub use migration::OfflineNode;
pub use redundancy::RedundancySurvey;
pub use relay::{Recipient, Relay};
pub use rewind::accept_rewind;
pub use schema::upgrade;
pub use store::{Alarms, OpenOptions, ShardStore, SqlStore};
pub use users::UserTable;
