//! Words the result of an operation, which in a cluster may have a part on each node.

use crate::console::format::Number;
use packhorse_api::Response;
use packhorse_api::nodes::parts;
use packhorse_api::operations::{Operation, OperationKind, OperationState};
use serde_json::Value;

/// One node's operation.
struct Part {
    /// `None` if the response has no other part.
    node: Option<String>,
    operation: Operation,
}

/// The operations in a response. There are none if the action has started none.
pub(super) struct Results(Vec<Part>);

impl Results {
    pub(super) fn of(answer: &Value) -> Results {
        let part = |node: Option<&str>, json| {
            Some(Part {
                node: node.map(Into::into),
                operation: Operation::from_json(json).ok()?,
            })
        };

        let nodes = parts(answer);
        if nodes.is_empty() {
            return Results(Vec::from_iter(part(None, answer)));
        }
        let of_nodes = nodes
            .iter()
            .filter_map(|node| part(Some(node.name), &node.json["result"]));
        Results(of_nodes.collect())
    }

    fn operations(&self) -> impl Iterator<Item = &Operation> {
        self.0.iter().map(|part| &part.operation)
    }

    fn sum(&self, figure: fn(&Operation) -> u64) -> u64 {
        self.operations().map(figure).sum()
    }

    pub(super) fn are_done(&self) -> bool {
        self.operations()
            .all(|operation| operation.state == OperationState::Done)
    }

    /// Returns whether messages were left out, or a replay has sent none.
    pub(super) fn deserve_warning(&self) -> bool {
        let is_replay = |operation: &Operation| operation.kind == OperationKind::Replay;
        let is_empty = self.sum(|operation| operation.messages) == 0;
        self.operations().any(Operation::is_partial)
            || (is_empty && self.operations().any(is_replay))
    }

    /// Returns the clauses that say what was done.
    pub(super) fn describe(&self) -> Vec<String> {
        let mut clauses = vec![self.sum(|operation| operation.messages).of("message")];
        let skipped = self.sum(|operation| operation.skipped);
        if skipped > 0 {
            clauses.push(format!("{} skipped", skipped.grouped()));
        }

        clauses.extend(self.details());
        clauses
    }

    /// Words the result of a dry run, including what it could not count.
    pub(super) fn describe_selection(&self) -> String {
        let mut text = self.sum(|operation| operation.total).of("message");
        for operation in self.operations() {
            if !operation.missing_nodes.is_empty() {
                text += ", and an unknown number on the nodes that do not answer: ";
                text += &operation.missing_nodes.join(", ");
            }
        }

        for detail in self.details() {
            text += "; ";
            text += &detail;
        }
        text
    }

    fn details(&self) -> Vec<String> {
        let has_found = self.sum(|operation| operation.total) > 0;

        let mut details = Vec::new();
        for Part { node, operation } in &self.0 {
            // Why one node has found nothing does not matter if another has.
            let is_moot =
                has_found && operation.total == 0 && operation.kind == OperationKind::Replay;
            let Some(detail) = operation.detail.as_ref().filter(|_| !is_moot) else {
                continue;
            };

            details.push(match node {
                Some(node) => format!("node {node}: {detail}"),
                None => detail.clone(),
            });
        }
        details
    }
}
