//! `activemq.xml`.

use crate::output::{Convert, Output, count, factor, flag, integer, millis, size, table, text};
use crate::reasons;
use crate::source::Element;
use toml::{Table, Value};

const RECOVERY: &str = "subscriptionRecoveryPolicy";
const DEAD_LETTERS: &str = "ActiveMQ.DLQ";

pub(crate) fn translate(broker: Element<'_>, out: &mut Output<'_>) {
    // Classic leaves the limit of redeliveries to its client.
    *out.section("queues") =
        table([("dead_letter", DEAD_LETTERS.into()), ("expiry", DEAD_LETTERS.into()), ("delivery_limit", 0.into())]);
    out.rules.insert("#".into(), table([("prioritized", false.into())]));
    broker.get("id");
    ["persistent", "schedulerSupport", "useVirtualTopics"].into_iter().for_each(|name| broker.expect(name, "true"));
    out.set("broker", "name", broker.get("brokerName"), text);
    out.set("auth", "populate_user_id", broker.get("populateJMSXUserID"), flag);
    for usage in broker.all("systemUsage/systemUsage/memoryUsage/memoryUsage") {
        out.set("limits", "memory_bytes", usage.get("limit"), size);
    }
    broker.all("transportConnectors/transportConnector").into_iter().for_each(|connector| listener(connector, out));
    for kind in ["queue", "topic"] {
        for destination in broker.all(&format!("destinations/{kind}")) {
            destination.get("name");
            destination.require("physicalName").iter().for_each(|name| out.destination(kind, name, Table::new()));
        }
    }
    policies(broker, out);
    retention(broker, out);
    crate::forwarding::composites(broker, out);
    for map in broker.all("plugins/redeliveryPlugin/redeliveryPolicyMap/redeliveryPolicyMap") {
        for (pattern, policy) in entries(map, "redeliveryPolicyEntries", "redeliveryPolicy") {
            redelivery(policy, &pattern, out);
        }
    }
    for plugin in broker.all("plugins/timeStampingBrokerPlugin") {
        out.rule("#", "ttl_ms", plugin.get("zeroExpirationOverride"), millis);
    }
}

fn listener(connector: Element<'_>, out: &mut Output<'_>) {
    connector.get("name");
    let Some(url) = connector.require("uri") else { return };
    let (scheme, _, options) = url.url();
    let section = match scheme.trim_end_matches("+nio") {
        "tcp" | "nio" => "openwire",
        "amqp" => "amqp",
        "stomp" => "stomp",
        "auto" | "ws" => "auto",
        _ if scheme.ends_with("ssl") || scheme == "wss" => return connector.omit(reasons::TLS),
        _ => return connector.omit(format!("the transport {scheme:.20} is not supported")),
    };
    out.listen(section, &url);
    options.iter().for_each(|(name, option)| option.omit(reasons::of(name)));
}

/// Returns the entries of a destination map that apply to queues, with their patterns.
fn entries<'a>(map: Element<'a>, list: &str, name: &str) -> Vec<(String, Element<'a>)> {
    let listed = map.all(&format!("{list}/{name}")).into_iter().filter_map(|entry| {
        if entry.get("topic").is_some() {
            if !entry.all(RECOVERY).is_empty() {
                return None;
            }
            entry.omit("a pattern applies to queues and topics alike, so only the entries for queues are translated");
            return None;
        }
        Some((entry.require("queue")?.text.replace('>', "#"), entry))
    });
    map.all(&format!("defaultEntry/{name}")).into_iter().map(|entry| ("#".into(), entry)).chain(listed).collect()
}

fn policies(broker: Element<'_>, out: &mut Output<'_>) {
    let purges = broker
        .get("schedulePeriodForDestinationPurge")
        .is_some_and(|period| integer(&period.text).is_ok_and(|ms| ms > 0));
    let maps = broker.all("destinationPolicy/policyMap");
    let all = Vec::from_iter(maps.into_iter().flat_map(|map| entries(map, "policyEntries", "policyEntry")));
    for (pattern, entry) in &all {
        out.rule(pattern, "prioritized", entry.get("prioritizedMessages"), flag);
        out.rule(pattern, "exclusive", entry.get("allConsumersExclusiveByDefault"), flag);
        out.rule(pattern, "auto_delete", entry.get("gcInactiveDestinations").filter(|_| purges), flag);
        out.rule(
            pattern,
            "auto_delete_delay_ms",
            entry.get("inactiveTimeoutBeforeGC").or(entry.get("inactiveTimoutBeforeGC")),
            millis,
        );
        for strategy in entry.all("deadLetterStrategy/individualDeadLetterStrategy") {
            let prefix = strategy.get("queuePrefix").map_or(format!("{DEAD_LETTERS}.Queue."), |item| item.text);
            let name = prefix + pattern + &strategy.get("queueSuffix").map(|item| item.text).unwrap_or_default();
            if pattern.contains(['*', '#', ',']) {
                strategy.omit(format!(
                    "a pattern has one dead-letter queue, so these queues use {DEAD_LETTERS}; set dead_letter for each"
                ));
            } else {
                strategy.expect("useQueueForQueueMessages", "true");
                dead_letters(strategy, pattern, name, out);
            }
        }
        for strategy in entry.all("deadLetterStrategy/sharedDeadLetterStrategy") {
            let name = strategy.all("deadLetterQueue/queue").pop().and_then(|queue| queue.require("physicalName"));
            dead_letters(strategy, pattern, name.map_or(DEAD_LETTERS.into(), |item| item.text), out);
        }
    }
    // Classic applies only the most specific entry, while these patterns inherit from each other.
    let (name, no) = (Value::from(DEAD_LETTERS), Value::from(false));
    for (key, default) in [
        ("dead_letter", &name),
        ("expiry", &name),
        ("discard_expired", &no),
        ("exclusive", &no),
        ("auto_delete", &no),
        ("prioritized", &no),
    ] {
        if out.rules.values().any(|rule| rule.get(key).is_some_and(|value| value != default)) {
            all.iter().for_each(|(pattern, _)| {
                _ = out.rules.entry(pattern.clone()).or_default().entry(key).or_insert(default.clone())
            });
        }
    }
}

fn retention(broker: Element<'_>, out: &mut Output<'_>) {
    let entries = ["defaultEntry", "policyEntries"]
        .map(|list| broker.all(&format!("destinationPolicy/policyMap/{list}/policyEntry")));
    for entry in entries.concat() {
        let pattern = entry.get("topic").map_or("#".into(), |item| item.text.replace('>', "#"));
        for (kind, default) in [("lastImage", 1), ("fixedCount", 100)] {
            for policy in entry.all(&format!("{RECOVERY}/{kind}SubscriptionRecoveryPolicy")) {
                out.rules.entry(pattern.clone()).or_default().insert("retroactive_messages".into(), default.into());
                out.rule(&pattern, "retroactive_messages", policy.get("maximumSize"), count);
            }
        }
    }
}

fn dead_letters(strategy: Element<'_>, pattern: &str, queue: String, out: &mut Output<'_>) {
    strategy.expect("processNonPersistent", "true");
    out.rule(pattern, "discard_expired", strategy.get("processExpired"), |text| {
        Ok((flag(text)? == false.into()).into())
    });
    out.rules
        .entry(pattern.into())
        .or_default()
        .extend(table([("dead_letter", queue.clone().into()), ("expiry", queue.into())]));
}

fn redelivery(policy: Element<'_>, pattern: &str, out: &mut Output<'_>) {
    let backs_off = policy.is("useExponentialBackOff", "true");
    let multiplier = if backs_off { 5 } else { 1 };
    let defaults = [
        ("max_deliveries", 7.into()),
        ("redelivery_delay_ms", "1s".into()),
        ("redelivery_multiplier", multiplier.into()),
    ];
    out.rules.entry(pattern.into()).or_default().extend(table(defaults));
    let deliveries: Convert = |text| Ok(integer(text)?.saturating_add(1).max(0).into());
    out.rule(pattern, "max_deliveries", policy.get("maximumRedeliveries"), deliveries);
    out.rule(
        pattern,
        "redelivery_delay_ms",
        policy.get("initialRedeliveryDelay").or_else(|| policy.get("redeliveryDelay")),
        millis,
    );
    out.rule(pattern, "redelivery_multiplier", policy.get("backOffMultiplier").filter(|_| backs_off), factor);
    out.rule(
        pattern,
        "max_redelivery_delay_ms",
        policy.get("maximumRedeliveryDelay").filter(|item| item.text != "-1"),
        millis,
    );
}
