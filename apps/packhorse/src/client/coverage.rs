//! Finds the nodes that a backup must cover.

use crate::End;
use crate::client::http::{Method, call};
use crate::client::options::Online;
use crate::client::scope::Scope;
use packhorse_api::nodes::parts;
use serde_json::Value;

/// The status of the broker, with each node's part.
pub(crate) struct Coverage(Value);

impl Coverage {
    pub(crate) fn fetch(online: &Online) -> Result<Coverage, End> {
        let everywhere = Online {
            scope: Scope::default(),
            json: false,
            ..online.clone()
        };
        Ok(Coverage(
            call(&everywhere, Method::GET, "/api/v1/status", "")?.json,
        ))
    }

    /// Returns the names of the nodes, beginning with the one that was asked.
    pub(crate) fn nodes(&self) -> Vec<&str> {
        let nodes = parts(&self.0);
        if nodes.is_empty() {
            return Vec::from_iter(self.0["name"].as_str());
        }
        nodes.iter().map(|node| node.name).collect()
    }
}
