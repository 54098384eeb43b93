//! Actions on virtual hosts, exchanges, bindings, forwarding rules and bridges.

use super::{Action, FLAG, Input, Kind};
use crate::console::form::Fields;
use crate::console::visit::Visit;
use crate::problem::Problem;
use crate::routes;
use crate::service::Request;
use packhorse_api::field;
use packhorse_api::network::BridgeArguments;
use packhorse_api::routing::{Binding, ExchangeArguments, ForwardArguments, VhostArguments};
use serde_json::Value;

fn create<T>(
    what: &str,
    route: fn(&str) -> Request<T>,
    form: &Fields,
    inputs: impl IntoIterator<Item = Input>,
) -> Action {
    Action {
        title: format!("Create {what}"),
        button: "Create",
        inputs: [Input::new("name", "Name", Kind::Parameter).required()]
            .into_iter()
            .chain(inputs)
            .collect(),
        back: "/console/exchanges".into(),
        ..Action::new(route(form.get("name").trim()))
    }
}

/// Fills the form that creates a definition with its `current` fields. The request replaces it, so
/// it repeats them all.
fn edit(what: &str, mut action: Action, current: &Value) -> Action {
    action.inputs.retain(|input| input.kind != Kind::Parameter);
    for input in &mut action.inputs {
        input.value = match &current[input.name] {
            Value::Null => continue,
            Value::Bool(flag) => if *flag { "yes" } else { "no" }.into(),
            Value::String(text) => text.clone(),
            Value::Array(items) => {
                Vec::from_iter(items.iter().filter_map(Value::as_str)).join("\n")
            }
            number => number.to_string(),
        };
        action.body[input.name] = current[input.name].clone();
    }

    let title = format!(
        "Edit the {what} {}",
        current["name"].as_str().unwrap_or_default()
    );
    Action {
        title,
        consequence: String::new(),
        button: "Save",
        ..action
    }
}

fn delete<T>(
    what: &str,
    route: fn(&str) -> Request<T>,
    query: &Fields,
    consequence: &str,
) -> Action {
    Action {
        title: format!("Delete the {what} {}?", query.get("name")),
        consequence: consequence.into(),
        button: "Delete",
        destructive: true,
        back: "/console/exchanges".into(),
        ..Action::new(route(query.get("name")))
    }
}

pub(super) fn create_vhost(form: &Fields) -> Action {
    let inputs = [
        Input::new(
            field!(VhostArguments.max_connections),
            "Connection limit",
            Kind::Count,
        )
        .hint("On each node. Empty for none."),
        Input::new(
            field!(VhostArguments.max_queues),
            "Queue limit",
            Kind::Count,
        )
        .hint("Empty for none."),
        Input::new(
            field!(VhostArguments.default_queue_type),
            "Default queue type",
            Kind::Choice(&["classic", "quorum"]),
        ),
    ];

    Action {
        done: "Virtual host saved",
        ..create("a virtual host", routes::put_vhost, form, inputs)
    }
}

pub(super) fn delete_vhost(query: &Fields) -> Action {
    let consequence =
        "Its connections, exchanges and permissions end. Its queues must be deleted first.";
    Action {
        done: "Virtual host deleted",
        ..delete("virtual host", routes::delete_vhost, query, consequence)
    }
}

pub(super) fn create_exchange(form: &Fields) -> Action {
    let inputs = [
        Input::new(
            "type",
            "Type",
            Kind::Choice(&["direct", "fanout", "topic", "headers"]),
        ),
        Input::new(
            field!(ExchangeArguments.alternate),
            "Alternate exchange",
            Kind::Text,
        )
        .hint("Gets what matches no binding."),
        Input::new(field!(ExchangeArguments.delayed), "Delayed", FLAG)
            .hint("Honors the header x-delay."),
        Input::new(field!(ExchangeArguments.internal), "Internal", FLAG)
            .hint("Only other exchanges can reach it."),
        Input::new(field!(ExchangeArguments.auto_delete), "Auto-delete", FLAG)
            .hint("Ends with its last binding."),
        Input::new(
            field!(ExchangeArguments.durable),
            "Durable",
            Kind::Choice(&["yes", "no"]),
        )
        .hint("What clients must declare. Every exchange is stored."),
    ];

    Action {
        done: "Exchange created",
        ..create("an exchange", routes::put_exchange, form, inputs)
    }
}

pub(super) fn delete_exchange(query: &Fields) -> Action {
    Action {
        done: "Exchange deleted",
        ..delete(
            "exchange",
            routes::delete_exchange,
            query,
            "Its bindings end, and its publishers get errors.",
        )
    }
}

fn on_binding(query: &Fields, route: fn(&str) -> Request<Binding>) -> Action {
    Action {
        back: query.forward("/console/exchange", &["name"]),
        ..Action::new(route(query.get("name")))
    }
}

pub(super) fn bind(query: &Fields) -> Action {
    Action {
        title: format!("Add a binding from {}", query.get("name")),
        button: "Bind",
        inputs: vec![
            Input::new(field!(Binding.destination), "Destination", Kind::Text).required(),
            Input::new(field!(Binding.to_exchange), "It is an exchange", FLAG),
            Input::new(field!(Binding.key), "Routing key", Kind::Text)
                .hint("A topic exchange takes the wildcards * and #."),
            Input::new(field!(Binding.arguments), "Headers", Kind::Properties)
                .hint("For a headers exchange: name=value on each line."),
        ],
        done: "Binding added",
        ..on_binding(query, routes::bind)
    }
}

pub(super) fn unbind(query: &Fields) -> Action {
    let binding: Binding = serde_json::from_str(query.get("binding")).unwrap_or_default();
    Action {
        title: format!("Unbind {} from {}?", binding.destination, query.get("name")),
        consequence: format!(
            "It no longer gets the messages for the key {:?}.",
            binding.key.as_deref().unwrap_or_default()
        ),
        button: "Unbind",
        destructive: true,
        body: packhorse_api::to_json(&binding),
        done: "Binding removed",
        ..on_binding(query, routes::unbind)
    }
}

pub(super) fn create_forward(form: &Fields) -> Action {
    let inputs = [
        Input::new(field!(ForwardArguments.from), "From", Kind::Text)
            .required()
            .hint("A queue, or topic://NAME. It may have wildcards."),
        Input::new(field!(ForwardArguments.to), "To", Kind::List)
            .required()
            .hint("One queue or topic per line."),
        Input::new(field!(ForwardArguments.selector), "Selector", Kind::Text)
            .hint("Empty for all messages."),
        Input::new(field!(ForwardArguments.redirect), "Redirect", FLAG)
            .hint("With no, the source keeps a copy."),
    ];

    Action {
        consequence: "It replaces a rule of the same name.".into(),
        done: "Rule saved",
        back: "/console/forwards".into(),
        ..create("a forwarding rule", routes::put_forward, form, inputs)
    }
}

pub(super) async fn edit_forward(visit: &Visit) -> Result<Action, Problem> {
    let name = visit.query.get("name");
    let rules = visit
        .list_all(routes::list_forwards().largest_pages())
        .await?;
    let missing = || {
        let detail = format!("there is no forwarding rule {name:?}");
        Problem::not_found("unknown-path", detail)
    };
    let rule = rules
        .iter()
        .find(|rule| rule.name == name)
        .ok_or_else(missing)?;

    let action = Action {
        request: routes::put_forward(name).untyped(),
        ..create_forward(&visit.query)
    };
    Ok(edit(
        "forwarding rule",
        action,
        &packhorse_api::to_json(rule),
    ))
}

pub(super) fn delete_forward(query: &Fields) -> Action {
    let action = delete(
        "forwarding rule",
        routes::delete_forward,
        query,
        "Messages that it has forwarded stay where they are.",
    );
    Action {
        done: "Rule deleted",
        back: "/console/forwards".into(),
        ..action
    }
}

pub(super) fn create_bridge(form: &Fields) -> Action {
    const FILE: &str = "A PEM file on the broker's machine.";
    let common = [
        Input::new(field!(BridgeArguments.peer), "Peer", Kind::Text)
            .required()
            .hint("amqp://HOST:PORT or amqps://HOST:PORT"),
        Input::new(field!(BridgeArguments.include), "Include", Kind::List)
            .required()
            .hint("One queue or pattern per line."),
        Input::new(
            field!(BridgeArguments.direction),
            "Direction",
            Kind::Choice(&["push", "pull", "both"]),
        ),
        Input::new(
            field!(BridgeArguments.mode),
            "Mode",
            Kind::Choice(&["static", "dynamic"]),
        )
        .hint("A dynamic bridge moves messages only to consumers."),
        Input::new(field!(BridgeArguments.user), "User", Kind::Text),
        Input::new(field!(BridgeArguments.password), "Password", Kind::Password),
    ];

    let advanced = [
        Input::new(field!(BridgeArguments.exclude), "Exclude", Kind::List),
        Input::new(
            field!(BridgeArguments.protocol),
            "Protocol",
            Kind::Choice(&["auto", "lanes", "amqp"]),
        ),
        Input::new(
            field!(BridgeArguments.max_hops),
            "Maximum hops",
            Kind::Count,
        ),
        Input::new(field!(BridgeArguments.window), "Window", Kind::Count)
            .hint("Unconfirmed messages per queue."),
        Input::new(
            field!(BridgeArguments.prefer_local),
            "Prefer local consumers",
            Kind::Choice(&["", "no", "yes"]),
        ),
        Input::new(
            field!(BridgeArguments.ca_file),
            "Trusted authorities",
            Kind::Text,
        )
        .hint(FILE),
        Input::new(
            field!(BridgeArguments.cert_file),
            "Client certificate",
            Kind::Text,
        )
        .hint(FILE),
        Input::new(field!(BridgeArguments.key_file), "Client key", Kind::Text).hint(FILE),
        Input::new(
            field!(BridgeArguments.address_prefix),
            "Address prefix",
            Kind::Text,
        )
        .hint("For a plain AMQP peer."),
        Input::new(
            field!(BridgeArguments.hostname),
            "Host name in the open frame",
            Kind::Text,
        ),
        Input::new(
            field!(BridgeArguments.enabled),
            "Enabled",
            Kind::Choice(&["yes", "no"]),
        ),
    ];

    Action {
        consequence: "It replaces a bridge of the same name.".into(),
        done: "Bridge saved",
        back: "/console/network".into(),
        ..create(
            "a bridge",
            routes::put_bridge,
            form,
            common.into_iter().chain(advanced.map(Input::advanced)),
        )
    }
}

pub(super) async fn edit_bridge(visit: &Visit, form: &Fields) -> Result<Action, Problem> {
    let name = visit.query.get("name");
    let bridge = visit.get(routes::get_bridge(name)).await?;
    let mut action = Action {
        request: routes::put_bridge(name).untyped(),
        ..create_bridge(&visit.query)
    };

    // Reusing the stored password would send it to any peer that the form names.
    for password in action
        .inputs
        .iter_mut()
        .filter(|input| input.kind == Kind::Password)
    {
        password.hint = "With a user, enter it again.";
        password.required = !form.get(field!(BridgeArguments.user)).trim().is_empty();
    }
    Ok(edit("bridge", action, &packhorse_api::to_json(&bridge)))
}

pub(super) fn delete_bridge(query: &Fields) -> Action {
    let action = delete(
        "bridge",
        routes::delete_bridge,
        query,
        "Messages that have not left stay in their queues.",
    );
    Action {
        done: "Bridge deleted",
        back: "/console/network".into(),
        ..action
    }
}
