//! Actions on transactions, bridges, connections, operations and settings.

use super::{Action, Input, Kind};
use crate::console::form::Fields;
use crate::routes;
use crate::service::{Request, body_field};
use packhorse_api::network::Bridge;
use packhorse_api::transactions::{Decided, DecisionArguments};

pub(super) fn on_branch(
    query: &Fields,
    route: fn(&str) -> Request<Decided, DecisionArguments>,
    button: &'static str,
    done: &'static str,
) -> Action<DecisionArguments> {
    Action {
        title: format!("{button} the branch {}?", query.get("xid")),
        consequence: "This cannot be undone. If the transaction manager decided otherwise, \
                      messages are lost or duplicated, so check its log and the transaction's \
                      other resources first."
            .into(),
        button,
        destructive: true,
        inputs: vec![
            Input::new(body_field!(DecisionArguments.reason), "Reason", Kind::Text)
                .required()
                .hint("Stored with the branch and your name."),
        ],
        done,
        back: "/console/transactions".into(),
        ..Action::new(route(query.get("xid")))
    }
}

pub(super) fn forget(query: &Fields) -> Action<DecisionArguments> {
    Action {
        consequence: "Its transaction manager can then no longer learn how it was decided.".into(),
        inputs: Vec::new(),
        ..on_branch(query, routes::forget, "Forget", "Branch forgotten")
    }
}

pub(super) fn on_bridge(
    query: &Fields,
    route: fn(&str) -> Request<Bridge>,
    button: &'static str,
    done: &'static str,
) -> Action {
    Action {
        title: format!("{button} the bridge {}?", query.get("name")),
        button,
        done,
        back: "/console/network".into(),
        ..Action::new(route(query.get("name")))
    }
}

pub(super) fn stop_bridge(query: &Fields) -> Action {
    let consequence = "Messages wait in their queues until the bridge is started again.".into();
    Action {
        consequence,
        destructive: true,
        ..on_bridge(query, routes::stop_bridge, "Stop", "Bridge stopped")
    }
}

/// `kind` is `connection` or `link`.
pub(super) fn close<T>(
    kind: &str,
    route: fn(&str) -> Request<T>,
    query: &Fields,
    form: &Fields,
) -> Action {
    Action {
        title: format!("Close {kind} {}?", query.get("id")),
        consequence:
            "Its unacknowledged messages return to their queues. The client may reconnect.".into(),
        button: "Close",
        destructive: true,
        inputs: vec![Input::named("reason", "Reason", Kind::Parameter).hint("Sent to the client.")],
        done: "Closed",
        back: "/console/connections".into(),
        ..Action::new(route(query.get("id")).optional("reason", form.get("reason")))
    }
}

pub(super) fn cancel(query: &Fields) -> Action {
    Action {
        title: format!("Stop operation {}?", query.get("id")),
        consequence: "What it has already done is not reverted.".into(),
        button: "Stop",
        done: "The operation had already finished",
        back: "/console/operations".into(),
        ..Action::new(routes::cancel_operation(query.get("id")))
    }
}

pub(super) fn reload() -> Action {
    Action {
        title: "Reload the configuration?".into(),
        consequence: "The broker reads its configuration file and certificates again. After an \
                      error, nothing changes."
            .into(),
        button: "Reload",
        done: "Configuration reloaded",
        back: "/console/settings".into(),
        ..Action::new(routes::reload())
    }
}
