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

fn define(
    element: Element<'_>,
    Rule {
        name,
        from,
        to,
        selector,
        redirect,
    }: Rule,
    out: &mut Output<'_>,
) {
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
    fields.extend(selector.map(|text| ("selector".into(), text.into())));
    out.define("forward", &name, fields);
}

/// An address is a topic if the file defines it as one. The addresses must have been translated.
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
        selector: filter.map(|it| it.selector),
        redirect: divert.is("exclusive", "true"),
    };
    define(divert, rule, out);
    Some(())
}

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
            let redirect = !composite.is("forwardOnly", "false");
            let plain = ["queue", "topic"].into_iter().flat_map(|kind| {
                let members = composite.all(&format!("forwardTo/{kind}")).into_iter();
                members.filter_map(move |it| {
                    Some((
                        it,
                        format!("{kind}://{}", it.require("physicalName")?.text),
                        None,
                    ))
                })
            });
            let filtered = composite
                .all("forwardTo/filteredDestination")
                .into_iter()
                .filter_map(|it| {
                    let kind = if it.get("topic").is_some() {
                        "topic"
                    } else {
                        "queue"
                    };
                    Some((
                        it,
                        format!("{kind}://{}", it.require(kind)?.text),
                        Some(it.require("selector")?.text),
                    ))
                });
            let members = Vec::from_iter(plain.chain(filtered));
            let redirect = redirect && members.iter().all(|(_, to, _)| *to != from);
            for (number, (member, to, selector)) in (1..).zip(members) {
                let name = format!("{kind}-{source}-{number}");
                define(
                    member,
                    Rule {
                        name,
                        from: from.clone(),
                        to: vec![to],
                        selector,
                        redirect,
                    },
                    out,
                );
            }
        }
    }
}
