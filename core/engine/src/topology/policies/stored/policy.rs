//! One stored policy: its checks, its record in the catalog, and what it matches.

use super::cost;
use super::keys::{self, Key};
use super::literal_start;
use crate::command::{Hazard, PolicyDefinition, PolicyId};
use crate::topology::policies::templates::{PLACEHOLDER, Template};
use crate::topology::{StoredUser, check_new_name};
use packhorse_lane::wire::Wire;
use packhorse_lane::{wire_enum, wire_struct};
use packhorse_model::{
    Address, FullName, Host, Pattern, PolicyPatch, QueueName, QueueType, SettingKind, host_prefix,
};
use packhorse_regex::Regex;

wire_enum! {
    /// What a policy applies to.
    #[derive(Copy)]
    enum ApplyTo {
        0 => All,
        1 => Queues,
        2 => ClassicQueues,
        3 => QuorumQueues,
        /// RabbitMQ's streams, of which there are none.
        4 => Streams,
        /// Topics and their subscriptions.
        5 => Topics,
        6 => Exchanges,
    }
}

/// In the order of the variants.
const APPLY_TO: [(&str, ApplyTo); 7] = [
    ("all", ApplyTo::All),
    ("queues", ApplyTo::Queues),
    ("classic_queues", ApplyTo::ClassicQueues),
    ("quorum_queues", ApplyTo::QuorumQueues),
    ("streams", ApplyTo::Streams),
    ("topics", ApplyTo::Topics),
    ("exchanges", ApplyTo::Exchanges),
];

impl ApplyTo {
    fn parse(text: &str) -> Result<ApplyTo, String> {
        if let Some((_, apply_to)) = APPLY_TO.iter().find(|(name, _)| *name == text) {
            return Ok(*apply_to);
        }

        let names = APPLY_TO.map(|(name, _)| name).join(", ");
        Err(format!("apply_to must be one of {names}, got {text:.60?}"))
    }
}

/// What a name stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::topology) enum Subject {
    /// A queue that was not declared over AMQP 0-9-1 counts as classic.
    Queue(QueueType),
    /// A topic, or a subscription to it.
    Topic,
    Exchange,
}

wire_struct! {
    /// The catalog's value for a policy.
    struct Record {
        pattern: String,
        is_regex: bool,
        apply_to: ApplyTo,
        /// In two's complement.
        priority: u64,
        settings: Vec<(String, String)>,
        arguments: Vec<(String, String)>,
        author: Option<StoredUser>,
    }
}

#[derive(Debug)]
pub(super) enum Matcher {
    /// It begins with the prefix of the virtual host.
    Wildcards(Pattern),
    Regex(Regex),
}

/// A policy in the form that the shards use.
#[derive(Debug)]
pub(in crate::topology) struct StoredPolicy {
    pub(in crate::topology) id: PolicyId,
    /// The prefix of the virtual host.
    pub(super) prefix: String,
    pub(super) matcher: Matcher,
    /// Every full name that matches begins with this text.
    pub(super) literal_start: String,
    apply_to: ApplyTo,
    priority: i64,
    /// The address settings that were given as such.
    pub(super) settings: PolicyPatch,
    /// RabbitMQ's keys, with their values as text.
    pub(super) arguments: Vec<(String, String)>,
    /// The address settings that the keys stand for.
    pub(super) implied: PolicyPatch,
    /// The dead-letter and expiry queues in `settings`, by their names within the virtual host.
    pub(super) targets: Vec<String>,
    /// The user who has set the policy, unless that was an administrator.
    pub(super) author: Option<StoredUser>,
}

impl PolicyDefinition {
    /// Returns whether `name` is a key of RabbitMQ's policies, which belongs in
    /// [`PolicyDefinition::arguments`].
    pub fn is_argument(name: &str) -> bool {
        Key::find(name).is_some()
    }

    /// Returns the policy in the form in which the broker reports it.
    ///
    /// # Errors
    /// The field that is invalid, and why.
    pub fn normalized(&self) -> Result<PolicyDefinition, String> {
        let value = encode(self, None)?;
        let stored = StoredPolicy::decode(&self.id.key(), &value);

        let mut normalized = stored.expect("a checked policy decodes").definition();
        if self.is_regex {
            normalized.checked_regex.0 = Some(self.pattern.clone());
        }
        Ok(normalized)
    }

    /// Decodes the catalog's record with the name `key`.
    pub fn decode(key: &str, value: &[u8]) -> Option<PolicyDefinition> {
        Some(StoredPolicy::decode(key, value)?.definition())
    }

    /// Returns whether the policy in a record could remove the waiting messages of one of these
    /// destinations.
    pub fn endangers<'a>(
        key: &str,
        value: &[u8],
        mut names: impl Iterator<Item = &'a str>,
    ) -> bool {
        StoredPolicy::decode(key, value).is_some_and(|policy| {
            policy.hazard().is_some() && names.any(|name| policy.matches(name))
        })
    }
}

/// Checks a policy, and returns its value for the catalog.
pub(super) fn encode(
    definition: &PolicyDefinition,
    author: Option<StoredUser>,
) -> Result<Vec<u8>, String> {
    let id = &definition.id;
    QueueName::new(&id.name).map_err(|why| format!("name: {why}"))?;
    QueueName::new(&id.vhost).map_err(|why| format!("vhost: {why}"))?;
    check_pattern(definition)?;

    let apply_to = ApplyTo::parse(&definition.apply_to)?;
    if let Some((name, _)) = definition.arguments.first_key_value()
        && apply_to == ApplyTo::Topics
    {
        return Err(format!("{name} does not apply to topics"));
    }
    if let Some((setting, _)) = definition.settings.iter().next()
        && apply_to == ApplyTo::Exchanges
    {
        return Err(format!("{} does not apply to exchanges", setting.name));
    }

    let record = Record {
        pattern: definition.pattern.clone(),
        is_regex: definition.is_regex,
        apply_to,
        priority: definition.priority.cast_unsigned(),
        settings: checked_settings(&definition.settings)?,
        arguments: checked_arguments(definition)?,
        author,
    };
    Ok(record.encode())
}

fn check_pattern(definition: &PolicyDefinition) -> Result<(), String> {
    let pattern = &definition.pattern;
    if definition.is_regex {
        if definition.checked_regex.0.as_ref() != Some(pattern) {
            Regex::new(pattern).map_err(|why| why.to_string())?;
        }
        return Ok(());
    }

    check_local("match", pattern)?;
    for text in [pattern, &(host_prefix(&definition.id.vhost) + pattern)] {
        Pattern::new(text).map_err(|why| why.to_string())?;
    }
    Ok(())
}

/// Fails if a name has the prefix of a virtual host, by which it could reach into another one.
fn check_local(field: &str, name: &str) -> Result<(), String> {
    if Host::of(name).is_default() {
        return Ok(());
    }
    Err(format!(
        "{field} must be a name within the policy's virtual host, without a prefix, got {name:?}"
    ))
}

fn checked_settings(settings: &PolicyPatch) -> Result<Vec<(String, String)>, String> {
    let mut checked = Vec::new();
    for (setting, value) in settings.iter() {
        let value = if setting.kind == SettingKind::Queue && !value.is_empty() {
            checked_target(setting.name, value)?
        } else {
            value.into()
        };
        checked.push((setting.name.into(), value));
    }
    Ok(checked)
}

/// Returns the name of a dead-letter or expiry queue, which may be given as an address.
fn checked_target(setting: &str, text: &str) -> Result<String, String> {
    let name = match Address::parse(text) {
        Ok(Address::Queue(name)) if !name.is_temporary() && name.as_str() != PLACEHOLDER => name,
        Ok(_) => {
            return Err(format!(
                "{setting} must name another queue that is not temporary, got {text:?}"
            ));
        }
        Err(why) => return Err(format!("{setting}: {why}")),
    };

    check_new_name(&name).map_err(|error| format!("{setting}: {}", error.text))?;
    check_local(setting, name.as_str())?;
    Ok(name.to_string())
}

fn checked_arguments(definition: &PolicyDefinition) -> Result<Vec<(String, String)>, String> {
    let mut checked = Vec::new();
    for (name, value) in &definition.arguments {
        let key = Key::find(name).ok_or_else(|| format!("the key {name:.60?} is not supported"))?;
        let text = key.check(value, definition.id.is_operator)?;

        let is_name = matches!(
            name.as_str(),
            keys::ALTERNATE_EXCHANGE | keys::DEAD_LETTER_EXCHANGE | keys::DEAD_LETTER_ROUTING_KEY
        );
        if is_name {
            check_local(name, &text)?;
        }
        if name == keys::ALTERNATE_EXCHANGE && text.is_empty() {
            return Err(format!("{name} must not be the default exchange"));
        }

        for (setting, _) in keys::settings_of(name, &text).iter() {
            if definition.settings.get(setting.name).is_some() {
                return Err(format!(
                    "{name} and {} set the same thing; give only one",
                    setting.name
                ));
            }
        }
        checked.push((name.clone(), text));
    }
    Ok(checked)
}

impl StoredPolicy {
    /// Decodes the catalog's record with the name `key`.
    pub(in crate::topology) fn decode(key: &str, value: &[u8]) -> Option<StoredPolicy> {
        let record = Record::decode(value).ok()?;
        let key = FullName::parse(key);
        let host = key.host();
        let (sort, name) = key.local().split_once(':')?;

        let matcher = if record.is_regex {
            Matcher::Regex(Regex::stored(&record.pattern))
        } else {
            Matcher::Wildcards(Pattern::new(&host.qualify(&record.pattern)).ok()?)
        };

        let literal_start = match &matcher {
            Matcher::Regex(regex) => {
                [host.prefix(), &literal_start::of_regex(regex.as_str())].concat()
            }
            Matcher::Wildcards(pattern) => literal_start::of_wildcards(pattern.as_str()).into(),
        };

        let mut settings = PolicyPatch::default();
        for (name, value) in &record.settings {
            settings.set(name, value).ok()?;
        }

        let mut implied = PolicyPatch::default();
        for (name, value) in &record.arguments {
            let key = Key::find(name)?;
            key.check(&key.typed(value), false).ok()?;
            for (setting, value) in keys::settings_of(name, value).iter() {
                implied.set(setting.name, value).ok()?;
            }
        }

        Some(StoredPolicy {
            id: PolicyId::new(&host.name(), name, sort == "operator"),
            prefix: host.prefix().into(),
            matcher,
            literal_start,
            apply_to: record.apply_to,
            priority: record.priority.cast_signed(),
            targets: settings.targets().map(String::from).collect(),
            settings,
            arguments: record.arguments,
            implied,
            author: record.author,
        })
    }

    /// Returns the policy in its public form, which leaves out the author.
    pub(super) fn definition(&self) -> PolicyDefinition {
        let (pattern, is_regex) = match &self.matcher {
            Matcher::Wildcards(pattern) => (FullName::parse(pattern.as_str()).local(), false),
            Matcher::Regex(regex) => (regex.as_str(), true),
        };

        let mut definition = PolicyDefinition::new(self.id.clone(), pattern, is_regex);
        definition.apply_to = APPLY_TO[self.apply_to as usize].0.into();
        definition.priority = self.priority;
        definition.settings = self.settings.clone();
        for (key, text) in self.keys() {
            definition
                .arguments
                .insert(key.name.into(), key.typed(text));
        }
        definition
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = (&'static Key, &str)> {
        self.arguments
            .iter()
            .filter_map(|(name, text)| Some((Key::find(name)?, text.as_str())))
    }

    pub(super) fn argument(&self, name: &str) -> Option<&str> {
        let (_, value) = self.arguments.iter().find(|(key, _)| key == name)?;
        Some(value)
    }

    /// Returns a setting, whether it was given as such or as a key.
    pub(super) fn setting(&self, name: &str) -> Option<&str> {
        self.settings.get(name).or_else(|| self.implied.get(name))
    }

    /// Returns whether this policy applies instead of `other` if both match.
    pub(super) fn outranks(&self, other: &StoredPolicy) -> bool {
        (self.priority, &other.id.name) > (other.priority, &self.id.name)
    }

    /// Returns whether the policy can apply to this sort of thing.
    pub(super) fn is_for(&self, subject: Subject) -> bool {
        match subject {
            Subject::Exchange => matches!(self.apply_to, ApplyTo::All | ApplyTo::Exchanges),
            // RabbitMQ's keys mean nothing for a topic.
            Subject::Topic => {
                matches!(self.apply_to, ApplyTo::All | ApplyTo::Topics) && self.arguments.is_empty()
            }
            Subject::Queue(queue_type) => {
                let of_type = match queue_type {
                    QueueType::Classic => ApplyTo::ClassicQueues,
                    QueueType::Quorum => ApplyTo::QuorumQueues,
                };
                [ApplyTo::All, ApplyTo::Queues, of_type].contains(&self.apply_to)
                    && self.keys().all(|(key, _)| key.is_supported_by(queue_type))
            }
        }
    }

    /// Estimates a match for the slices of a sweep. Few names come near an expression's worst
    /// case, so a step counts as a nanosecond.
    pub(super) fn match_cost(&self) -> usize {
        match &self.matcher {
            Matcher::Wildcards(_) => cost::MATCH,
            Matcher::Regex(regex) => regex.cost().clamp(cost::MATCH, cost::SLICE),
        }
    }

    /// Returns whether the pattern matches a full name. Returns `None` if a regular expression
    /// exceeds its limit on backtracking.
    pub(super) fn try_match(&self, name: &str) -> Option<bool> {
        let parsed = FullName::parse(name);
        match &self.matcher {
            Matcher::Wildcards(pattern) => Some(pattern.matches(name)),
            Matcher::Regex(_) if !parsed.is_in(&self.prefix) => Some(false),
            Matcher::Regex(regex) => regex.is_match(parsed.local()).ok(),
        }
    }

    /// Returns whether the pattern matches a full name.
    fn matches(&self, name: &str) -> bool {
        name.starts_with(&self.literal_start) && self.try_match(name) == Some(true)
    }

    /// Returns whether the pattern matches all that an address, which may have wildcards, stands for.
    pub(super) fn covers(&self, address: &str) -> bool {
        let parsed = FullName::parse(address);
        let start = literal_start::of_wildcards(parsed.local());
        match &self.matcher {
            Matcher::Wildcards(pattern) => pattern.covers(address),
            Matcher::Regex(_) if start == parsed.local() => self.matches(address),
            Matcher::Regex(regex) => {
                parsed.is_in(&self.prefix) && regex.matches_all_with_prefix(start) == Ok(true)
            }
        }
    }

    /// Returns whether the policy names this queue as the dead-letter or expiry queue of all that it
    /// matches.
    pub(super) fn has_shared_target(&self, name: &str) -> bool {
        let name = FullName::parse(name);
        name.is_in(&self.prefix) && self.targets.iter().any(|target| target == name.local())
    }

    /// Returns the name whose own dead-letter or expiry queue the policy makes of `name`.
    pub(super) fn source_of(&self, name: &str) -> Option<String> {
        self.targets
            .iter()
            .filter_map(|target| Template::parse(target)?.source_of(name))
            .find(|source| self.matches(source))
    }

    /// Returns a setting of the policy that can remove waiting messages.
    pub(in crate::topology) fn hazard(&self) -> Option<Hazard> {
        let overflow = self.setting("full");
        let keeps_messages = matches!(overflow, Some("block" | "reject"));

        let mut candidates = vec!["last_value_key"];
        if !keeps_messages {
            candidates.extend(["max_messages", "max_bytes", "full"]);
        }
        let settings = candidates
            .into_iter()
            .filter_map(|name| Some((name, self.setting(name)?)));
        let expiry = self.argument(keys::EXPIRES).map(|ms| (keys::EXPIRES, ms));

        let (name, value) = settings
            .chain(expiry)
            .find(|(_, value)| !value.is_empty())?;
        Some(Hazard {
            setting: format!("{name} = {value}"),
            needs_drop_oldest: false,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Argument;

    #[test]
    fn the_stored_form_is_stable() {
        const KEY: &str = "vhost:a.operator:cap";
        const VALUE: &[u8] = b"\0\0\0\x02^q\x01\x01\xff\xff\xff\xff\xff\xff\xff\xfe\
            \0\0\0\x01\0\0\0\x06ttl_ms\0\0\0\x015\
            \0\0\0\x01\0\0\0\x0amax-length\0\0\0\x017\0";

        let mut policy = PolicyDefinition::new(PolicyId::new("a", "cap", true), "^q", true);
        policy.apply_to = "queues".into();
        policy.priority = -2;
        policy.settings.set("ttl_ms", "5").unwrap();
        policy
            .arguments
            .insert("max-length".into(), Argument::Integer(7));

        assert_eq!(policy.id.key(), KEY);
        assert_eq!(encode(&policy, None).unwrap(), VALUE);
        assert_eq!(
            StoredPolicy::decode(KEY, VALUE).unwrap().definition(),
            policy
        );
        for length in 0..VALUE.len() {
            assert!(StoredPolicy::decode(KEY, &VALUE[..length]).is_none());
        }
    }
}
