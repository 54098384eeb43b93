//! Generates `openapi.json` from the handlers and their types. Only tests compile this, because it
//! is slow to build.

use crate::access::Rule;
use crate::nodes::Reach;
use crate::nodes::behind::Notice;
use crate::service::Route;
use axum::http::Method;
use packhorse_api::nodes::{NODES_BEHIND, NODES_BEHIND_HEADER};
use serde_json::json;
use utoipa::OpenApi;
use utoipa::openapi::path::Operation;
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityRequirement, SecurityScheme};
use utoipa::openapi::{Content, Ref, RefOr, ResponseBuilder};

const DESCRIPTION: &str = "Requests and responses are JSON with snake_case names. IDs are \
                           strings. Errors are RFC 9457 problem documents with a stable `code`. \
                           Lists are paged with `limit` and `after`.";

#[test]
fn the_stored_document_is_current() {
    let document = generate();
    // `cargo xtask codegen` stores this output.
    println!("\n{document:#}");
    assert!(
        document == crate::openapi(),
        "openapi.json is outdated: run `cargo xtask codegen`"
    );
}

fn generate() -> serde_json::Value {
    let mut api = crate::routes::Api::openapi();
    api.info.title = "Packhorse management API".into();
    api.info.version = packhorse_model::broker_version!().into();
    api.info.description = Some(DESCRIPTION.into());

    let problem = ResponseBuilder::new()
        .description("The request failed")
        .content(
            "application/problem+json",
            Content::new(Some(Ref::from_schema_name("Problem"))),
        );
    api.components
        .get_or_insert_default()
        .responses
        .insert("Problem".into(), problem.into());

    for (name, scheme) in [
        ("basic", HttpAuthScheme::Basic),
        ("bearer", HttpAuthScheme::Bearer),
    ] {
        api.components
            .get_or_insert_default()
            .add_security_scheme(name, SecurityScheme::Http(Http::new(scheme)));
        api.security
            .get_or_insert_default()
            .push(SecurityRequirement::new(name, Vec::<String>::new()));
    }

    for (path, item) in &mut api.paths.paths {
        let methods = [
            Method::GET,
            Method::PUT,
            Method::POST,
            Method::DELETE,
            Method::PATCH,
        ];

        let operations = [
            &mut item.get,
            &mut item.put,
            &mut item.post,
            &mut item.delete,
            &mut item.patch,
        ];

        for (method, operation) in methods.iter().zip(operations) {
            if let Some(operation) = operation {
                complete(operation, method, path);
            }
        }
    }

    let mut document = serde_json::to_value(api).expect("all keys of the document are strings");
    describe_cluster(&mut document);
    describe_nodes_behind(&mut document);
    document
}

/// Returns the schema of a route's successful response.
fn response_schema<'a>(
    document: &'a mut serde_json::Value,
    method: &str,
    path: &str,
) -> &'a mut serde_json::Value {
    let responses = &document["paths"][path][method.to_lowercase()]["responses"];
    let success = responses.get("200").unwrap_or(&responses["201"]);
    let body = success
        .pointer("/content/application~1json/schema/$ref")
        .unwrap();
    let place = body.as_str().unwrap()[1..].to_owned();

    let mut schema = document.pointer_mut(&place).unwrap();
    if schema.get("allOf").is_some() {
        schema = schema["allOf"].as_array_mut().unwrap().last_mut().unwrap();
    }
    schema
}

/// Adds the header and the field of [`crate::nodes::behind`].
fn describe_nodes_behind(document: &mut serde_json::Value) {
    let text = "After a change in a cluster: the nodes that have not applied it; omitted if there are none";

    for Route { method, path, .. } in crate::routes::all() {
        let Some(notice) = Notice::of(method, path) else {
            continue;
        };

        let responses = &mut document["paths"][path][method.as_str().to_lowercase()]["responses"];
        for (status, response) in responses.as_object_mut().unwrap() {
            if status.starts_with('2') {
                response["headers"][NODES_BEHIND_HEADER] =
                    json!({ "description": text, "schema": { "type": "string" } });
            }
        }
        if notice == Notice::HeaderAndField {
            response_schema(document, method.as_str(), path)["properties"][NODES_BEHIND] =
                json!({ "description": text, "type": "array", "items": { "type": "string" } });
        }
    }
}

/// Adds the parameters and fields that [`crate::nodes`] handles for many routes.
fn describe_cluster(document: &mut serde_json::Value) {
    let parameter = |name, kind, text| {
        json!({
            "name": name,
            "in": "query",
            "required": false,
            "description": text,
            "schema": { "type": kind },
        })
    };

    for Route { method, path, .. } in crate::routes::all() {
        let Some(reach) = Reach::of(method, path) else {
            continue;
        };

        let operation = &mut document["paths"][path][method.as_str().to_lowercase()];
        let mut parameters = packhorse_api::nodes::items(&operation["parameters"]).to_vec();
        parameters.push(parameter(
            "node",
            "string",
            "Run the request only on this node of the cluster",
        ));

        let text = if matches!(reach, Reach::Change) {
            "With `false`, act only on this node; with `true`, list each node's result"
        } else if matches!(reach, Reach::Download) {
            "With `false`, include only the messages of this node"
        } else {
            "With `false`, ask no other node"
        };
        if !matches!(reach, Reach::One) && !path.ends_with("/backup") {
            parameters.push(parameter("cluster", "boolean", text));
        }

        operation["parameters"] = parameters.into();
        if matches!(reach, Reach::Download) {
            continue;
        }
        let schema = response_schema(document, method.as_str(), path);
        if schema["properties"].get("node").is_none() {
            schema["properties"]["node"] =
                json!({ "type": "string", "description": "The node that it describes" });
        }
        if !matches!(reach, Reach::One | Reach::Anywhere) {
            schema["properties"]["cluster"] = json!({ "$ref": "#/components/schemas/ClusterView" });
        }
    }

    let outcome =
        json!({ "type": "string", "enum": ["ok", "absent", "unknown", "running", "failed"] });
    let node =
        json!({ "node": { "type": "string" }, "outcome": outcome, "error": { "type": "string" } });
    let nodes = json!({ "type": "array", "items": { "type": "object", "properties": node } });
    document["components"]["schemas"]["ClusterView"] = json!({
        "type": "object",
        "description": "Only in a cluster: the fields of the enclosing object for all nodes, and each node's part.",
        "required": ["complete", "nodes"],
        "properties": { "complete": { "type": "boolean" }, "nodes": nodes },
    });
}

/// Adds what all operations have in common, and the access rule.
fn complete(operation: &mut Operation, method: &Method, path: &str) {
    let status = if matches!(path, "/healthz" | "/readyz") {
        "503"
    } else {
        "default"
    };
    operation
        .responses
        .responses
        .insert(status.into(), Ref::from_response_name("Problem").into());

    // `Option` in the attribute would also allow the body `null`, which the API rejects.
    if let Some(RefOr::T(body)) = &mut operation.request_body
        && [
            "/{name}",
            "/forget",
            "/retry",
            "/replay",
            "/restore",
            "/hand-over",
        ]
        .iter()
        .any(|end| path.ends_with(end))
    {
        body.required = None;
    }

    // Client generators name classes and methods after these, so Rust names must not leak into
    // them.
    operation.tags = None;
    operation.operation_id = None;
    let Some(rule) = Rule::of(method, path) else {
        return;
    };

    operation
        .extensions
        .get_or_insert_default()
        .insert("x-access".into(), serde_json::json!(rule));
    operation.security = (rule == Rule::Public).then(Vec::new);
}
