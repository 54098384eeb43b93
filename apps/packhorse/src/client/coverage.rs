//! Says what a backup or an export lacks of a cluster's messages.

use crate::End;
use crate::client::http::{Method, call};
use crate::client::options::Online;
use crate::client::scope::Scope;
use crate::output::escape;
use crate::output::format::count;
use packhorse_api::nodes::parts;
use serde_json::Value;

/// The statistics of a queue or of the whole broker, with each node's part.
pub(crate) struct Coverage(Value);

impl Coverage {
    /// `path` is that of a queue or of the status.
    pub(crate) fn fetch(online: &Online, path: &str) -> Result<Coverage, End> {
        let everywhere = Online {
            scope: Scope::default(),
            json: false,
            ..online.clone()
        };
        Ok(Coverage(call(&everywhere, Method::GET, path, "")?.json))
    }

    /// Returns the names of the nodes, beginning with the one that was asked.
    pub(crate) fn nodes(&self) -> Vec<&str> {
        let nodes = parts(&self.0);
        if nodes.is_empty() {
            return Vec::from_iter(self.0["name"].as_str());
        }
        nodes.iter().map(|node| node.name).collect()
    }

    /// Warns that `copy` covers only the node that was asked, unless it is in no cluster.
    pub(crate) fn warn_of_other_nodes(&self, copy: &str) {
        let nodes = parts(&self.0);
        let [here, others @ ..] = &nodes[..] else {
            return;
        };

        let omitted = others.iter().map(|node| {
            let messages = if node.is_unknown() {
                "an unknown number of messages".into()
            } else {
                count(depth(node.json))
            };
            format!("{messages} on node {}", escape(node.name))
        });
        errln!(
            "packhorse: warning: this {copy} covers only node {}, and leaves out {}; --cluster \
             covers all nodes",
            escape(here.name),
            Vec::from_iter(omitted).join(", ")
        );
    }
}

fn depth(queue_or_status: &Value) -> u64 {
    let counts = queue_or_status.get("totals").unwrap_or(queue_or_status);
    counts["depth"].as_u64().unwrap_or(0)
}
