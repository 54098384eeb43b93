//! Actions on virtual hosts, exchanges, bindings, forwarding rules and bridges.

use super::{Action, FLAG, Input, Kind};
use crate::console::form::Fields;
use crate::console::visit::Visit;
use crate::json_size;
use crate::problem::Problem;
use crate::routes;
use crate::service::{Draft, Field, Request, body_field};
use packhorse_api::field;
use packhorse_api::network::{Bridge, BridgeArguments, Patterns};
use packhorse_api::routing::{Binding, ExchangeArguments, ForwardArguments, VhostArguments};
use serde_json::Value;

fn create<T, B>(
    what: &str,
    route: fn(&str) -> Request<T, B>,
    form: &Fields,
    inputs: impl IntoIterator<Item = Input<B>>,
) -> Action<B> {
    Action {
        title: format!("Create {what}"),
        button: "Create",
        inputs: [Input::named("name", "Name", Kind::Parameter).required()]
            .into_iter()
            .chain(inputs)
            .collect(),
        back: "/console/exchanges".into(),
        ..Action::new(route(form.get("name").trim()))
    }
}

/// Fills the form that creates a definition with its `current` fields. The request replaces it, so
/// it repeats them all.
fn edit<B>(what: &str, name: &str, mut action: Action<B>, current: &Draft<B>) -> Action<B> {
    action.inputs.retain(|input| input.kind != Kind::Parameter);
    for input in &mut action.inputs {
        let value = current.get(input.field());
        input.value = match value {
            Value::Null => continue,
            Value::Bool(flag) => if *flag { "yes" } else { "no" }.into(),
            Value::String(text) => text.clone(),
            Value::Array(items) => {
                Vec::from_iter(items.iter().filter_map(Value::as_str)).join("\n")
            }
            number => number.to_string(),
        };
        action.body.set(input.field(), value.clone());
    }

    Action {
        title: format!("Edit the {what} {name}"),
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

pub(super) fn create_vhost(form: &Fields) -> Action<VhostArguments> {
    let inputs = [
        Input::new(
            body_field!(VhostArguments.max_connections),
            "Connection limit",
            Kind::Count,
        )
        .hint("On each node. Empty for none."),
        Input::new(
            body_field!(VhostArguments.max_queues),
            "Queue limit",
            Kind::Count,
        )
        .hint("Empty for none."),
        Input::new(
            body_field!(VhostArguments.default_queue_type),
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

pub(super) fn create_exchange(form: &Fields) -> Action<ExchangeArguments> {
    let inputs = [
        Input::new(
            Field::EXCHANGE_KIND,
            "Type",
            Kind::Choice(&["direct", "fanout", "topic", "headers", "x-consistent-hash"]),
        ),
        Input::new(
            body_field!(ExchangeArguments.alternate),
            "Alternate exchange",
            Kind::Text,
        )
        .hint("Gets what matches no binding."),
        Input::new(body_field!(ExchangeArguments.delayed), "Delayed", FLAG)
            .hint("Honors the header x-delay."),
        Input::new(body_field!(ExchangeArguments.internal), "Internal", FLAG)
            .hint("Only other exchanges can reach it."),
        Input::new(
            body_field!(ExchangeArguments.auto_delete),
            "Auto-delete",
            FLAG,
        )
        .hint("Ends with its last binding."),
        Input::new(
            body_field!(ExchangeArguments.durable),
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

fn on_binding(query: &Fields, route: fn(&str) -> Request<Binding, Binding>) -> Action<Binding> {
    Action {
        back: query.forward("/console/exchange", &["name"]),
        ..Action::new(route(query.get("name")))
    }
}

pub(super) fn bind(query: &Fields) -> Action<Binding> {
    Action {
        title: format!("Add a binding from {}", query.get("name")),
        button: "Bind",
        inputs: vec![
            Input::new(body_field!(Binding.destination), "Destination", Kind::Text).required(),
            Input::new(body_field!(Binding.to_exchange), "It is an exchange", FLAG),
            Input::new(body_field!(Binding.key), "Routing key", Kind::Text)
                .hint("A topic exchange takes the wildcards * and #."),
            Input::new(body_field!(Binding.arguments), "Headers", Kind::Properties)
                .hint("For a headers exchange: name=value on each line."),
        ],
        done: "Binding added",
        ..on_binding(query, routes::bind)
    }
}

pub(super) fn unbind(query: &Fields) -> Action<Binding> {
    let binding: Binding =
        json_size::parse(query.get("binding").as_bytes(), json_size::REQUEST_BYTES)
            .unwrap_or_default();
    Action {
        title: format!("Unbind {} from {}?", binding.destination, query.get("name")),
        consequence: format!(
            "It no longer gets the messages for the key {:?}.",
            binding.key.as_deref().unwrap_or_default()
        ),
        button: "Unbind",
        destructive: true,
        body: Draft::of(&binding),
        done: "Binding removed",
        ..on_binding(query, routes::unbind)
    }
}

pub(super) fn create_forward(form: &Fields) -> Action<ForwardArguments> {
    let inputs = [
        Input::new(body_field!(ForwardArguments.from), "From", Kind::Text)
            .required()
            .hint("A queue, or topic://NAME. It may have wildcards."),
        Input::new(body_field!(ForwardArguments.to), "To", Kind::List)
            .required()
            .hint("One queue or topic per line."),
        Input::new(
            body_field!(ForwardArguments.selector),
            "Selector",
            Kind::Text,
        )
        .hint("Empty for all messages."),
        Input::new(body_field!(ForwardArguments.redirect), "Redirect", FLAG)
            .hint("With no, the source keeps a copy."),
    ];

    Action {
        consequence: "It replaces a rule of the same name.".into(),
        done: "Rule saved",
        back: "/console/forwards".into(),
        ..create("a forwarding rule", routes::put_forward, form, inputs)
    }
}

pub(super) async fn edit_forward(visit: &Visit) -> Result<Action<ForwardArguments>, Problem> {
    let name = visit.query.get("name");
    let rules = visit
        .list_all(routes::list_forwards().largest_pages())
        .await?;
    let missing = || {
        let detail = format!("there is no forwarding rule {name:?}");
        Problem::not_found("unknown-path", detail)
    };
    let rule = rules
        .into_iter()
        .find(|rule| rule.name == name)
        .ok_or_else(missing)?;

    let action = Action {
        request: routes::put_forward(name).any_response(),
        ..create_forward(&visit.query)
    };
    let current = Draft::of(&ForwardArguments {
        from: rule.from,
        to: rule.to,
        selector: rule.selector,
        redirect: Some(rule.redirect),
    });
    Ok(edit("forwarding rule", name, action, &current))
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

pub(super) fn create_bridge(form: &Fields) -> Action<BridgeArguments> {
    const FILE: &str = "A PEM file on the broker's machine.";
    let common = [
        Input::new(body_field!(BridgeArguments.peer), "Peer", Kind::Text)
            .required()
            .hint("amqp://HOST:PORT or amqps://HOST:PORT"),
        Input::new(body_field!(BridgeArguments.include), "Include", Kind::List)
            .required()
            .hint("One queue or pattern per line."),
        Input::new(
            body_field!(BridgeArguments.direction),
            "Direction",
            Kind::Choice(&["push", "pull", "both"]),
        ),
        Input::new(
            body_field!(BridgeArguments.mode),
            "Mode",
            Kind::Choice(&["static", "dynamic"]),
        )
        .hint("A dynamic bridge moves messages only to consumers."),
        Input::new(body_field!(BridgeArguments.user), "User", Kind::Text),
        Input::new(
            body_field!(BridgeArguments.password),
            "Password",
            Kind::Password,
        ),
    ];

    let advanced = [
        Input::new(body_field!(BridgeArguments.exclude), "Exclude", Kind::List),
        Input::new(
            body_field!(BridgeArguments.protocol),
            "Protocol",
            Kind::Choice(&["auto", "lanes", "amqp"]),
        ),
        Input::new(
            body_field!(BridgeArguments.max_hops),
            "Maximum hops",
            Kind::Count,
        ),
        Input::new(body_field!(BridgeArguments.window), "Window", Kind::Count)
            .hint("Unconfirmed messages per queue."),
        Input::new(
            body_field!(BridgeArguments.prefer_local),
            "Prefer local consumers",
            Kind::Choice(&["", "no", "yes"]),
        ),
        Input::new(
            body_field!(BridgeArguments.ca_file),
            "Trusted authorities",
            Kind::Text,
        )
        .hint(FILE),
        Input::new(
            body_field!(BridgeArguments.cert_file),
            "Client certificate",
            Kind::Text,
        )
        .hint(FILE),
        Input::new(
            body_field!(BridgeArguments.key_file),
            "Client key",
            Kind::Text,
        )
        .hint(FILE),
        Input::new(
            body_field!(BridgeArguments.address_prefix),
            "Address prefix",
            Kind::Text,
        )
        .hint("For a plain AMQP peer."),
        Input::new(
            body_field!(BridgeArguments.hostname),
            "Host name in the open frame",
            Kind::Text,
        ),
        Input::new(
            body_field!(BridgeArguments.enabled),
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

pub(super) async fn edit_bridge(
    visit: &Visit,
    form: &Fields,
) -> Result<Action<BridgeArguments>, Problem> {
    let name = visit.query.get("name");
    let bridge = visit.get(routes::get_bridge(name)).await?;
    let mut action = Action {
        request: routes::put_bridge(name).any_response(),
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

    let name = bridge.name.clone();
    let current = Draft::of(&bridge_arguments(bridge));
    Ok(edit("bridge", &name, action, &current))
}

/// Returns the arguments that define `bridge`, without the password, which the API never reveals.
fn bridge_arguments(bridge: Bridge) -> BridgeArguments {
    BridgeArguments {
        name: Some(bridge.name),
        peer: Some(bridge.peer),
        include: Some(Patterns::List(bridge.include)),
        exclude: Some(Patterns::List(bridge.exclude)),
        mode: Some(bridge.mode),
        direction: Some(bridge.direction),
        protocol: Some(bridge.protocol),
        max_hops: Some(bridge.max_hops.into()),
        window: Some(bridge.window.into()),
        prefer_local: Some(bridge.prefer_local),
        user: bridge.user,
        password: None,
        ca_file: bridge.ca_file,
        cert_file: bridge.cert_file,
        key_file: bridge.key_file,
        address_prefix: bridge.address_prefix,
        hostname: bridge.hostname,
        enabled: Some(bridge.enabled),
    }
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
