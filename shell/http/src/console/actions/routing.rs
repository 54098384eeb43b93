//! Actions on virtual hosts, exchanges and bindings.

use super::{Action, Input, Kind};
use crate::console::form::{Fields, encode};
use axum::http::Method;
use packhorse_api::field;
use packhorse_api::routing::{Binding, ExchangeArguments, VhostArguments};

const FLAG: Kind = Kind::Choice(&["no", "yes"]);

fn create(what: &str, list: &str, form: &Fields, inputs: impl IntoIterator<Item = Input>) -> Action {
    Action {
        title: format!("Create {what}"),
        button: "Create",
        inputs: [Input::new("name", "Name", Kind::Parameter).required()].into_iter().chain(inputs).collect(),
        request: (Method::PUT, format!("{list}/{}", encode(form.get("name").trim()))),
        back: "/console/exchanges".into(),
        ..Action::default()
    }
}

fn delete(what: &str, list: &str, query: &Fields, consequence: &str) -> Action {
    Action {
        title: format!("Delete the {what} {}?", query.get("name")),
        consequence: consequence.into(),
        button: "Delete",
        destructive: true,
        request: (Method::DELETE, format!("{list}/{}", encode(query.get("name")))),
        back: "/console/exchanges".into(),
        ..Action::default()
    }
}

pub(super) fn create_vhost(form: &Fields) -> Action {
    let inputs = [
        Input::new(field!(VhostArguments.max_connections), "Connection limit", Kind::Count)
            .hint("On each node. Empty for none."),
        Input::new(field!(VhostArguments.max_queues), "Queue limit", Kind::Count).hint("Empty for none."),
    ];
    Action { done: "Virtual host saved", ..create("a virtual host", "/vhosts", form, inputs) }
}

pub(super) fn delete_vhost(query: &Fields) -> Action {
    let consequence = "Its connections, exchanges and permissions end. Its queues must be deleted first.";
    Action { done: "Virtual host deleted", ..delete("virtual host", "/vhosts", query, consequence) }
}

pub(super) fn create_exchange(form: &Fields) -> Action {
    let inputs = [
        Input::new("type", "Type", Kind::Choice(&["direct", "fanout", "topic", "headers"])),
        Input::new(field!(ExchangeArguments.alternate), "Alternate exchange", Kind::Text)
            .hint("Gets what matches no binding."),
        Input::new(field!(ExchangeArguments.delayed), "Delayed", FLAG).hint("Honors the header x-delay."),
        Input::new(field!(ExchangeArguments.internal), "Internal", FLAG).hint("Only other exchanges can reach it."),
    ];
    Action { done: "Exchange created", ..create("an exchange", "/exchanges", form, inputs) }
}

pub(super) fn delete_exchange(query: &Fields) -> Action {
    Action {
        done: "Exchange deleted",
        ..delete("exchange", "/exchanges", query, "Its bindings end, and its publishers get errors.")
    }
}

fn on_binding(query: &Fields, verb: &str) -> Action {
    let request = (Method::POST, format!("/exchanges/{}/{verb}", encode(query.get("name"))));
    Action { request, back: query.forward("/console/exchange", &["name"]), ..Action::default() }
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
        ..on_binding(query, "bind")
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
        ..on_binding(query, "unbind")
    }
}
