//! Forwarding rules, and the addresses that they give a message to.

use super::check_new_name;
use crate::command::ForwardingRule;
use crate::mail::MAX_MEMBERS;
use packhorse_lane::wire::Wire;
use packhorse_model::{Address, Pattern, QueueName, SortedMap, SortedSet, is_system_queue};
use packhorse_selector::Selector;

const MAX_RULES: usize = 10_000;
/// Every message is compared with each rule that has wildcards.
const MAX_WILDCARD_RULES: usize = 100;

/// A forwarding rule in its parsed form.
#[derive(Clone, Debug)]
pub struct Rule {
    from: Address,
    wildcards: Option<Pattern>,
    to: Vec<Address>,
    selector: Option<Selector>,
    redirects: bool,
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

        Ok(Rule {
            from,
            wildcards,
            to: to.iter().map(target).collect::<Result<_, _>>()?,
            selector,
            redirects: *redirect,
        })
    }

    /// Returns the rule as operators see it.
    pub fn definition(&self, name: &str) -> ForwardingRule {
        ForwardingRule {
            name: name.into(),
            from: self.from.qualified(),
            to: self.to.iter().map(Address::qualified).collect(),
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
        let mut rules = Rules::default();
        for (index, definition) in all.iter().enumerate() {
            let with_index = |why| (index, why);
            let rule = Rule::new(definition).map_err(with_index)?;
            rules.check(&definition.name, &rule).map_err(with_index)?;
            rules.set(&definition.name, Some(rule));
        }
        Ok(())
    }
}

#[derive(Debug, Default)]
pub struct Rules {
    by_name: SortedMap<String, Rule>,
    /// The names of the rules for each address. Those with wildcards are under `None`.
    by_source: SortedMap<Option<Address>, SortedSet<String>>,
}

impl Rules {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    pub fn get(&self, name: &str) -> Option<&Rule> {
        self.by_name.get(name)
    }

    pub fn definitions(&self) -> impl Iterator<Item = ForwardingRule> {
        self.by_name
            .iter()
            .map(|(name, rule)| rule.definition(name))
    }

    pub(super) fn set(&mut self, name: &str, rule: Option<Rule>) {
        let source = |rule: &Rule| rule.wildcards.is_none().then(|| rule.from.clone());
        if let Some(source) = self.by_name.remove(name).as_ref().map(source)
            && let Some(names) = self.by_source.get_mut(&source)
            && names.remove(name)
            && names.is_empty()
        {
            self.by_source.remove(&source);
        }

        if let Some(rule) = rule {
            self.by_source
                .entry(source(&rule))
                .or_default()
                .insert(name.into());
            self.by_name.insert(name.into(), rule);
        }
    }

    /// Returns the rules for an address, with their names.
    pub fn of<'a>(&'a self, address: &Address) -> impl Iterator<Item = (&'a String, &'a Rule)> {
        let names = [Some(address.clone()), None].map(|source| self.by_source.get(&source));
        let rules = names
            .into_iter()
            .flatten()
            .flat_map(SortedSet::iter)
            .map(|name| (name, &self.by_name[name]));
        rules.filter(move |(_, rule)| rule.applies_to(address))
    }

    /// Fails if a rule, in place of any with its name, would close a loop or exceed a limit.
    pub fn check(&self, name: &str, rule: &Rule) -> Result<(), String> {
        if self.by_name.len() >= MAX_RULES && self.get(name).is_none() {
            return Err(format!("there can be at most {MAX_RULES} forwarding rules"));
        }
        let is_full =
            |names: &SortedSet<String>| names.len() >= MAX_WILDCARD_RULES && !names.contains(name);
        if rule.wildcards.is_some() && self.by_source.get(&None).is_some_and(is_full) {
            return Err(format!(
                "at most {MAX_WILDCARD_RULES} forwarding rules can have wildcards"
            ));
        }

        let mut open = Vec::from_iter(rule.to.iter().map(|to| (to, name)));
        let mut seen = SortedSet::new();
        while let Some((address, by)) = open.pop() {
            if rule.applies_to(address) {
                return Err(format!(
                    "rule {name:?} would form a loop: rule {by:?} sends back to {}",
                    address.qualified()
                ));
            }
            if seen.insert(address) {
                let next = self.of(address).filter(|(other, _)| *other != name);
                open.extend(
                    next.flat_map(|(by, rule)| rule.to.iter().map(move |to| (to, by.as_str()))),
                );
            }
        }
        Ok(())
    }

    /// Returns the distinct addresses that keep a message for `sources`, of which there is at least
    /// one. `matches` evaluates a selector, or returns `None` to allow for both results.
    pub fn expand<'a>(
        &self,
        sources: &[Address],
        matches: impl Fn(&Selector) -> Option<bool>,
        expansion: &'a mut Expansion,
    ) -> &'a [Address] {
        let Expansion {
            open,
            seen,
            keepers,
        } = expansion;
        seen.clear();
        keepers.clear();
        open.extend_from_slice(sources);

        while let Some(address) = open.pop() {
            let Err(index) = seen.binary_search(&address) else {
                continue;
            };

            let mut is_redirected = false;
            for (_, rule) in self.of(&address) {
                let result = rule.selector.as_ref().map_or(Some(true), &matches);
                if result != Some(false) {
                    open.extend_from_slice(&rule.to);
                }
                is_redirected |= rule.redirects && result == Some(true);
            }
            if !is_redirected {
                keepers.push(address.clone());
            }
            seen.insert(index, address);
        }

        // Only a loop of redirects leaves no address. Two nodes can create one by each defining a
        // part of it at the same time.
        if keepers.is_empty() {
            keepers.push(sources[0].clone());
        }
        keepers
    }
}

/// Reusable memory for applying the forwarding rules to a message.
#[derive(Debug, Default)]
pub struct Expansion {
    /// The addresses whose rules have yet to be applied.
    open: Vec<Address>,
    /// The addresses whose rules have been applied, sorted.
    seen: Vec<Address>,
    keepers: Vec<Address>,
}

#[cfg(test)]
mod tests {
    use super::*;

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
