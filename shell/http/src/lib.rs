//! The management API: `/api/v1/…`, `/healthz`, `/readyz`, over HTTP/1.1 on a thread of its own.
//!
//! Renders commands and replies of `packhorse-broker` as JSON; a command goes to a shard's mailbox and its reply wakes a
//! one-shot. Must not know the journal, sockets of AMQP, or any rule about queues: those are the shards'.

mod accept;
mod access;
mod api;
mod arguments;
mod backup;
mod catalog;
mod clients;
mod console;
mod database;
mod definitions;
mod directory;
mod erased;
mod exchanges;
#[cfg(feature = "failpoints")]
mod failpoints;
mod forwards;
mod gateway;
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
mod problem;
mod purge;
mod queues;
mod rabbitmq;
mod reload;
mod render;
mod request;
mod routes;
mod server;
mod service;
mod settings;
mod slots;
mod topics;
mod traces;
mod transactions;
mod upload;
mod users;
pub mod values;
mod vhosts;

pub use database::{LeaseHolder, NodeAnswers};
pub use definitions::check_definitions;
pub use directory::{BackupError, BackupStream, DataDirectory};
#[cfg(feature = "failpoints")]
pub use failpoints::Failpoints;
pub use gateway::{Gateway, NoAnswer};
pub use messages::{
    MAX_EXPORT_BYTES, MAX_IMPORT_BYTES, message_date, message_json, parse_message_line, print,
    value_json,
};
pub use metrics::describe_metrics;
pub use monitoring::Monitoring;
pub use network::{PeerUrl, check_tls_files, has_credentials, parse_bridge};
pub use node::{Node, Phase};
pub use packhorse_api::settings::settings_json;
pub use packhorse_api::status::{CompactionStatus, DatabaseStatus, DiskStatus, ScrubStatus};
pub use reload::ReloadRequest;
pub use server::{HttpLimits, Server};
pub use traces::TraceCollector;
pub use transactions::forward::answer_forwarded;
pub use users::offline_request;

/// Returns the OpenAPI 3.1 description of the management API.
pub fn openapi() -> serde_json::Value {
    serde_json::from_str(include_str!("../openapi.json")).expect("a test verifies the document")
}
