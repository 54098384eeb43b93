//! Actions on transactions, bridges, connections, operations and settings.

use super::{Action, Input, Kind};
use crate::console::form::{Fields, encode};
use axum::http::Method;
use packhorse_api::field;
use packhorse_api::transactions::DecisionArguments;

pub(super) fn on_branch(
    query: &Fields,
    verb: &str,
    button: &'static str,
    done: &'static str,
) -> Action {
    Action {
        title: format!("{button} the branch {}?", query.get("xid")),
        consequence: "This cannot be undone. If the transaction manager decided otherwise, messages are lost or \
                      duplicated, so check its log and the transaction's other resources first."
            .into(),
        button,
        destructive: true,
        inputs: vec![
            Input::new(field!(DecisionArguments.reason), "Reason", Kind::Text)
                .required()
                .hint("Stored with the branch and your name."),
        ],
        request: (Method::POST, format!("/transactions/{}/{verb}", encode(query.get("xid")))),
        done,
        back: "/console/transactions".into(),
        ..Action::default()
    }
}

pub(super) fn forget(query: &Fields) -> Action {
    Action {
        consequence: "Its transaction manager can then no longer learn how it was decided.".into(),
        inputs: Vec::new(),
        ..on_branch(query, "forget", "Forget", "Branch forgotten")
    }
}

pub(super) fn on_bridge(query: &Fields, button: &'static str, done: &'static str) -> Action {
    Action {
        title: format!("{button} the bridge {}?", query.get("name")),
        button,
        request: (
            Method::POST,
            format!(
                "/bridges/{}/{}",
                encode(query.get("name")),
                button.to_lowercase()
            ),
        ),
        done,
        back: "/console/network".into(),
        ..Action::default()
    }
}

pub(super) fn stop_bridge(query: &Fields) -> Action {
    let consequence = "Messages wait in their queues until the bridge is started again.".into();
    Action {
        consequence,
        destructive: true,
        ..on_bridge(query, "Stop", "Bridge stopped")
    }
}

/// `kind` is `connection` or `link`.
pub(super) fn close(kind: &str, query: &Fields, form: &Fields) -> Action {
    Action {
        title: format!("Close {kind} {}?", query.get("id")),
        consequence:
            "Its unacknowledged messages return to their queues. The client may reconnect.".into(),
        button: "Close",
        destructive: true,
        inputs: vec![Input::new("reason", "Reason", Kind::Parameter).hint("Sent to the client.")],
        request: (
            Method::DELETE,
            form.forward(
                &format!("/{kind}s/{}", encode(query.get("id"))),
                &["reason"],
            ),
        ),
        done: "Closed",
        back: "/console/connections".into(),
        ..Action::default()
    }
}

pub(super) fn cancel(query: &Fields) -> Action {
    Action {
        title: format!("Stop operation {}?", query.get("id")),
        consequence: "What it has already done is not reverted.".into(),
        button: "Stop",
        request: (
            Method::DELETE,
            format!("/operations/{}", encode(query.get("id"))),
        ),
        done: "The operation had already finished",
        back: "/console/operations".into(),
        ..Action::default()
    }
}

pub(super) fn reload() -> Action {
    Action {
        title: "Reload the configuration?".into(),
        consequence: "The broker reads its configuration file and certificates again. After an error, nothing changes."
            .into(),
        button: "Reload",
        request: (Method::POST, "/config/reload".into()),
        done: "Configuration reloaded",
        back: "/console/settings".into(),
        ..Action::default()
    }
}
