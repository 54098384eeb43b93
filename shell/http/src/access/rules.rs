//! Who may call a route. Once users are configured, a route without a rule is denied to everyone.

use crate::routes::RULES;
use axum::http::Method;
use serde::Serialize;

/// The OpenAPI document shows this as `x-access`. Administrators pass every rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Rule {
    /// Anyone, without a login.
    Public,
    /// Any user. The broker shows only queues on which the user has a right.
    Login,
    /// Any user but a viewer. The broker checks the right on the queue.
    Permission,
    /// The user whom the path names.
    Owner,
    Viewer,
    Admin,
}

impl Rule {
    pub(crate) fn of(method: &Method, route: &str) -> Option<Rule> {
        if cfg!(feature = "failpoints") && route.starts_with("/api/v1/failpoints") {
            return Some(Rule::Admin);
        }
        // Its handler goes by the rules of the routes that do the same.
        if crate::rabbitmq::has_route(route) {
            return Some(Rule::Login);
        }
        let method = if method == Method::HEAD {
            "GET"
        } else {
            method.as_str()
        };
        RULES
            .iter()
            .find(|rule| (rule.0, rule.1) == (method, route))
            .map(|rule| rule.2)
    }

    /// Returns whether the route has a rule for any method.
    pub(super) fn exists_for(route: &str) -> bool {
        RULES.iter().any(|rule| rule.1 == route)
    }
}
