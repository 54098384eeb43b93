//! `broker.xml`.

use crate::output::{Convert, Output, count, factor, flag, millis, size, table, text};
use crate::reasons;
use crate::source::{Element, Item};
use packhorse_artemis::{Filter, SubscriptionName};
use packhorse_selector::Selector;
use toml::Table;

/// The property of a last-value queue that names no key.
const LAST_VALUE_KEY: &str = "_AMQ_LVQ_NAME";

const ADDRESS_SETTINGS: [(&str, &str, Convert); 11] = [
    ("dead-letter-address", "dead_letter", text),
    ("expiry-address", "expiry", text),
    ("expiry-delay", "ttl_ms", millis),
    ("max-delivery-attempts", "max_deliveries", count),
    ("redelivery-delay", "redelivery_delay_ms", millis),
    ("redelivery-delay-multiplier", "redelivery_multiplier", factor),
    ("max-redelivery-delay", "max_redelivery_delay_ms", millis),
    ("auto-create-queues", "auto_create", flag),
    ("auto-delete-queues", "auto_delete", flag),
    ("auto-delete-queues-delay", "auto_delete_delay_ms", millis),
    ("default-exclusive-queue", "exclusive", flag),
];

pub(crate) fn translate(core: Element<'_>, out: &mut Output<'_>) {
    ["persistence-enabled", "journal-datasync", "persist-id-cache"]
        .into_iter()
        .for_each(|name| core.expect(name, "true"));
    out.set("broker", "name", core.get("name"), text);
    out.set("auth", "populate_user_id", core.get("populate-validated-user"), flag);
    out.set("limits", "memory_bytes", core.get("global-max-size"), size);
    out.set("queues", "duplicate_ids", core.get("id-cache-size"), count);
    out.set("transactions", "branch_timeout_ms", core.get("transaction-timeout"), millis);
    core.all("acceptors/acceptor").into_iter().for_each(|acceptor| listener(acceptor, out));
    let syntax = core.all("wildcard-addresses").pop();
    let differs = |(name, ours)| syntax.and_then(|it| it.get(name)).is_some_and(|item| item.text != ours);
    let has_own_syntax = [("delimiter", "."), ("any-words", "#"), ("single-word", "*")].map(differs).contains(&true);
    let settings = core.all("address-settings/address-setting");
    let general = settings.iter().copied().find(|setting| setting.is("match", "#"));
    for setting in settings {
        match setting.require("match") {
            Some(_) if has_own_syntax => setting.omit("patterns must use the default syntax of <wildcard-addresses>"),
            Some(pattern) if pattern.text.starts_with("activemq.") => setting.omit(reasons::of("management")),
            Some(pattern) => address_setting(setting, general, &pattern.text, out),
            None => {}
        }
    }
    for address in core.all("addresses/address") {
        let Some(name) = address.require("name") else { continue };
        address.all("anycast/queue").into_iter().for_each(|element| _ = queue(element, &name, false, out));
        address.all("multicast/queue").into_iter().for_each(|element| _ = queue(element, &name, true, out));
        if !address.all("multicast").is_empty() && !name.text.contains(['*', '#']) {
            out.destination("topic", &name, Table::new());
        }
    }
    core.all("diverts/divert").into_iter().for_each(|divert| _ = crate::forwarding::divert(divert, out));
}

fn listener(acceptor: Element<'_>, out: &mut Output<'_>) {
    acceptor.get("name");
    let Some(url) = acceptor.text() else { return };
    let (scheme, _, mut options) = url.url();
    if options.remove("sslEnabled").is_some_and(|option| option.text.eq_ignore_ascii_case("true")) {
        return acceptor.omit(reasons::TLS);
    }
    let protocols = options.remove("protocols").map_or("CORE,AMQP".into(), |option| option.text.to_ascii_uppercase());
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
        _ if scheme != "tcp" => return acceptor.omit(format!("the transport {scheme:.20} is not supported")),
        [] => return,
        [section] => out.listen(section, &url),
        _ => out.listen("auto", &url),
    }
    options.iter().for_each(|(name, option)| option.omit(reasons::of(name)));
}

/// `general` is the setting for all addresses.
fn address_setting(setting: Element<'_>, general: Option<Element<'_>>, pattern: &str, out: &mut Output<'_>) {
    ADDRESS_SETTINGS.into_iter().for_each(|(name, key, convert)| out.rule(pattern, key, setting.get(name), convert));
    out.rule(pattern, "last_value_key", setting.get("default-last-value-key"), text);
    // A more specific pattern or a queue can turn this off again, which a key cannot express.
    if let Some(item) = setting.get("default-last-value-queue").filter(|item| item.text != "false") {
        item.omit(format!("set last_value_key = \"{LAST_VALUE_KEY}\" for the queues that are to keep last values"));
    }
    let inherited = |name| setting.get(name).or_else(|| general?.get(name));
    let policy = inherited("address-full-policy");
    let full = match policy.as_ref().map(|policy| &*policy.text) {
        Some("BLOCK") => Some("block"),
        Some("FAIL") => Some("reject"),
        Some("PAGE") | None => None,
        Some(_) => {
            policy.iter().for_each(|policy| {
                policy.omit("new messages are never dropped silently; set full to reject or drop-oldest")
            });
            None
        }
    };
    for (name, key) in [("max-size-bytes", "max_bytes"), ("max-size-messages", "max_messages")] {
        // With paging, the size is no limit of the queue.
        out.rule(pattern, key, inherited(name), if full.is_some() { size } else { |_| Ok("none".into()) });
    }
    if let (Some(full), Some(rule)) = (full, out.rules.get_mut(pattern)) {
        rule.insert("full".into(), full.into());
    }
}

fn queue(queue: Element<'_>, address: &Item<'_>, is_multicast: bool, out: &mut Output<'_>) -> Option<()> {
    let (name, mut fields) = (queue.require("name")?, Table::new());
    for (setting, usual) in
        [("durable", "true"), ("enabled", "true"), ("max-consumers", "-1"), ("purge-on-no-consumers", "false")]
    {
        queue.expect(setting, usual);
    }
    fields.extend(queue.is("last-value", "true").then(|| ("last_value_key".into(), LAST_VALUE_KEY.into())));
    fields.extend(out.setting("#", "last_value_key", queue.get("last-value-key"), text));
    fields.extend(out.setting("#", "exclusive", queue.get("exclusive"), flag));
    if let Some(limit) =
        out.setting("#", "max_messages", queue.get("ring-size").filter(|item| item.text != "-1"), count)
    {
        fields.extend([limit, ("full".into(), "drop-oldest".into())]);
    }
    let filter = queue.all("filter").pop().map(|filter| filter.get("string").map(|item| Filter::parse(&item.text)));
    let is_usable = |filter: &Filter| {
        filter.unsupported().is_none() && filter.no_local.is_none() && Selector::parse(&filter.selector).is_ok()
    };
    match filter {
        _ if !is_multicast && (filter.is_some() || name.text != address.text) => {
            queue.omit("an anycast queue must have the name of its address, and no filter")
        }
        _ if !is_multicast => out.destination("queue", &name, fields),
        Some(filter) if !filter.as_ref().is_some_and(is_usable) => queue.omit("its filter is not a JMS selector"),
        filter => {
            let subscription = SubscriptionName::parse(&name.text, true);
            fields.extend(table([("name", subscription.name.into()), ("topic", address.text.clone().into())]));
            fields.extend(subscription.client_id.map(|id| ("client_id".into(), id.into())));
            fields.extend(filter.flatten().map(|filter| ("selector".into(), filter.selector.into())));
            out.define("subscription", &name.text, fields);
        }
    }
    Some(())
}
