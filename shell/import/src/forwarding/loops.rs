//! Finds the rule that would close a loop. The broker would refuse the whole file because of it.

use packhorse_model::{Address, Pattern};
use std::collections::{BTreeMap, BTreeSet};

/// The targets of the rules so far, by their source.
#[derive(Default)]
pub(crate) struct RuleGraph {
    exact: BTreeMap<Address, Vec<Address>>,
    wildcards: BTreeMap<Address, Vec<Address>>,
}

fn applies_to(source: &Address, address: &Address) -> bool {
    source.kind() == address.kind()
        && Pattern::of_topic(source.name()).matches(address.name().as_str())
}

impl RuleGraph {
    /// Returns whether a message for `to` can reach an address that `from` applies to.
    pub(super) fn leads_back(&self, from: &Address, to: &[Address]) -> bool {
        let mut pending = Vec::from_iter(to);
        let mut seen = BTreeSet::new();

        while let Some(address) = pending.pop() {
            if applies_to(from, address) {
                return true;
            }
            if !seen.insert(address) {
                continue;
            }

            pending.extend(self.exact.get(address).into_iter().flatten());
            for (source, targets) in &self.wildcards {
                if applies_to(source, address) {
                    pending.extend(targets);
                }
            }
        }
        false
    }

    pub(super) fn add(&mut self, from: Address, to: Vec<Address>) {
        let rules = if Pattern::of_topic(from.name()).has_wildcards() {
            &mut self.wildcards
        } else {
            &mut self.exact
        };
        rules.entry(from).or_default().extend(to);
    }
}
