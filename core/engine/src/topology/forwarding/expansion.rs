//! Applies the forwarding rules to a message.

use super::{Rule, Rules};
use packhorse_model::{Address, Identity};
use packhorse_selector::Selector;
use std::cell::Cell;

/// What the rules must know about a message.
#[derive(Clone, Copy)]
pub struct Forwarded<'a> {
    /// Evaluates a selector on the message.
    pub matches: &'a dyn Fn(&Selector) -> bool,
    /// A message with an identity always goes to the same queue of an address, so that this queue
    /// recognizes its duplicates.
    pub identity: Option<Identity>,
    /// Returns whether an address is a private queue, such as an exclusive one. Clients create
    /// anycast rules, so these must not take its messages.
    pub is_private: &'a dyn Fn(&Address) -> bool,
}

/// Reusable memory for applying the forwarding rules to a message.
#[derive(Debug, Default)]
pub struct Expansion {
    /// The addresses whose rules have yet to be applied.
    open: Vec<Address>,
    /// The addresses whose rules have been applied, sorted.
    seen: Vec<Address>,
    /// The anycast queues that accept the message, for the address whose rules are being applied.
    candidates: Vec<Candidate>,
    /// The anycast queues that get the message.
    chosen: Vec<Address>,
    /// The addresses whose anycast queues all leave the message out.
    unmatched: Vec<Address>,
    keepers: Vec<Address>,
    depends_on_message: bool,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    /// The source of the queue's rule.
    address: Address,
    queue: Address,
}

impl Expansion {
    /// Returns the distinct addresses that store the message.
    pub fn targets(&self) -> &[Address] {
        &self.keepers
    }

    /// Adds the target that `fallback` names for each address whose anycast queues all leave the
    /// message out.
    pub fn add_fallbacks(&mut self, fallback: impl Fn(&Address) -> Option<Address>) {
        for target in self.unmatched.iter().filter_map(fallback) {
            if !self.keepers.contains(&target) {
                self.keepers.push(target);
            }
        }
    }

    /// Returns whether the next message for the same sources could have other targets.
    pub fn depends_on_message(&self) -> bool {
        self.depends_on_message
    }

    /// Returns whether a rule applies to the message. It may apply to an unknown message.
    fn selects(&mut self, rule: &Rule, message: Option<Forwarded<'_>>) -> bool {
        let Some(selector) = &rule.selector else {
            return true;
        };
        self.depends_on_message = true;
        message.is_none_or(|message| (message.matches)(selector))
    }
}

impl Rules {
    /// Applies the rules to a message that is sent to `sources`. It has no target only if an
    /// address has anycast queues, and none of them accepts it.
    pub fn expand(&self, sources: &[Address], message: Forwarded<'_>, expansion: &mut Expansion) {
        self.walk(sources, Some(message), expansion);
    }

    /// Returns all addresses that may store a message for `sources`, whatever is in it.
    pub fn possible_targets(&self, sources: &[Address]) -> Vec<Address> {
        let mut expansion = Expansion::default();
        self.walk(sources, None, &mut expansion);
        expansion.keepers
    }

    fn walk(&self, sources: &[Address], message: Option<Forwarded<'_>>, expansion: &mut Expansion) {
        expansion.seen.clear();
        expansion.keepers.clear();
        expansion.unmatched.clear();
        expansion.depends_on_message = false;
        expansion.open.extend_from_slice(sources);

        let mut has_arrived = false;
        while let Some(address) = expansion.open.pop() {
            if let Err(index) = expansion.seen.binary_search(&address) {
                has_arrived |= self.visit(&address, message, expansion);
                expansion.seen.insert(index, address);
            }
        }

        for queue in expansion.chosen.drain(..) {
            if !expansion.keepers.contains(&queue) {
                expansion.keepers.push(queue);
            }
        }

        // Redirects can form a loop when two nodes each define a part of it at the same time. The
        // message then stays at its first address.
        if !has_arrived {
            expansion.keepers.push(sources[0].clone());
        }
    }

    /// Applies the rules of one address. Returns false if one of them redirects the message.
    fn visit(
        &self,
        address: &Address,
        message: Option<Forwarded<'_>>,
        expansion: &mut Expansion,
    ) -> bool {
        let mut is_redirected = false;
        let mut has_own_queues = false;
        expansion.candidates.clear();

        for (_, rule) in self.of(address) {
            if !rule.is_anycast {
                if expansion.selects(rule, message) {
                    expansion.open.extend_from_slice(&rule.to);
                    let is_certain = message.is_some() || rule.selector.is_none();
                    is_redirected |= rule.redirects && is_certain;
                }
            } else if !message.is_some_and(|message| (message.is_private)(address)) {
                has_own_queues |= rule.redirects;
                if expansion.selects(rule, message) {
                    expansion.candidates.push(Candidate {
                        address: rule.from.clone(),
                        queue: rule.to[0].clone(),
                    });
                }
            }
        }
        if is_redirected {
            return false;
        }

        if !has_own_queues || message.is_none() {
            expansion.keepers.push(address.clone());
        } else if expansion.candidates.is_empty() {
            expansion.unmatched.push(address.clone());
        }
        self.choose_candidates(message, expansion);
        true
    }

    /// Chooses one candidate for each source of anycast rules, or all for an unknown message.
    fn choose_candidates(&self, message: Option<Forwarded<'_>>, expansion: &mut Expansion) {
        let Some(message) = message else {
            let queues = expansion.candidates.drain(..).map(|one| one.queue);
            return expansion.chosen.extend(queues);
        };

        expansion.candidates.sort_unstable();
        for rivals in expansion.candidates.chunk_by(|a, b| a.address == b.address) {
            let winner = match (rivals, message.identity) {
                ([only], _) => only,
                (_, Some(identity)) => &rivals[(ordinal(identity) % rivals.len() as u64) as usize],
                (_, None) => self.take_turn(rivals),
            };
            expansion.depends_on_message |= rivals.len() > 1;
            expansion.chosen.push(winner.queue.clone());
        }
    }

    /// Returns the candidate that has waited longest for a message.
    fn take_turn<'a>(&self, rivals: &'a [Candidate]) -> &'a Candidate {
        let turns = &self.turns;
        let winner = rivals
            .iter()
            .min_by_key(|candidate| turns.by_queue.get(candidate.queue.name()).map(Cell::get))
            .expect("a chunk is not empty");

        turns.count.set(turns.count.get() + 1);

        // A snapshot brings a new rule just before the mail that adds its entry.
        if let Some(last_turn) = turns.by_queue.get(winner.queue.name()) {
            last_turn.set(turns.count.get());
        }
        winner
    }
}

/// Returns a number that spreads messages evenly, and is the same for duplicates.
fn ordinal(identity: Identity) -> u64 {
    let fold = |digest: [u8; 16]| u128::from_be_bytes(digest) as u64;
    match identity {
        Identity::Id(id) => fold(id.0),
        Identity::Number(numbered) => fold(numbered.producer.0).wrapping_add(numbered.number),
    }
}
