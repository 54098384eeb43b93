//! Which policy RabbitMQ applies to a queue, and the arguments that it stands for.

use super::{Translator, describe, host, list, object, text};
use regex_lite::Regex;
use serde_json::{Map, Value};

/// The keys of a policy that are also arguments of a queue. A routing key follows its exchange,
/// which it needs.
const QUEUE_KEYS: [&str; 10] = [
    "message-ttl",
    "expires",
    "max-length",
    "max-length-bytes",
    "overflow",
    "delivery-limit",
    "consumer-timeout",
    "dead-letter-exchange",
    "dead-letter-routing-key",
    "dead-letter-strategy",
];

/// RabbitMQ passes over a whole policy if it has a key that the type of the queue does not support.
const NOT_FOR_CLASSIC: &[&str] = &[
    "delivery-limit",
    "dead-letter-strategy",
    "target-group-size",
    "max-in-memory-length",
    "max-in-memory-bytes",
];
const NOT_FOR_QUORUM: &[&str] = &["queue-mode", "queue-master-locator"];
const ONLY_FOR_STREAMS: &[&str] = &[
    "max-age",
    "initial-cluster-size",
    "stream-max-segment-size-bytes",
];

const NO_DELIVERY_LIMIT: i64 = -1;

/// A regular expression, which may begin with a negative lookahead as in `^(?!amq\.).*`.
struct NamePattern {
    required: Regex,
    excluded: Option<Regex>,
}

impl NamePattern {
    /// Compiles an expression. The regex engine has no lookahead, so a simple leading `^(?!...)`
    /// becomes a second expression, which a name must not match.
    fn new(expression: &str) -> Result<NamePattern, regex_lite::Error> {
        let lookahead = expression
            .strip_prefix("^(?!")
            .and_then(|rest| rest.split_once(')'));
        match lookahead {
            Some((excluded, rest)) if !excluded.contains('(') && !rest.contains('|') => {
                Ok(NamePattern {
                    required: Regex::new(&format!("^(?:{rest})"))?,
                    excluded: Some(Regex::new(&format!("^(?:{excluded})"))?),
                })
            }
            _ => Ok(NamePattern {
                required: Regex::new(expression)?,
                excluded: None,
            }),
        }
    }

    fn matches(&self, name: &str) -> bool {
        self.required.is_match(name)
            && !self
                .excluded
                .as_ref()
                .is_some_and(|excluded| excluded.is_match(name))
    }
}

struct Policy<'v> {
    host: &'v str,
    /// `None` if the expression is not supported, so that the policy may match any name.
    pattern: Option<NamePattern>,
    apply_to: &'v str,
    priority: i64,
    definition: Map<String, Value>,
    /// Whether the policy mirrors classic queues, which only RabbitMQ 3 does.
    mirrors: bool,
}

impl<'v> Policy<'v> {
    /// Parses a policy, and reports the parts that are not fully translated. `item` has its name
    /// and virtual host, and `body` the rest.
    fn read(
        translator: &mut Translator<'_>,
        kind: &str,
        item: &'v Value,
        body: &'v Value,
        is_version_3: bool,
    ) -> Policy<'v> {
        let what = describe(kind, item);
        let definition = object(&body["definition"]);
        let pattern = NamePattern::new(text(&body["pattern"]));

        if let Err(error) = &pattern {
            translator.omit(
                &what,
                &format!("{error}; it is left out, and so are the policies of lower priority"),
            );
        } else {
            for key in definition.keys() {
                let why = if QUEUE_KEYS.contains(&key.as_str()) {
                    "applies only to the queues in this file"
                } else {
                    "is left out, because it has no counterpart"
                };
                translator.omit(&what, &format!("{key} {why}"));
            }
            if definition
                .get("overflow")
                .is_some_and(|overflow| overflow == "reject-publish-dlx")
            {
                translator.omit(&what, "reject-publish-dlx becomes reject-publish");
            }
        }

        Policy {
            host: host(item),
            pattern: pattern.ok(),
            apply_to: body["apply-to"].as_str().unwrap_or("all"),
            priority: body["priority"].as_i64().unwrap_or(0),
            mirrors: is_version_3 && definition.contains_key("ha-mode"),
            definition,
        }
    }

    fn may_apply(&self, queue: &Value, kind: &str) -> bool {
        let unsupported = if kind == "quorum" {
            NOT_FOR_QUORUM
        } else {
            NOT_FOR_CLASSIC
        };
        let has_unsupported_key = unsupported
            .iter()
            .chain(ONLY_FOR_STREAMS)
            .any(|key| self.definition.contains_key(*key));
        let applies_to_kind =
            matches!(self.apply_to, "all" | "queues") || self.apply_to.starts_with(kind);

        self.host == host(queue)
            && applies_to_kind
            && !has_unsupported_key
            && !(self.mirrors && kind == "quorum")
            && self
                .pattern
                .as_ref()
                .is_none_or(|pattern| pattern.matches(text(&queue["name"])))
    }
}

/// Returns the definition of the policy with the highest priority.
fn definition_for(policies: &[Policy<'_>], queue: &Value, kind: &str) -> Map<String, Value> {
    let candidates = Vec::from_iter(
        policies
            .iter()
            .filter(|policy| policy.may_apply(queue, kind)),
    );
    let Some(first) = candidates.iter().max_by_key(|policy| policy.priority) else {
        return Map::new();
    };
    if first.pattern.is_some() {
        return first.definition.clone();
    }

    // The top policy's pattern is unsupported, so any candidate may apply and raise the default
    // delivery limit of a quorum queue.
    let mut definition = Map::new();
    if candidates
        .iter()
        .any(|policy| policy.definition.contains_key("delivery-limit"))
    {
        definition.insert("delivery-limit".into(), NO_DELIVERY_LIMIT.into());
    }
    definition
}

pub(super) struct Policies<'v> {
    of_users: Vec<Policy<'v>>,
    of_operators: Vec<Policy<'v>>,
    /// Quorum queues have had a default delivery limit only since RabbitMQ 4.0.
    has_default_delivery_limit: bool,
}

impl<'v> Policies<'v> {
    pub(super) fn read(translator: &mut Translator<'_>, root: &'v Value) -> Policies<'v> {
        let is_version_3 = ["rabbit_version", "rabbitmq_version"]
            .iter()
            .any(|key| text(&root[key]).starts_with("3."));
        let of_users = list(&root["policies"])
            .iter()
            .map(|item| Policy::read(translator, "policy", item, item, is_version_3))
            .collect();
        let of_operators = list(&root["parameters"])
            .iter()
            .filter(|item| item["component"] == "operator_policy")
            .map(|item| {
                Policy::read(
                    translator,
                    "operator policy",
                    item,
                    &item["value"],
                    is_version_3,
                )
            })
            .collect();

        Policies {
            of_users,
            of_operators,
            has_default_delivery_limit: !is_version_3,
        }
    }

    /// Returns the arguments, without `x-`, that a queue of the type `kind` gets beside its own.
    pub(super) fn for_queue(&self, queue: &Value, kind: &str) -> Vec<(String, Value)> {
        let mut definition = definition_for(&self.of_users, queue, kind);

        // Of two limits the lower applies. A negative number stands for none.
        for (key, value) in definition_for(&self.of_operators, queue, kind) {
            let limit = definition.get(&key).and_then(Value::as_u64);
            if limit.is_none_or(|limit| value.as_u64().is_some_and(|other| other < limit)) {
                definition.insert(key, value);
            }
        }

        if kind == "quorum" && !self.has_default_delivery_limit {
            definition
                .entry("delivery-limit")
                .or_insert(NO_DELIVERY_LIMIT.into());
        }

        // Without this, the queue would drop its oldest messages where RabbitMQ refuses new ones.
        if definition
            .get("overflow")
            .is_some_and(|overflow| overflow == "reject-publish-dlx")
        {
            definition.insert("overflow".into(), "reject-publish".into());
        }

        QUEUE_KEYS
            .iter()
            .filter_map(|key| definition.remove_entry(*key))
            .collect()
    }
}
