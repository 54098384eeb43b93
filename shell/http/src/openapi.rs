//! Generates `openapi.json` from the handlers and their types. Only tests compile this, because it is slow to build.

use crate::access::Rule;
use axum::http::Method;
use utoipa::OpenApi;
use utoipa::openapi::path::Operation;
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityRequirement, SecurityScheme};
use utoipa::openapi::{Content, Ref, RefOr, ResponseBuilder};

const DESCRIPTION: &str = "Requests and responses are JSON with snake_case names. IDs are strings. Errors are RFC 9457 \
                           problem documents with a stable `code`. Lists are paged with `limit` and `after`.";

#[test]
fn the_stored_document_is_current() {
    let document = generate();
    // `cargo xtask codegen` stores this output.
    println!("\n{document:#}");
    assert!(document == crate::openapi(), "openapi.json is outdated: run `cargo xtask codegen`");
}

fn generate() -> serde_json::Value {
    let mut api = crate::routes::Api::openapi();
    api.info.title = "Packhorse management API".into();
    api.info.description = Some(DESCRIPTION.into());
    let problem = ResponseBuilder::new()
        .description("The request failed")
        .content("application/problem+json", Content::new(Some(Ref::from_schema_name("Problem"))));
    api.components.get_or_insert_default().responses.insert("Problem".into(), problem.into());
    for (name, scheme) in [("basic", HttpAuthScheme::Basic), ("bearer", HttpAuthScheme::Bearer)] {
        api.components.get_or_insert_default().add_security_scheme(name, SecurityScheme::Http(Http::new(scheme)));
        api.security.get_or_insert_default().push(SecurityRequirement::new(name, Vec::<String>::new()));
    }
    for (path, item) in &mut api.paths.paths {
        let methods = [Method::GET, Method::PUT, Method::POST, Method::DELETE, Method::PATCH];
        let operations = [&mut item.get, &mut item.put, &mut item.post, &mut item.delete, &mut item.patch];
        for (method, operation) in methods.iter().zip(operations) {
            if let Some(operation) = operation {
                complete(operation, method, path);
            }
        }
    }
    serde_json::to_value(api).expect("all keys of the document are strings")
}

/// Adds what all operations have in common, and the access rule.
fn complete(operation: &mut Operation, method: &Method, path: &str) {
    let status = if matches!(path, "/healthz" | "/readyz") { "503" } else { "default" };
    operation.responses.responses.insert(status.into(), Ref::from_response_name("Problem").into());
    // `Option` in the attribute would also allow the body `null`, which the API rejects.
    if let Some(RefOr::T(body)) = &mut operation.request_body
        && (path.ends_with("/{name}") || path.ends_with("/forget") || path.ends_with("/retry"))
    {
        body.required = None;
    }
    // Client generators name classes and methods after these, so Rust names must not leak into them.
    (operation.tags, operation.operation_id) = (None, None);
    let Some(rule) = Rule::of(method, path) else { return };
    operation.extensions.get_or_insert_default().insert("x-access".into(), serde_json::json!(rule));
    operation.security = (rule == Rule::Public).then(Vec::new);
}
