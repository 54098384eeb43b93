//! Checks that the requests cover every route that involves other nodes.

use super::script::{self, Request};
use serde_json::Value;
use std::collections::BTreeSet;

/// The routes that have no recorded answer.
const UNRECORDED: &[&str] = &[
    // These describe only the node that is asked.
    "GET /healthz",
    "GET /readyz",
    "GET /openapi.json",
    "GET /listeners",
    "GET /config",
    "POST /config/reload",
    "GET /queues/{name}/messages/{sequence}/body",
    // These read the node's own copy of the definitions.
    "GET /addresses",
    "GET /addresses/{name}",
    "GET /definitions",
    "GET /exchanges",
    "GET /exchanges/{name}",
    "GET /exchanges/{name}/bindings",
    "GET /exchanges/{name}/explain",
    "GET /forwards",
    "GET /global-parameters",
    "GET /permissions",
    "GET /permissions/{user}",
    "GET /policies",
    "GET /policies/{name}",
    "GET /users",
    "GET /users/{user}",
    "GET /users/{user}/tokens",
    "GET /vhosts",
    // These send messages, as any client does.
    "POST /addresses/{name}/messages",
    "POST /queues/{name}/messages/import",
    // These are about the members of a replica set.
    "GET /replicas",
    "POST /replicas/members",
    "DELETE /replicas/members/{name}",
    "POST /replicas/hand-over",
    "POST /replicas/skip-damage",
    "POST /replicas/dissolve",
    // Its answer reports the progress of work that it has just begun.
    "POST /cluster/drain",
];

/// Returns the route of a request. As in the router, a literal segment wins over a parameter.
fn route_of<'a>(request: &Request, routes: &'a [Route]) -> &'a str {
    // A placeholder is one segment, although it contains slashes.
    let mut path = request.path.split('?').next().unwrap().to_owned();
    if let Some((before, _)) = path.split_once('<') {
        path = format!("{before}placeholder");
    }
    let line = format!("{} {path}", request.method);

    let matches = |route: &&Route| {
        let mut pairs = route.name.split('/').zip(line.split('/'));
        route.name.split('/').count() == line.split('/').count()
            && pairs.all(|(pattern, segment)| pattern == segment || pattern.starts_with('{'))
    };
    let candidates = routes.iter().filter(matches);
    let best = candidates.min_by_key(|route| route.name.matches('{').count());
    &best.expect(&request.line).name
}

struct Route {
    /// The method and the path, such as `GET /queues/{name}`.
    name: String,
    takes_node: bool,
}

fn documented_routes() -> Vec<Route> {
    let document = include_str!("../../../../../../shell/http/openapi.json");
    let document: Value = serde_json::from_str(document).unwrap();

    let mut routes = Vec::new();
    for (path, operations) in document["paths"].as_object().unwrap() {
        let path = path.trim_start_matches("/api/v1");
        for (method, operation) in operations.as_object().unwrap() {
            let mut parameters = operation["parameters"].as_array().into_iter().flatten();
            routes.push(Route {
                name: format!("{} {path}", method.to_uppercase()),
                takes_node: parameters.any(|parameter| parameter["name"] == "node"),
            });
        }
    }
    routes
}

#[test]
fn every_route_is_requested_or_listed_as_unrecorded() {
    let routes = documented_routes();
    let requests = script::requests();
    let requested = BTreeSet::from_iter(requests.iter().map(|request| route_of(request, &routes)));

    let mut missing = BTreeSet::new();
    for route in &routes {
        if !requested.contains(route.name.as_str()) {
            assert!(!route.takes_node, "requests.txt lacks {}", route.name);
            missing.insert(route.name.as_str());
        }
    }
    assert_eq!(missing, BTreeSet::from_iter(UNRECORDED.iter().copied()));
}

#[test]
fn no_request_is_repeated() {
    let mut lines = BTreeSet::new();
    for request in script::requests() {
        let is_new = lines.insert(request.line.clone());
        assert!(is_new, "a recording has one answer for {}", request.line);
    }
}
