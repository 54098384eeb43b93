//! Forwarding rules, and the addresses that they give a message to.

mod anycast;
mod expansion;

pub use anycast::AnycastQueue;
pub use expansion::{Expansion, Forwarded};

use super::check_new_name;
use crate::command::ForwardingRule;
use crate::mail::MAX_MEMBERS;
use crate::shared::SharedMap;
use packhorse_lane::wire::Wire;
use packhorse_model::{Address, Pattern, QueueName, SortedMap, SortedSet, is_system_queue};
use packhorse_routing::SharedBindings;
use packhorse_selector::Selector;
use std::cell::Cell;
use std::sync::Arc;

const MAX_RULES: usize = 10_000;

/// A forwarding rule in its parsed form.
#[derive(Clone, Debug)]
pub struct Rule {
    from: Address,
    wildcards: Option<Pattern>,
    to: Vec<Address>,
    selector: Option<Selector>,
    redirects: bool,
    /// The rule puts its only target on the source, as one of the queues that share its messages.
    is_anycast: bool,
}

fn parse_address(field: &str, text: &str) -> Result<(Address, Option<Pattern>), String> {
    let address = Address::parse(text.trim()).map_err(|why| format!("{field}: {why}"))?;
    check_new_name(address.name()).map_err(|why| format!("{field}: {}", why.text))?;
    if address.name().is_temporary() {
        return Err(format!(
            "{field}: {text:?} must not be a temporary destination"
        ));
    }

    let pattern = Pattern::of_topic(address.name());
    Ok((address, Some(pattern).filter(Pattern::has_wildcards)))
}

impl Rule {
    /// Parses a definition. The error says which field is invalid.
    pub fn new(definition: &ForwardingRule) -> Result<Rule, String> {
        let ForwardingRule {
            name,
            from,
            to,
            selector,
            redirect,
        } = definition;
        QueueName::new(name).map_err(|why| format!("name: {why}"))?;
        if !(1..=MAX_MEMBERS).contains(&to.len()) {
            return Err(format!(
                "to: must have 1 to {MAX_MEMBERS} addresses, got {}",
                to.len()
            ));
        }

        let target = |text: &String| match parse_address("to", text)? {
            (address, None) => Ok(address),
            _ => Err(format!("to: {text:?} must not have wildcards")),
        };
        let (from, wildcards) = parse_address("from", from)?;
        let selector = selector
            .as_deref()
            .filter(|text| !text.trim().is_empty())
            .map(Selector::parse);
        let selector = selector
            .transpose()
            .map_err(|why| format!("selector: {why}"))?;

        let anycast_queue = anycast::named_queue(&from, to);
        let to = match anycast_queue {
            Some(queue) if queue != name => {
                return Err(format!(
                    "name: a rule that puts a queue on an address must have that queue's name, {queue:?}"
                ));
            }
            Some(queue) => vec![parse_address("to", &format!("queue://{queue}"))?.0],
            None => to.iter().map(target).collect::<Result<_, _>>()?,
        };

        // The queues of a wildcard address get copies, and those of any other the message itself.
        let is_anycast = anycast_queue.is_some();
        let redirects = if is_anycast {
            wildcards.is_none()
        } else {
            *redirect
        };

        Ok(Rule {
            from,
            wildcards,
            to,
            selector,
            redirects,
            is_anycast,
        })
    }

    /// Returns the rule as operators see it.
    pub fn definition(&self, name: &str) -> ForwardingRule {
        let to = if self.is_anycast {
            vec![format!("{}::{}", self.from.name(), self.to[0].name())]
        } else {
            self.to.iter().map(Address::qualified).collect()
        };

        ForwardingRule {
            name: name.into(),
            from: self.from.qualified(),
            to,
            selector: self
                .selector
                .as_ref()
                .map(|selector| selector.text().into()),
            redirect: self.redirects,
        }
    }

    /// Returns the rule's stored form.
    pub fn encode(&self) -> Vec<u8> {
        let ForwardingRule {
            from,
            to,
            selector,
            redirect,
            ..
        } = self.definition("");
        ((from, to), (selector, redirect)).encode()
    }

    pub(super) fn decode(name: &str, mut value: &[u8]) -> Option<Rule> {
        let ((from, to), (selector, redirect)) = Wire::get(&mut value).ok()?;
        Rule::new(&ForwardingRule {
            name: name.into(),
            from,
            to,
            selector,
            redirect,
        })
        .ok()
    }

    /// Returns the targets to which further rules apply.
    fn onward(&self) -> &[Address] {
        if self.is_anycast { &[] } else { &self.to }
    }

    fn key(&self, name: &str) -> Arc<RuleKey> {
        Arc::new(RuleKey {
            has_wildcards: self.wildcards.is_some(),
            name: name.into(),
        })
    }

    fn applies_to(&self, address: &Address) -> bool {
        let Some(pattern) = &self.wildcards else {
            return self.from == *address;
        };
        self.from.kind() == address.kind()
            && pattern.matches(address.name().as_str())
            && !address.name().is_temporary()
            && !is_system_queue(address.name().as_str())
    }
}

impl ForwardingRule {
    /// Returns the rule in the form in which the broker reports it.
    ///
    /// # Errors
    /// The field that is invalid, and why.
    pub fn normalized(&self) -> Result<ForwardingRule, String> {
        Ok(Rule::new(self)?.definition(&self.name))
    }

    /// Checks that a broker would accept these rules in this order.
    ///
    /// # Errors
    /// The index of the first one that it would refuse, and why.
    pub fn check_all(all: &[&ForwardingRule]) -> Result<(), (usize, String)> {
        // Searching for a loop from every rule would take quadratic time on a long chain. So that
        // search is skipped for the leading rules that are known to form none.
        let loop_free = count_loop_free(all);

        let mut rules = Rules::default();
        for (index, definition) in all.iter().enumerate() {
            let with_index = |why| (index, why);
            let rule = Rule::new(definition).map_err(with_index)?;
            rules.check_count(&definition.name).map_err(with_index)?;
            if index >= loop_free {
                rules
                    .check_no_loop(&definition.name, &rule)
                    .map_err(with_index)?;
            }
            rules.set(&definition.name, Some(rule));
        }
        Ok(())
    }
}

/// Returns the length of the longest prefix of `all` whose rules are valid and form no loop. Rules
/// with the same name all count, although the later one would replace the earlier.
fn count_loop_free(all: &[&ForwardingRule]) -> usize {
    let valid = Vec::from_iter(
        all.iter()
            .map_while(|definition| Rule::new(definition).ok()),
    );
    let is_loop_free = |count: &usize| {
        let mut rules = Rules::default();
        for (index, rule) in valid[..*count].iter().enumerate() {
            rules.set(&index.to_string(), Some(rule.clone()));
        }
        !rules.has_loop()
    };

    if is_loop_free(&valid.len()) {
        return valid.len();
    }
    // Adding rules never removes a loop, so a binary search finds the length.
    Vec::from_iter(1..valid.len()).partition_point(is_loop_free)
}

#[derive(Debug, Default)]
pub struct Rules {
    pub(super) table: RuleTable,
    turns: Turns,
}

/// The rules and their indexes. Clones share their memory.
#[derive(Clone, Debug, Default)]
pub(super) struct RuleTable {
    by_name: SharedMap<String, Rule>,
    from_queues: Arc<SharedBindings<Arc<RuleKey>>>,
    from_topics: Arc<SharedBindings<Arc<RuleKey>>>,
    version: u64,
}

/// The choices that this shard has made among several anycast queues.
#[derive(Debug, Default)]
struct Turns {
    count: Cell<u64>,
    /// The count at which each queue was last chosen.
    by_queue: SortedMap<QueueName, Cell<u64>>,
}

/// Names a rule in an index. The rules of an address apply in the order of their keys.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct RuleKey {
    has_wildcards: bool,
    name: String,
}

impl Rules {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.table.by_name.is_empty()
    }

    /// Returns a number that changes whenever a rule does.
    #[inline]
    pub fn version(&self) -> u64 {
        self.table.version
    }

    pub fn get(&self, name: &str) -> Option<&Rule> {
        self.table.by_name.get(name)
    }

    pub fn definitions(&self) -> impl Iterator<Item = ForwardingRule> {
        self.table
            .by_name
            .iter()
            .map(|(name, rule)| rule.definition(name))
    }

    pub(super) fn set(&mut self, name: &str, rule: Option<Rule>) {
        self.table.version += 1;

        if let Some(old) = self.table.by_name.remove(name) {
            let pattern = Pattern::of_topic(old.from.name());
            self.index_mut(&old.from).remove(&pattern, &old.key(name));
        }

        if let Some(rule) = rule {
            let pattern = Pattern::of_topic(rule.from.name());
            self.index_mut(&rule.from).insert(&pattern, rule.key(name));
            self.table.by_name.insert(name.into(), rule);
        }
    }

    /// Lets the queue of a changed anycast rule count as never chosen, or forgets a deleted one.
    pub(super) fn reset_turn(&mut self, name: &str) {
        self.turns.by_queue.remove(name);
        if let Some(queue) = self.anycast_queue(name) {
            let queue = queue.name.clone();
            self.turns.by_queue.insert(queue, Cell::new(0));
        }
    }

    fn index_mut(&mut self, source: &Address) -> &mut SharedBindings<Arc<RuleKey>> {
        match source {
            Address::Queue(_) => Arc::make_mut(&mut self.table.from_queues),
            Address::Topic(_) => Arc::make_mut(&mut self.table.from_topics),
        }
    }

    /// Returns the rules for an address, with their names.
    pub fn of<'a>(&'a self, address: &Address) -> impl Iterator<Item = (&'a String, &'a Rule)> {
        let keys = match address {
            Address::Queue(name) => self.table.from_queues.iter_matching(name),
            Address::Topic(name) => self.table.from_topics.iter_matching(name),
        };

        keys.filter(|key| !key.has_wildcards || !is_system_queue(address.name().as_str()))
            .map(|key| (&key.name, &self.table.by_name[key.name.as_str()]))
    }

    /// Returns the address of the queue `name`, if rules take all messages that are sent there. Such
    /// an address works without a queue.
    pub fn redirected_queue(&self, name: &str) -> Option<Address> {
        if self.is_empty() {
            return None;
        }

        let address = Address::Queue(QueueName::new(name).ok()?);
        let is_redirected = self
            .of(&address)
            .any(|(_, rule)| rule.redirects && (rule.is_anycast || rule.selector.is_none()));
        is_redirected.then_some(address)
    }

    /// Fails if adding `rule` would create a loop or exceed the limit on rules. An existing rule
    /// called `name` is ignored, because `rule` replaces it.
    pub fn check(&self, name: &str, rule: &Rule) -> Result<(), String> {
        self.check_count(name)?;
        self.check_no_loop(name, rule)
    }

    fn check_count(&self, name: &str) -> Result<(), String> {
        if self.table.by_name.len() >= MAX_RULES && self.get(name).is_none() {
            return Err(format!("there can be at most {MAX_RULES} forwarding rules"));
        }
        Ok(())
    }

    /// Fails if a message that `rule` forwards can come back to an address that the rule applies
    /// to.
    fn check_no_loop(&self, name: &str, rule: &Rule) -> Result<(), String> {
        // The addresses still to visit, each with the name of the rule that leads there.
        let mut open = Vec::from_iter(rule.onward().iter().map(|to| (to, name)));
        let mut seen = SortedSet::new();
        while let Some((address, by)) = open.pop() {
            if rule.applies_to(address) {
                return Err(format!(
                    "rule {name:?} would form a loop: rule {by:?} sends back to {}",
                    address.qualified()
                ));
            }
            if seen.insert(address) {
                for (other_name, other) in self.of(address) {
                    if other_name != name {
                        open.extend(other.onward().iter().map(|to| (to, other_name.as_str())));
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns whether any rules form a loop, by one depth-first search over all addresses.
    fn has_loop(&self) -> bool {
        enum Step<'a> {
            Enter(&'a Address),
            Leave(&'a Address),
        }

        let targets = self
            .table
            .by_name
            .iter()
            .flat_map(|(_, rule)| rule.onward());
        let mut steps = Vec::from_iter(targets.map(Step::Enter));
        let mut entered = SortedSet::new();
        let mut finished = SortedSet::new();

        while let Some(step) = steps.pop() {
            match step {
                Step::Enter(address) if finished.contains(&address) => {}
                Step::Enter(address) => {
                    if !entered.insert(address) {
                        return true;
                    }
                    steps.push(Step::Leave(address));
                    for (_, rule) in self.of(address) {
                        steps.extend(rule.onward().iter().map(Step::Enter));
                    }
                }
                Step::Leave(address) => {
                    finished.insert(address);
                }
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn definition(name: &str, from: &str, to: &str) -> ForwardingRule {
        ForwardingRule {
            name: name.into(),
            from: from.into(),
            to: vec![to.into()],
            ..ForwardingRule::default()
        }
    }

    fn check_all(all: &[ForwardingRule]) -> Result<(), (usize, String)> {
        ForwardingRule::check_all(&Vec::from_iter(all))
    }

    /// Returns rules that overlap, replace each other and sometimes form loops.
    fn seeded_definitions(seed: u64) -> Vec<ForwardingRule> {
        const PATTERNS: [&str; 6] = ["#", "a.*", "#.b", "amq.#", "topic://a.>", "vhost:h.#"];
        let sources = [ADDRESSES, PATTERNS].concat();
        let seed = packhorse_model::Seed::fixed(seed);

        Vec::from_iter((0..8).map(|index| {
            let draw = |field: &str, count: usize| seed.digest((index, field)).0 as usize % count;
            let name = draw("name", 5).to_string();
            let from = sources[draw("from", sources.len())];
            definition(&name, from, ADDRESSES[draw("to", ADDRESSES.len())])
        }))
    }

    const ADDRESSES: [&str; 6] = ["a", "a.b", "c", "topic://a", "topic://a.b", "vhost:h.a.b"];

    #[test]
    fn the_index_finds_what_a_scan_finds_with_wildcard_rules_last() {
        let temporary = format!("$temp.queue.{0:032x}.{0:032x}", 1);
        let special = [packhorse_model::DELAY_QUEUE, &temporary];

        for seed in 0..200 {
            let mut rules = Rules::default();
            for definition in seeded_definitions(seed) {
                rules.set(&definition.name, Some(Rule::new(&definition).unwrap()));
            }
            rules.set("0", None);

            for text in ADDRESSES.iter().chain(&special) {
                let address = Address::parse(text).unwrap();
                let mut scan = Vec::from_iter(rules.table.by_name.iter());
                scan.retain(|(_, rule)| rule.applies_to(&address));
                scan.sort_by_key(|(_, rule)| rule.wildcards.is_some());

                let found = rules.of(&address).map(|(name, _)| name);
                assert!(
                    found.eq(scan.iter().map(|(name, _)| *name)),
                    "seed {seed}: {text}"
                );
            }
        }
    }

    #[test]
    fn a_list_is_refused_where_its_rules_would_be_one_by_one() {
        for seed in 0..500 {
            let all = seeded_definitions(seed);
            let mut rules = Rules::default();
            let expected = all.iter().enumerate().try_for_each(|(index, definition)| {
                let rule = Rule::new(definition).unwrap();
                rules
                    .check(&definition.name, &rule)
                    .map_err(|why| (index, why))?;
                rules.set(&definition.name, Some(rule));
                Ok(())
            });
            assert_eq!(check_all(&all), expected, "seed {seed}");
        }
    }

    #[test]
    fn all_rules_up_to_the_limit_may_have_wildcards() {
        // Each rule leads to all earlier ones, which is the worst order for the search for loops.
        let chain = Vec::from_iter((0..=MAX_RULES).map(|number| {
            let from = format!("q{}.#", number + 1);
            definition(&format!("r{number}"), &from, &format!("q{number}.x"))
        }));

        let refusal = "there can be at most 10000 forwarding rules".into();
        assert_eq!(check_all(&chain), Err((MAX_RULES, refusal)));
    }

    #[test]
    fn the_stored_form_of_an_anycast_rule_is_stable() {
        let stored = b"\0\0\0\x09queue://a\0\0\0\x01\0\0\0\x04a::q\0\x01";
        let rule = Rule::decode("q", stored).unwrap();
        assert!(rule.is_anycast);
        assert_eq!(rule.encode(), stored);
    }

    #[test]
    fn the_first_stored_format_still_opens() {
        let rule = Rule::decode(
            "r",
            b"\0\0\0\x09queue://a\0\0\0\x01\0\0\0\x09topic://b\x01\0\0\0\x03x=1\x01",
        )
        .unwrap();
        let from = "queue://a".into();
        let to = vec!["topic://b".into()];
        assert_eq!(
            rule.definition("r"),
            ForwardingRule {
                name: "r".into(),
                from,
                to,
                selector: Some("x=1".into()),
                redirect: true
            }
        );
    }
}
