//! The diverts of Artemis and the composite destinations of Classic.

use crate::output::{Output, table};
use crate::source::Element;
use packhorse_artemis::Filter;
use packhorse_model::Address;
use packhorse_selector::Selector;

struct Rule {
    name: String,
    from: String,
    to: Vec<String>,
    selector: Option<String>,
    redirect: bool,
}

/// Adds a forwarding rule, or lists its element as omitted if the rule is invalid.
fn define(element: Element<'_>, rule: Rule, out: &mut Output<'_>) {
    let Rule {
        name,
        from,
        to,
        selector,
        redirect,
    } = rule;

    if let Some(why) = to
        .iter()
        .chain([&from])
        .find_map(|address| Address::parse(address).err())
    {
        return element.omit(why.to_string());
    }
    if let Some(Err(why)) = selector.as_deref().map(Selector::parse) {
        return element.omit(why.to_string());
    }
    if to.contains(&from) {
        return element.omit("a forwarding rule cannot send to its own source");
    }

    let mut fields = table([
        ("name", name.clone().into()),
        ("from", from.into()),
        ("to", to.into()),
        ("redirect", redirect.into()),
    ]);
    if let Some(selector) = selector {
        fields.insert("selector".into(), selector.into());
    }
    out.define("forward", &name, fields);
}

/// Translates a divert, and returns `None` if a part of it is unusable. The addresses must have
/// been translated, because a name is a topic only if the file defines it as one.
pub(crate) fn divert(divert: Element<'_>, out: &mut Output<'_>) -> Option<()> {
    let name = divert.require("name")?.text;
    let from = divert.require("address")?;
    let to = divert.require("forwarding-address")?;
    let routing = divert
        .get("routing-type")
        .map(|item| item.text)
        .unwrap_or_default();
    let qualify = |name: &str, routing: &str| {
        let is_topic = routing == "MULTICAST" || routing != "ANYCAST" && out.defines("topic", name);
        format!("{}://{name}", if is_topic { "topic" } else { "queue" })
    };

    let filter = match divert.all("filter").pop() {
        Some(filter) => Some(Filter::parse(&filter.require("string")?.text)),
        None => None,
    };
    if filter
        .as_ref()
        .is_some_and(|filter| filter.unsupported().is_some() || filter.no_local.is_some())
    {
        divert.omit("its filter is not a JMS selector");
        return None;
    }

    let from = qualify(&from.text, "");
    let to = to
        .text
        .split(',')
        .map(|name| qualify(name.trim(), &routing))
        .collect();
    let rule = Rule {
        name,
        from,
        to,
        selector: filter.map(|filter| filter.selector),
        redirect: divert.is("exclusive", "true"),
    };
    define(divert, rule, out);
    Some(())
}

/// A destination that a composite forwards to.
struct Member<'a> {
    element: Element<'a>,
    address: String,
    selector: Option<String>,
}

fn members(composite: Element<'_>) -> Vec<Member<'_>> {
    let mut members = Vec::new();
    for kind in ["queue", "topic"] {
        for element in composite.all(&format!("forwardTo/{kind}")) {
            if let Some(name) = element.require("physicalName") {
                members.push(Member {
                    element,
                    address: format!("{kind}://{}", name.text),
                    selector: None,
                });
            }
        }
    }

    for element in composite.all("forwardTo/filteredDestination") {
        let kind = if element.get("topic").is_some() {
            "topic"
        } else {
            "queue"
        };
        if let Some(name) = element.require(kind)
            && let Some(selector) = element.require("selector")
        {
            members.push(Member {
                element,
                address: format!("{kind}://{}", name.text),
                selector: Some(selector.text),
            });
        }
    }
    members
}

/// Translates each composite destination into one rule per member.
pub(crate) fn composites(broker: Element<'_>, out: &mut Output<'_>) {
    for (element, kind) in [("compositeQueue", "queue"), ("compositeTopic", "topic")] {
        let path = format!(
            "destinationInterceptors/virtualDestinationInterceptor/virtualDestinations/{element}"
        );
        for composite in broker.all(&path) {
            let Some(source) = composite.require("name").map(|item| item.text) else {
                continue;
            };
            let from = format!("{kind}://{source}");

            // A composite that lists itself as a member keeps its messages.
            let forward_only = !composite.is("forwardOnly", "false");
            let members = members(composite);
            let redirect = forward_only && members.iter().all(|member| member.address != from);

            for (number, member) in (1..).zip(members) {
                let rule = Rule {
                    name: format!("{kind}-{source}-{number}"),
                    from: from.clone(),
                    to: vec![member.address],
                    selector: member.selector,
                    redirect,
                };
                define(member.element, rule, out);
            }
        }
    }
}
