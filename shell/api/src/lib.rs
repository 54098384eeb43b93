//! The request and response bodies of the management API, for the server, the console and the
//! command line.
//!
//! There is one module for each kind of resource; [`queues`] is a good one to read first. Clients
//! decode a body through [`Response`], and walk a list through [`Page`]. [`nodes`] reads what a
//! cluster adds to a response, and [`field!`] names a JSON field so that the compiler checks it.
//!
//! The command line has the version of its broker, but during a rolling upgrade a node reads the
//! answers of the previous and the next release. So a reader ignores the fields that it does not know,
//! and keeps an unknown keyword as text. In an answer that passes between nodes, a field that the
//! previous release lacks is an `Option`, or has `#[serde(default)]` and `#[schema(required)]`.
#![expect(
    missing_docs,
    reason = "doc comments are the descriptions in the OpenAPI document, where a name often suffices"
)]

#[macro_use]
mod macros;

pub mod catalog;
pub mod clients;
pub mod config;
pub mod definitions;
pub mod deployment;
pub mod escape;
pub mod filter;
pub mod impact;
pub mod merge;
pub mod messages;
pub mod network;
pub mod nodes;
pub mod operations;
pub mod policies;
pub mod problem;
pub mod queues;
pub mod replicas;
pub mod retention;
pub mod routing;
pub mod settings;
pub mod status;
pub mod topics;
pub mod transactions;
pub mod users;

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

/// A response body. Unlike `Deserialize`, this is not generic, so each decoder is compiled once for
/// all clients.
pub trait Response: Sized {
    /// Decodes the body.
    ///
    /// # Errors
    /// A required field is missing, or a field has another type.
    fn from_json(json: &Value) -> serde_json::Result<Self>;
}

/// One page of a list.
pub trait Page: Response {
    type Item;

    /// Returns the `after` value of the next page, unless this is the last.
    fn next(&self) -> Option<&str>;

    fn into_items(self) -> Vec<Self::Item>;
}

/// Returns a body as JSON, with its fields in alphabetical order.
pub fn to_json(body: &impl Serialize) -> Value {
    serde_json::to_value(body).expect("all keys of a body are strings")
}

/// Reads a field that may be omitted but must not be null.
pub fn not_null<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    field: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(field).map(Some)
}
