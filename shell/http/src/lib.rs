//! The broker's HTTP server: the management API, the web console, a part of RabbitMQ's API, metrics
//! and the export of traces.
//!
//! A [`Server`] runs on its own thread. Its handlers send commands to the shards through a
//! [`Gateway`], and convert the replies to the bodies of `packhorse-api`. [`Node`] holds what the
//! runtime reports about the process. All rules about queues belong to the shards.
//!
//! Start with `routes.rs`, which lists each route with its access rule and handler, and with
//! `service.rs`, which puts the checks around them. `queues.rs` has typical handlers. The router of
//! the API, `console.rs` and `rabbitmq.rs` call the service, and `nodes.rs` extends it to a cluster.

mod accept;
mod access;
mod api;
mod arguments;
mod backup;
mod bounds;
mod catalog;
mod clients;
mod console;
mod database;
mod definitions;
mod deployment;
mod directory;
mod erased;
mod exchanges;
#[cfg(feature = "failpoints")]
mod failpoints;
mod forwards;
mod gateway;
mod impact;
mod json_size;
mod listeners;
mod messages;
mod metrics;
mod monitored;
mod monitoring;
mod network;
mod node;
mod nodes;
#[cfg(test)]
mod openapi;
mod operations;
mod parameters;
mod permanence;
mod policies;
mod problem;
mod purge;
mod queues;
mod rabbitmq;
mod reload;
mod render;
mod replicas;
mod request;
mod resources;
mod routes;
mod server;
mod service;
mod settings;
mod slots;
mod status;
mod stuck;
mod topics;
mod traces;
mod transactions;
mod upload;
mod users;
pub mod values;
mod vhosts;

pub use accept::RelayedClients;
pub use database::{LeaseHolder, NodeAnswers};
pub use definitions::{DefinitionsFile, ImportError, check_definitions, check_rabbitmq_outline};
pub use directory::{BackupError, BackupStream, DataDirectory};
#[cfg(feature = "failpoints")]
pub use failpoints::Failpoints;
pub use gateway::{Gateway, NoAnswer};
pub use messages::{
    MAX_EXPORT_BYTES, MAX_IMPORT_BYTES, is_opaque_annotation, message_date, message_json,
    parse_message_line, print, value_json,
};
pub use metrics::describe_metrics;
pub use monitoring::Monitoring;
pub use network::{PeerUrl, check_tls_files, has_credentials, parse_bridge};
pub use node::{Node, Phase};
pub use packhorse_api::settings::settings_json;
pub use packhorse_api::status::{
    CompactionStatus, DatabaseStatus, DiskStatus, ProcessStatus, ScrubStatus,
};
pub use reload::ReloadRequest;
pub use replicas::{Connecting, RelayedClient, ReplicaCommand, ReplicaSet};
pub use server::{HttpLimits, Server, Stream};
pub use traces::TraceCollector;
pub use transactions::forward::answer_forwarded;
pub use users::offline_request;

/// Returns the OpenAPI 3.1 description of the management API.
pub fn openapi() -> serde_json::Value {
    serde_json::from_str(include_str!("../openapi.json")).expect("a test verifies the document")
}
