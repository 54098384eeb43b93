//! Translates the `broker.xml` of ActiveMQ Artemis.

use crate::output::{Convert, Output, count, duration, factor, flag, millis, size, table, text};
use crate::reasons;
use crate::source::{Element, Item, Url};
use packhorse_artemis::{Filter, SubscriptionName};
use packhorse_model::Pattern;
use packhorse_selector::Selector;
use toml::Table;

/// The property of a last-value queue that names no key.
const LAST_VALUE_KEY: &str = "_AMQ_LVQ_NAME";

/// The default of `address-queue-scan-period`.
const SCAN_PERIOD_MS: i64 = 30_000;

const ADDRESS_SETTINGS: [(&str, &str, Convert); 10] = [
    ("dead-letter-address", "dead_letter", text),
    ("expiry-address", "expiry", text),
    ("expiry-delay", "ttl_ms", millis),
    ("max-delivery-attempts", "max_deliveries", count),
    ("redelivery-delay", "redelivery_delay_ms", millis),
    (
        "redelivery-delay-multiplier",
        "redelivery_multiplier",
        factor,
    ),
    ("max-redelivery-delay", "max_redelivery_delay_ms", millis),
    ("auto-create-queues", "auto_create", flag),
    ("default-last-value-key", "last_value_key", |key| {
        Ok(key.into())
    }),
    ("default-exclusive-queue", "exclusive", flag),
];

pub(crate) fn translate(core: Element<'_>, out: &mut Output<'_>) {
    broker_settings(core, out);
    for acceptor in core.all("acceptors/acceptor") {
        listener(acceptor, out);
    }
    address_settings(core, out);

    // Diverts come after the addresses, which tell whether a name is a queue or a topic.
    addresses(core, out);
    for divert in core.all("diverts/divert") {
        crate::forwarding::divert(divert, out);
    }
}

fn broker_settings(core: Element<'_>, out: &mut Output<'_>) {
    for name in [
        "persistence-enabled",
        "journal-datasync",
        "persist-id-cache",
    ] {
        core.expect(name, "true");
    }

    out.set("broker", "name", core.get("name"), text);
    out.set(
        "auth",
        "populate_user_id",
        core.get("populate-validated-user"),
        flag,
    );
    out.set("limits", "memory_bytes", core.get("global-max-size"), size);
    out.set("queues", "duplicate_ids", core.get("id-cache-size"), count);
    out.set(
        "transactions",
        "branch_timeout_ms",
        core.get("transaction-timeout"),
        millis,
    );
}

fn address_settings(core: Element<'_>, out: &mut Output<'_>) {
    let syntax = core.all("wildcard-addresses").pop();
    let differs = |(name, ours)| {
        syntax
            .and_then(|syntax| syntax.get(name))
            .is_some_and(|item| item.text != ours)
    };
    let has_own_syntax = [("delimiter", "."), ("any-words", "#"), ("single-word", "*")]
        .map(differs)
        .contains(&true);

    let mut settings: Vec<AddressSetting<'_>> = Vec::new();
    for element in core.all("address-settings/address-setting") {
        let Some(Item { text: pattern, .. }) = element.require("match") else {
            continue;
        };
        if has_own_syntax {
            element.omit("patterns must use the default syntax of <wildcard-addresses>");
        } else if pattern.starts_with("activemq.") {
            element.omit(reasons::of("management"));
        } else if settings.iter().any(|earlier| earlier.pattern == pattern) {
            element.omit("Artemis ignores a match that is repeated");
        } else if Output::accepts_pattern(element, &pattern) {
            settings.push(AddressSetting { pattern, element });
        }
    }

    let scan_period_ms = core.number("address-queue-scan-period", SCAN_PERIOD_MS);
    for setting in &settings {
        let hierarchy = Hierarchy::of(setting, &settings);
        address_setting(setting, out);
        size_limits(&setting.pattern, &hierarchy, out);
        auto_delete(&setting.pattern, &hierarchy, scan_period_ms, out);
    }
}

fn addresses(core: Element<'_>, out: &mut Output<'_>) {
    for address in core.all("addresses/address") {
        let Some(name) = address.require("name") else {
            continue;
        };

        for element in address.all("anycast/queue") {
            let is_multicast = false;
            queue(element, &name, is_multicast, out);
        }
        for element in address.all("multicast/queue") {
            let is_multicast = true;
            queue(element, &name, is_multicast, out);
        }
        if !address.all("multicast").is_empty() && !name.text.contains(['*', '#']) {
            out.destination("topic", &name, Table::new());
        }
    }
}

fn listener(acceptor: Element<'_>, out: &mut Output<'_>) {
    // Reading the name keeps it out of the omissions.
    acceptor.get("name");
    let Some(url) = acceptor.text() else { return };
    let Url {
        scheme,
        mut options,
        ..
    } = url.url();
    if options
        .remove("sslEnabled")
        .is_some_and(|option| option.text.eq_ignore_ascii_case("true"))
    {
        return acceptor.omit(reasons::TLS);
    }

    let protocols = options
        .remove("protocols")
        .map_or("CORE,AMQP".into(), |option| {
            option.text.to_ascii_uppercase()
        });
    let mut sections = Vec::new();
    for protocol in protocols.split(',').map(str::trim) {
        match protocol {
            "CORE" | "OPENWIRE" => sections.push("openwire"),
            "AMQP" => sections.push("amqp"),
            "STOMP" => sections.push("stomp"),
            _ => acceptor.omit_part(protocol, "the protocol is not supported"),
        }
    }
    sections.dedup();

    match sections[..] {
        _ if scheme != "tcp" => {
            return acceptor.omit(format!("the transport {scheme:.20} is not supported"));
        }
        [] => return,
        [section] => out.listen(section, &url),
        _ => out.listen("auto", &url),
    }

    for (name, option) in &options {
        option.omit(reasons::of(name));
    }
}

struct AddressSetting<'a> {
    pattern: String,
    element: Element<'a>,
}

/// An address setting and those that it inherits from, the most specific first.
struct Hierarchy<'a>(Vec<Element<'a>>);

impl<'a> Hierarchy<'a> {
    fn of(setting: &AddressSetting<'a>, all: &[AddressSetting<'a>]) -> Hierarchy<'a> {
        let covers = |general: &AddressSetting<'_>, specific: &AddressSetting<'_>| {
            Pattern::new(&general.pattern).is_ok_and(|pattern| pattern.covers(&specific.pattern))
        };

        let is_parent = |other: &&AddressSetting<'a>| {
            other.pattern != setting.pattern && covers(other, setting)
        };
        let parents = Vec::from_iter(all.iter().filter(is_parent));

        // The more of the others a pattern covers, the more general it is.
        let mut ordered = parents.clone();
        ordered.sort_by_key(|parent| parents.iter().filter(|other| covers(parent, other)).count());

        let mut elements = vec![setting.element];
        elements.extend(ordered.iter().map(|parent| parent.element));
        Hierarchy(elements)
    }

    /// Returns the element whose value for `name` applies.
    fn source_of(&self, name: &str) -> Option<Element<'a>> {
        self.0.iter().copied().find(|element| element.has(name))
    }
}

fn address_setting(AddressSetting { pattern, element }: &AddressSetting<'_>, out: &mut Output<'_>) {
    for (name, key, convert) in ADDRESS_SETTINGS {
        out.rule(pattern, key, *element, name, convert);
    }

    // A more specific pattern or a queue can turn this off again, which a key cannot express.
    if let Some(item) = element
        .get("default-last-value-queue")
        .filter(|item| item.text != "false")
    {
        item.omit(format!(
            "set last_value_key = \"{LAST_VALUE_KEY}\" for the queues that are to keep last values"
        ));
    }

    if element.is("no-expiry", "true") {
        out.put_rule(pattern, "ttl_ms", duration(0));
        element.omit_part(
            "no-expiry",
            "messages still expire if their producer gives them a time to live",
        );
    }
}

/// Translates a pattern's size limits, and what happens to new messages at those limits.
fn size_limits(pattern: &str, hierarchy: &Hierarchy<'_>, out: &mut Output<'_>) {
    let policy = hierarchy
        .source_of("address-full-policy")
        .and_then(|element| element.get("address-full-policy"));
    let full = match &policy {
        Some(policy) if policy.text == "BLOCK" => Some("block"),
        Some(policy) if policy.text == "FAIL" => Some("reject"),
        Some(policy) if policy.text != "PAGE" => {
            policy
                .omit("new messages are never dropped silently; set full to reject or drop-oldest");
            None
        }
        _ => None,
    };

    // With paging, the size is no limit of the queue.
    let convert: Convert = if full.is_some() {
        size_limit
    } else {
        |_| Ok("none".into())
    };
    for (name, key) in [
        ("max-size-bytes", "max_bytes"),
        ("max-size-messages", "max_messages"),
    ] {
        if let Some(element) = hierarchy.source_of(name) {
            out.rule(pattern, key, element, name, convert);
        }
    }

    if let (Some(full), Some(rule)) = (full, out.rules.get_mut(pattern)) {
        rule.insert("full".into(), full.into());
    }
}

fn size_limit(text: &str) -> Result<toml::Value, &'static str> {
    let limit = size(text)?;
    if limit.as_integer() == Some(0) {
        Err("a limit of 0 would admit no message")
    } else {
        Ok(limit)
    }
}

/// Translates the automatic deletion of unused queues, if the pattern itself configures it.
///
/// Artemis deletes a queue in the second scan that finds its delay over, so one scan period is
/// added to the delay. Without scans, it deletes nothing.
fn auto_delete(
    pattern: &str,
    hierarchy: &Hierarchy<'_>,
    scan_period_ms: Option<i64>,
    out: &mut Output<'_>,
) {
    const SWITCH: &str = "auto-delete-queues";
    const DELAY: &str = "auto-delete-queues-delay";

    let own = hierarchy.0[0];
    if !own.has(SWITCH) && !own.has(DELAY) {
        return;
    }

    let is_enabled = hierarchy
        .source_of(SWITCH)
        .is_some_and(|element| element.is(SWITCH, "true"));
    let delay_ms = hierarchy
        .source_of(DELAY)
        .map_or(Some(0), |element| element.number(DELAY, 0));
    match (delay_ms, scan_period_ms) {
        (Some(delay_ms), Some(period_ms @ 1..)) if is_enabled => {
            out.put_rule(pattern, "auto_delete", true);
            out.put_rule(
                pattern,
                "auto_delete_delay_ms",
                duration(delay_ms.max(0).saturating_add(period_ms)),
            );
        }
        _ => out.put_rule(pattern, "auto_delete", false),
    }
}

/// Translates the attributes of a `<queue>` into the settings of a queue or subscription.
fn queue_settings(queue: Element<'_>, out: &Output<'_>) -> Table {
    for (setting, usual) in [
        ("durable", "true"),
        ("enabled", "true"),
        ("max-consumers", "-1"),
        ("purge-on-no-consumers", "false"),
    ] {
        queue.expect(setting, usual);
    }

    let mut fields = Table::new();
    if queue.is("last-value", "true") {
        fields.insert("last_value_key".into(), LAST_VALUE_KEY.into());
    }
    fields.extend(out.setting("#", "last_value_key", queue.get("last-value-key"), text));
    fields.extend(out.setting("#", "exclusive", queue.get("exclusive"), flag));

    let ring_size = queue.get("ring-size").filter(|item| item.text != "-1");
    if let Some(limit) = out.setting("#", "max_messages", ring_size, size_limit) {
        fields.extend([
            limit,
            ("full".into(), "drop-oldest".into()),
            ("limit_ready_only".into(), true.into()),
        ]);

        // At the byte limit of an address, Artemis blocks or rejects. The ring would drop instead.
        if out
            .rules
            .values()
            .any(|rule| rule.get("max_bytes").is_some_and(toml::Value::is_integer))
        {
            fields.insert("max_bytes".into(), "none".into());
        }
    }
    fields
}

/// Defines an anycast queue as a queue, and a multicast queue as a subscription.
fn queue(queue: Element<'_>, address: &Item<'_>, is_multicast: bool, out: &mut Output<'_>) {
    let Some(name) = queue.require("name") else {
        return;
    };
    let mut fields = queue_settings(queue, out);

    // `Some(None)` is a `<filter>` without a usable expression.
    let filter = queue
        .all("filter")
        .pop()
        .map(|filter| filter.get("string").map(|item| Filter::parse(&item.text)));
    let is_usable = |filter: &Filter| {
        filter.unsupported().is_none()
            && filter.no_local.is_none()
            && Selector::parse(&filter.selector).is_ok()
    };

    match filter {
        _ if !is_multicast && (filter.is_some() || name.text != address.text) => {
            queue.omit("an anycast queue must have the name of its address, and no filter")
        }
        _ if !is_multicast => out.destination("queue", &name, fields),
        Some(filter) if !filter.as_ref().is_some_and(is_usable) => {
            queue.omit("its filter is not a JMS selector")
        }
        filter => {
            let subscription = SubscriptionName::parse(&name.text, true);
            fields.extend(table([
                ("name", subscription.name.into()),
                ("topic", address.text.clone().into()),
            ]));
            if let Some(id) = subscription.client_id {
                fields.insert("client_id".into(), id.into());
            }
            if let Some(filter) = filter.flatten() {
                fields.insert("selector".into(), filter.selector.into());
            }
            out.define("subscription", &name.text, fields);
        }
    }
}
