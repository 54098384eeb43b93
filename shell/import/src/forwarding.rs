//! Forwarding rules, and the composite destinations of Classic.

mod loops;

pub(crate) use loops::RuleGraph;

use crate::output::{Output, table};
use crate::source::Element;
use packhorse_model::Address;
use packhorse_selector::Selector;

pub(crate) struct Rule {
    pub(crate) name: String,
    pub(crate) from: String,
    pub(crate) to: Vec<String>,
    pub(crate) selector: Option<String>,
    pub(crate) redirect: bool,
}

/// Adds a forwarding rule, or lists its element as omitted if the rule is invalid.
pub(crate) fn define(element: Element<'_>, rule: Rule, out: &mut Output<'_>) {
    let Rule {
        name,
        from,
        to,
        selector,
        redirect,
    } = rule;

    let targets: Result<Vec<_>, _> = to.iter().map(|text| Address::parse(text)).collect();
    let (targets, source) = match (targets, Address::parse(&from)) {
        (Ok(targets), Ok(source)) => (targets, source),
        (Err(why), _) | (_, Err(why)) => return element.omit(why.to_string()),
    };
    if let Some(Err(why)) = selector.as_deref().map(Selector::parse) {
        return element.omit(why.to_string());
    }
    if to.contains(&from) {
        return element.omit("a forwarding rule cannot send to its own source");
    }
    if out.rule_graph.leads_back(&source, &targets) {
        return element.omit(format!("the rule for {from} is left out, because rules must not form a loop, whatever their filters"));
    }
    out.rule_graph.add(source, targets);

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
