//! The two TOML documents. A value goes in only if the broker would accept it.

use crate::Check;
use crate::forwarding::RuleGraph;
use crate::source::{Element, Item};
use packhorse_model::{MAX_DURATION_MS, Pattern, QueueName};
use std::collections::BTreeMap;
use toml::{Table, Value};

/// In the name of a dead-letter or expiry queue, this stands for the name of the source queue.
pub(crate) const OWN_NAME: &str = "{queue}";

/// Converts the text of a value, or says what it must be.
pub(crate) type Convert = fn(&str) -> Result<Value, &'static str>;

pub(crate) fn text(text: &str) -> Result<Value, &'static str> {
    if text.is_empty() {
        Err("it is empty")
    } else {
        Ok(text.into())
    }
}

pub(crate) fn flag(text: &str) -> Result<Value, &'static str> {
    text.to_ascii_lowercase()
        .parse::<bool>()
        .map(Value::from)
        .map_err(|_| "it must be true or false")
}

pub(crate) fn integer(text: &str) -> Result<i64, &'static str> {
    text.parse().map_err(|_| "it must be a whole number")
}

/// Converts a count. Classic and Artemis write -1 for no limit, where this broker has 0.
pub(crate) fn count(text: &str) -> Result<Value, &'static str> {
    Ok(integer(text)?.max(0).into())
}

pub(crate) fn millis(text: &str) -> Result<Value, &'static str> {
    integer(text).map(duration)
}

pub(crate) fn duration(ms: i64) -> Value {
    format!("{}ms", ms.clamp(0, MAX_DURATION_MS.cast_signed())).into()
}

/// Returns the value with which an address setting limits nothing, if the setting is a limit.
fn lifted(key: &str) -> Option<Value> {
    match key {
        "max_bytes" | "max_messages" => Some("none".into()),
        "max_deliveries" => Some(0.into()),
        "ttl_ms" => Some(duration(0)),
        "last_value_key" => Some("".into()),
        "auto_delete" | "discard_expired" => Some(false.into()),
        _ => None,
    }
}

pub(crate) fn factor(text: &str) -> Result<Value, &'static str> {
    text.parse::<f64>()
        .map(Value::from)
        .map_err(|_| "it must be a number")
}

/// Converts a size. Classic and Artemis count in powers of 1,024, however the unit is spelled.
pub(crate) fn size(text: &str) -> Result<Value, &'static str> {
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let unit = unit.to_ascii_lowercase();
    let power = ["", "k", "m", "g", "t"]
        .iter()
        .position(|known| *known == unit.trim_end_matches(['b', 'i']));

    match (integer(number.trim()), power) {
        (Ok(..0), _) => Ok("none".into()),
        (Ok(number), Some(power)) => Ok(number.saturating_mul(1 << (10 * power)).into()),
        _ => Err("it must be a size such as 64 MB"),
    }
}

pub(crate) fn table<const N: usize>(entries: [(&str, Value); N]) -> Table {
    entries
        .into_iter()
        .map(|(key, value)| (key.into(), value))
        .collect()
}

pub(crate) struct Output<'a> {
    check: Check<'a>,
    sections: BTreeMap<&'static str, Table>,
    /// The `[[address]]` tables, by pattern.
    pub(crate) rules: BTreeMap<String, Table>,
    /// The `[[address]]` tables that override those for topics.
    pub(crate) topic_rules: BTreeMap<String, Table>,
    pub(crate) rule_graph: RuleGraph,
    /// By kind and identity.
    definitions: BTreeMap<&'static str, BTreeMap<String, Table>>,
}

impl<'a> Output<'a> {
    pub(crate) fn new(check: Check<'a>) -> Output<'a> {
        Output {
            check,
            sections: BTreeMap::new(),
            rules: BTreeMap::new(),
            topic_rules: BTreeMap::new(),
            rule_graph: RuleGraph::default(),
            definitions: BTreeMap::new(),
        }
    }

    /// Converts an item, and returns the value if the broker accepts it for `key` in the TOML table
    /// that `context` opens. Otherwise reports the item as omitted.
    fn checked(
        &self,
        context: &str,
        key: &str,
        item: &Item<'_>,
        convert: impl Fn(&str) -> Result<Value, &'static str>,
    ) -> Option<Value> {
        let checked = convert(&item.text).map_err(String::from).and_then(|value| {
            (self.check)(&format!("{context}\n{key} = {value}\n"))?;
            Ok(value)
        });

        if let Err(why) = &checked {
            item.omit(why);
        }
        checked.ok()
    }

    pub(crate) fn section(&mut self, name: &'static str) -> &mut Table {
        self.sections.entry(name).or_default()
    }

    pub(crate) fn set(
        &mut self,
        section: &'static str,
        key: &str,
        item: Option<Item<'_>>,
        convert: Convert,
    ) {
        if let Some(item) = item
            && let Some(value) = self.checked(&format!("[{section}]"), key, &item, convert)
        {
            self.section(section).insert(key.into(), value);
        }
    }

    /// Appends the address of `url` to a section's `listen`, if the broker accepts the longer list.
    pub(crate) fn listen(&mut self, section: &'static str, url: &Item<'_>) {
        let mut addresses = self
            .sections
            .get(section)
            .and_then(|table| table.get("listen")?.as_array().cloned())
            .unwrap_or_default();
        addresses.push(url.url().address.into());

        if let Some(value) = self.checked(&format!("[{section}]"), "listen", url, |_| {
            Ok(addresses.clone().into())
        }) {
            self.section(section).insert("listen".into(), value);
        }
    }

    /// Returns an address setting that is valid for `pattern`.
    pub(crate) fn setting(
        &self,
        pattern: &str,
        key: &str,
        item: Option<Item<'_>>,
        convert: Convert,
    ) -> Option<(String, Value)> {
        let context = format!("[[address]]\nmatch = {}", Value::from(pattern));
        let value = self.checked(&context, key, &item?, convert)?;
        Some((key.into(), value))
    }

    /// Returns whether all comma-separated patterns are valid. If not, reports `element` as
    /// omitted.
    pub(crate) fn accepts_pattern(element: Element<'_>, pattern: &str) -> bool {
        for part in pattern.split(',') {
            if let Err(why) = Pattern::new(part.trim()) {
                element.omit(why.to_string());
                return false;
            }
        }
        true
    }

    pub(crate) fn put_rule(&mut self, pattern: &str, key: &str, value: impl Into<Value>) {
        self.rules
            .entry(pattern.into())
            .or_default()
            .insert(key.into(), value.into());
    }

    /// Adds the result of [`Output::rule_value`] to the table of `pattern`.
    pub(crate) fn rule(
        &mut self,
        pattern: &str,
        key: &str,
        element: Element<'_>,
        name: &'static str,
        convert: Convert,
    ) {
        if let Some(value) = self.rule_value(pattern, key, element, name, convert) {
            self.put_rule(pattern, key, value);
        }
    }

    /// Translates the attribute or child `name` into the value of an address setting.
    ///
    /// A limit with an unusable value is lifted, because the default or a more general pattern may
    /// be stricter.
    pub(crate) fn rule_value(
        &self,
        pattern: &str,
        key: &str,
        element: Element<'_>,
        name: &'static str,
        convert: Convert,
    ) -> Option<Value> {
        match self.setting(pattern, key, element.get(name), convert) {
            Some((_, value)) => Some(value),
            None if element.has(name) => lifted(key),
            None => None,
        }
    }

    /// Defines a queue or a topic.
    pub(crate) fn destination(&mut self, kind: &'static str, name: &Item<'_>, mut settings: Table) {
        if let Err(why) = QueueName::new(&name.text) {
            return name.omit(why.to_string());
        }
        let is_wildcard = |segment| matches!(segment, "*" | "#" | ">");
        if name.text.contains([',', '?']) || name.text.split('.').any(is_wildcard) {
            return name.omit("a destination's own name cannot have wildcards, commas or options");
        }

        settings.insert("name".into(), name.text.clone().into());
        self.define(kind, &name.text, settings);
    }

    pub(crate) fn define(&mut self, kind: &'static str, identity: &str, fields: Table) {
        self.definitions
            .entry(kind)
            .or_default()
            .insert(identity.into(), fields);
    }

    pub(crate) fn defines(&self, kind: &'static str, identity: &str) -> bool {
        self.definitions
            .get(kind)
            .is_some_and(|all| all.contains_key(identity))
    }

    /// Returns the texts of the configuration file and of the definitions.
    pub(crate) fn finish(self) -> (String, String) {
        let sections = self
            .sections
            .iter()
            .map(|(name, table)| format!("[{name}]\n{table}"));
        let rules = self.rules.iter().map(|(pattern, table)| {
            format!("[[address]]\nmatch = {}\n{table}", Value::from(&**pattern))
        });
        let topic_rules = self.topic_rules.iter().map(|(pattern, table)| {
            format!(
                "[[address]]\nmatch = {}\ntopics_only = true\n{table}",
                Value::from(&**pattern)
            )
        });

        let definitions = self.definitions.iter().flat_map(|(kind, all)| {
            all.values()
                .map(move |table| format!("[[{kind}]]\n{table}"))
        });
        (
            Vec::from_iter(sections.chain(rules).chain(topic_rules)).join("\n"),
            Vec::from_iter(definitions).join("\n"),
        )
    }
}
