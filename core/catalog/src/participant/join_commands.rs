//! The commands by which a node enters a log: its membership, and the definitions that it brings.

use super::proposer::{Draft, Origin};
use crate::{Command, Kind, State, hex};
use packhorse_model::BrokerId;

/// Keeps a proposal within the encoding's limit on lists. Further ones follow in the next.
const MAX_CONTRIBUTIONS: usize = 60_000;

#[derive(Debug)]
pub(super) struct JoinCommands {
    node: BrokerId,
    name: String,
    contributions: Vec<Command>,
}

impl JoinCommands {
    pub(super) fn new(node: BrokerId, name: &str) -> JoinCommands {
        JoinCommands {
            node,
            name: name.to_owned(),
            contributions: Vec::new(),
        }
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn contribute(&mut self, command: Command) {
        self.contributions.push(command);
    }

    pub(super) fn propose(&self, state: &State, draft: &mut Draft) {
        // An abandoned node becomes a member again, but a removed one does not.
        let is_listed = state
            .members()
            .any(|member| member == (self.node, &*self.name));
        if !is_listed {
            let removed = format!("removed:{}", hex(self.node));
            if state.get(Kind::Node, &removed).is_none() {
                let enter = Command::new()
                    .if_absent(Kind::Node, &removed)
                    .add_node(self.node, &self.name);
                draft.add(Origin::Participant, &enter);
            }
        }

        for contribution in self.contributions.iter().take(MAX_CONTRIBUTIONS) {
            draft.push(Origin::Participant, contribution);
        }
    }

    /// Drops the contributions that the log has applied.
    pub(super) fn on_own_proposal(&mut self) {
        let proposed = self.contributions.len().min(MAX_CONTRIBUTIONS);
        self.contributions.drain(..proposed);
    }
}
