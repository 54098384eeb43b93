//! Actions on users.

use super::{Action, Input, Kind};
use crate::console::form::{Fields, encode};
use crate::console::visit::Visit;
use crate::problem::Problem;
use axum::http::Method;
use packhorse_api::field;
use packhorse_api::users::{User, UserArguments};

const ROLES: &[&str] = &["user", "viewer", "admin"];

fn on_user(method: Method, name: &str, query: &str) -> Action {
    let request = (method, format!("/users/{}{query}", encode(name)));
    Action { request, back: "/console/users".into(), ..Action::default() }
}

pub(super) fn add(visit: &Visit, form: &Fields) -> Action {
    // A first user with another role would lock everyone out of administration.
    let (roles, consequence) = if visit.console.app.node.access().is_open() {
        (
            &["admin"][..],
            "Once a user exists, the console and all clients must log in. Clients without an account are disconnected.",
        )
    } else {
        (ROLES, "A user sends and receives, a viewer can only look, and an admin can change everything.")
    };
    Action {
        title: "Add a user".into(),
        consequence: consequence.into(),
        button: "Add",
        inputs: vec![
            Input::new("name", "Name", Kind::Parameter).required(),
            Input::new(field!(UserArguments.password), "Password", Kind::Password).required(),
            Input::new(field!(UserArguments.role), "Role", Kind::Choice(roles)),
        ],
        done: "User added",
        ..on_user(Method::PUT, form.get("name").trim(), "?exists=false")
    }
}

pub(super) async fn edit(visit: &Visit) -> Result<Action, Problem> {
    let name = visit.query.get("name");
    let user: User = visit.get(&format!("/users/{}", encode(name))).await?;
    Ok(Action {
        title: format!("Edit the user {name}"),
        button: "Save",
        inputs: vec![
            Input::new(field!(UserArguments.role), "Role", Kind::Choice(ROLES)).value(user.role),
            Input::new(field!(UserArguments.password), "New password", Kind::Password)
                .hint("Empty to keep the password."),
        ],
        done: "User changed",
        ..on_user(Method::PUT, name, "?exists=true")
    })
}

pub(super) fn remove(query: &Fields) -> Action {
    Action {
        title: format!("Remove the user {}?", query.get("name")),
        consequence: "The user's connections, sessions and tokens end at once.".into(),
        button: "Remove",
        destructive: true,
        done: "User removed",
        ..on_user(Method::DELETE, query.get("name"), "")
    }
}
