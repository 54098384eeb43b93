//! The OpenAPI document, generated from the handlers and from the types that they read and write.

use crate::access::Rule;
use crate::users::{self, permissions, tokens};
use crate::{api, network, queues, settings, topics, transactions};
use axum::http::Method;
use packhorse_api::problem::Problem;
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityRequirement, SecurityScheme};
use utoipa::openapi::{Content, Ref, RefOr, ResponseBuilder};
use utoipa::{Modify, OpenApi};

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Packhorse management API",
        description = "Requests and responses are JSON with snake_case names. IDs are strings. Errors are RFC 9457 \
                       problem documents with a stable `code`. Lists are paged with `limit` and `after`."
    ),
    paths(
        api::healthz, api::readyz, api::metrics, api::status, api::config, api::openapi, crate::reload::reload,
        crate::backup::backup,
        queues::list_queues, queues::get_queue, queues::put_queue, queues::delete_queue, crate::purge::purge_queue,
        settings::update_queue, settings::list_rules, settings::get_address,
        topics::list_topics,
        topics::get_topic,
        topics::put_topic,
        topics::delete_topic,
        topics::list_subscriptions,
        topics::create_subscription,
        topics::get_subscription,
        topics::delete_subscription,
        network::list_bridges, network::get_bridge, network::put_bridge, network::delete_bridge,
        network::start_bridge, network::stop_bridge, network::list_lanes, network::get_lane,
        network::get_cluster, network::drain, network::cancel_drain, network::abandon_peer, network::discard_stranded,
        transactions::list_transactions, transactions::get_transaction,
        transactions::commit, transactions::rollback, transactions::forget,
        users::list_users, users::get_user, users::put_user, users::delete_user, users::set_password,
        tokens::list_tokens, tokens::create_token, tokens::revoke_token,
        permissions::list_permissions, permissions::get_permissions, permissions::grant, permissions::revoke,
    ),
    components(schemas(Problem)),
    modifiers(&Parts, &Finish, &Security)
)]
struct Api;

/// Adds the modules that list their own paths.
struct Parts;

impl Modify for Parts {
    fn modify(&self, api: &mut utoipa::openapi::OpenApi) {
        api.merge(crate::messages::Api::openapi());
        api.merge(crate::operations::Api::openapi());
        api.merge(crate::clients::Api::openapi());
        api.merge(crate::definitions::Api::openapi());
    }
}

/// Adds what all operations have in common.
struct Finish;

impl Modify for Finish {
    fn modify(&self, api: &mut utoipa::openapi::OpenApi) {
        let problem = ResponseBuilder::new()
            .description("The request failed")
            .content("application/problem+json", Content::new(Some(Ref::from_schema_name("Problem"))));
        api.components.get_or_insert_default().responses.insert("Problem".into(), problem.into());
        for (path, item) in &mut api.paths.paths {
            let status = if matches!(path.as_str(), "/healthz" | "/readyz") { "503" } else { "default" };
            for operation in
                [&mut item.get, &mut item.put, &mut item.post, &mut item.delete, &mut item.patch].into_iter().flatten()
            {
                operation.responses.responses.insert(status.into(), Ref::from_response_name("Problem").into());
                // `Option` in the attribute would also allow the body `null`, which the API rejects.
                if let Some(RefOr::T(body)) = &mut operation.request_body
                    && (path.ends_with("/{name}") || path.ends_with("/forget") || path.ends_with("/retry"))
                {
                    body.required = None;
                }
                // Client generators name classes and methods after these, so Rust names must not leak into them.
                (operation.tags, operation.operation_id) = (None, None);
            }
        }
    }
}

/// Adds the login schemes, and each operation's access rule.
struct Security;

impl Modify for Security {
    fn modify(&self, api: &mut utoipa::openapi::OpenApi) {
        for (name, scheme) in [("basic", HttpAuthScheme::Basic), ("bearer", HttpAuthScheme::Bearer)] {
            api.components.get_or_insert_default().add_security_scheme(name, SecurityScheme::Http(Http::new(scheme)));
            api.security.get_or_insert_default().push(SecurityRequirement::new(name, Vec::<String>::new()));
        }
        for (path, item) in &mut api.paths.paths {
            let operations = [&mut item.get, &mut item.put, &mut item.post, &mut item.delete, &mut item.patch];
            for (method, operation) in
                [Method::GET, Method::PUT, Method::POST, Method::DELETE, Method::PATCH].iter().zip(operations)
            {
                let (Some(operation), Some(rule)) = (operation, Rule::of(method, path)) else { continue };
                operation.extensions.get_or_insert_default().insert("x-access".into(), serde_json::json!(rule));
                operation.security = (rule == Rule::Public).then(Vec::new);
            }
        }
    }
}

/// Returns the OpenAPI 3.1 description of the management API.
pub fn openapi() -> serde_json::Value {
    serde_json::to_value(Api::openapi()).expect("all keys of the document are strings")
}
