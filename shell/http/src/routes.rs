//! Every route of the API, with its access rule and its handler.

use crate::access::Rule;
use crate::api::{self, App};
use crate::erased::erase;
use crate::messages::{self, bulk, dead_letters, explain, pause, single, transfer};
use crate::users::{self, permissions, tokens};
use crate::{
    backup, catalog, clients, definitions, exchanges, forwards, listeners, network, operations,
    purge, queues, reload, settings, topics, transactions, vhosts,
};
use axum::Router;
use axum::routing::{MethodFilter, on};
use std::sync::Arc;

/// Declares a router for each group, and [`RULES`] and [`Api`] for all. A router must be nested at its group's prefix.
macro_rules! routes {
    ($(fn $group:ident() -> $router:ty, at $prefix:literal {
        $($method:ident $path:literal $rule:ident => $module:ident::$handler:ident;)+
    })+) => {
        $(pub(crate) fn $group() -> $router {
            let routes = [$(($path, MethodFilter::$method, erase($module::$handler))),+].into_iter();
            routes.fold(Router::new(), |router, (path, method, handler)| router.route(path, on(method, handler)))
        })+

        /// The method, full path and rule of each route.
        pub(crate) const RULES: &[(&str, &str, Rule)] =
            &[$($((stringify!($method), concat!($prefix, $path), Rule::$rule),)+)+];

        #[cfg(test)]
        #[derive(utoipa::OpenApi)]
        #[openapi(paths($($($module::$handler,)+)+), components(schemas(packhorse_api::problem::Problem)))]
        pub(crate) struct Api;
    };
}

routes! {
    fn monitoring() -> Router<Arc<App>>, at "" {
        GET "/healthz" Public => api::healthz;
        GET "/readyz" Public => api::readyz;
        GET "/metrics" Viewer => api::metrics;
    }

    fn broker() -> Router<Arc<App>>, at "/api/v1" {
        GET "/openapi.json" Login => api::openapi;
        GET "/status" Viewer => api::status;
        GET "/listeners" Login => listeners::get_listeners;
        GET "/config" Viewer => api::config;
        POST "/config/reload" Admin => reload::reload;
        POST "/backup" Admin => backup::backup;
        GET "/addresses" Viewer => settings::list_rules;
        GET "/addresses/{name}" Login => settings::get_address;
        POST "/addresses/{name}/messages" Permission => messages::publish;
        GET "/queues" Login => queues::list_queues;
        GET "/queues/{name}" Login => queues::get_queue;
        PUT "/queues/{name}" Permission => queues::put_queue;
        DELETE "/queues/{name}" Permission => queues::delete_queue;
        PATCH "/queues/{name}" Permission => settings::update_queue;
        DELETE "/queues/{name}/messages" Permission => purge::purge_queue;
        GET "/topics" Login => topics::list_topics;
        GET "/topics/{name}" Login => topics::get_topic;
        PUT "/topics/{name}" Permission => topics::put_topic;
        DELETE "/topics/{name}" Permission => topics::delete_topic;
        GET "/subscriptions" Login => topics::list_subscriptions;
        POST "/subscriptions" Permission => topics::create_subscription;
        GET "/subscriptions/{name}" Login => topics::get_subscription;
        DELETE "/subscriptions/{name}" Permission => topics::delete_subscription;
        GET "/queues/{name}/explain" Login => explain::explain_queue;
        GET "/queues/{name}/count" Login => messages::count_matches;
        GET "/queues/{name}/dead-letters" Login => dead_letters::count;
        POST "/queues/{name}/pause" Permission => pause::pause;
        POST "/queues/{name}/resume" Permission => pause::resume;
        GET "/queues/{name}/messages" Login => messages::browse;
        POST "/queues/{name}/messages" Permission => messages::send;
        POST "/queues/{name}/messages/move" Permission => bulk::move_messages;
        POST "/queues/{name}/messages/retry" Permission => bulk::retry_messages;
        POST "/queues/{name}/messages/delete" Permission => bulk::delete_messages;
        GET "/queues/{name}/messages/export" Login => transfer::export;
        POST "/queues/{name}/messages/import" Permission => transfer::import;
        GET "/queues/{name}/messages/{sequence}" Login => single::get_message;
        DELETE "/queues/{name}/messages/{sequence}" Permission => single::delete_message;
        GET "/queues/{name}/messages/{sequence}/body" Login => single::get_body;
        GET "/queues/{name}/messages/{sequence}/explain" Login => explain::explain_message;
        POST "/queues/{name}/messages/{sequence}/retry" Permission => single::retry_message;
        GET "/dead-letters" Login => dead_letters::list_queues;
        GET "/definitions" Viewer => definitions::export_definitions;
        POST "/definitions" Admin => definitions::import_definitions;
        GET "/operations" Login => operations::list_operations;
        GET "/operations/{id}" Login => operations::get_operation;
        DELETE "/operations/{id}" Permission => operations::cancel_operation;
        GET "/connections" Viewer => clients::list_connections;
        GET "/connections/{id}" Viewer => clients::get_connection;
        DELETE "/connections/{id}" Admin => clients::close_connection;
        GET "/sessions" Viewer => clients::list_sessions;
        GET "/sessions/{id}" Viewer => clients::get_session;
        DELETE "/sessions/{id}" Admin => clients::close_session;
        GET "/links" Viewer => clients::list_links;
        GET "/links/{id}" Viewer => clients::get_link;
        DELETE "/links/{id}" Admin => clients::close_link;
        GET "/vhosts" Login => vhosts::list_vhosts;
        PUT "/vhosts/{name}" Admin => vhosts::put_vhost;
        DELETE "/vhosts/{name}" Admin => vhosts::delete_vhost;
        GET "/exchanges" Viewer => exchanges::list_exchanges;
        GET "/exchanges/{name}" Viewer => exchanges::get_exchange;
        GET "/exchanges/{name}/explain" Viewer => exchanges::explain;
        PUT "/exchanges/{name}" Admin => exchanges::put_exchange;
        DELETE "/exchanges/{name}" Admin => exchanges::delete_exchange;
        GET "/exchanges/{name}/bindings" Viewer => exchanges::list_bindings;
        POST "/exchanges/{name}/bind" Admin => exchanges::bind;
        POST "/exchanges/{name}/unbind" Admin => exchanges::unbind;
        GET "/forwards" Viewer => forwards::list_forwards;
        PUT "/forwards/{name}" Admin => forwards::put_forward;
        DELETE "/forwards/{name}" Admin => forwards::delete_forward;
        GET "/bridges" Viewer => network::list_bridges;
        GET "/bridges/{bridge}" Viewer => network::get_bridge;
        PUT "/bridges/{bridge}" Admin => network::put_bridge;
        DELETE "/bridges/{bridge}" Admin => network::delete_bridge;
        POST "/bridges/{bridge}/start" Admin => network::start_bridge;
        POST "/bridges/{bridge}/stop" Admin => network::stop_bridge;
        GET "/lanes" Viewer => network::list_lanes;
        GET "/lanes/{id}" Viewer => network::get_lane;
        GET "/cluster" Viewer => network::get_cluster;
        GET "/cluster/catalog" Admin => catalog::get_catalog;
        POST "/cluster/resolve" Admin => catalog::resolve_conflicts;
        POST "/cluster/drain" Admin => network::drain;
        DELETE "/cluster/drain" Admin => network::cancel_drain;
        POST "/cluster/remove" Admin => network::remove_node;
        POST "/cluster/abandon-peer" Admin => network::abandon_peer;
        POST "/cluster/discard-stranded" Admin => network::discard_stranded;
    }

    // Other nodes of a database forward these.
    fn transactions() -> Router<Arc<App>>, at "/api/v1" {
        GET "/transactions" Viewer => transactions::list_transactions;
        GET "/transactions/{xid}" Viewer => transactions::get_transaction;
        POST "/transactions/{xid}/commit" Admin => transactions::commit;
        POST "/transactions/{xid}/rollback" Admin => transactions::rollback;
        POST "/transactions/{xid}/forget" Admin => transactions::forget;
    }

    // These also work without a running broker.
    fn users() -> Router, at "/api/v1" {
        GET "/users" Admin => users::list_users;
        GET "/users/{user}" Owner => users::get_user;
        PUT "/users/{user}" Admin => users::put_user;
        DELETE "/users/{user}" Admin => users::delete_user;
        PUT "/users/{user}/password" Owner => users::set_password;
        GET "/users/{user}/tokens" Owner => tokens::list_tokens;
        POST "/users/{user}/tokens" Owner => tokens::create_token;
        DELETE "/users/{user}/tokens/{token}" Owner => tokens::revoke_token;
        GET "/permissions" Admin => permissions::list_permissions;
        GET "/permissions/{user}" Owner => permissions::get_permissions;
        PUT "/permissions/{user}/{pattern}" Admin => permissions::grant;
        DELETE "/permissions/{user}/{pattern}" Admin => permissions::revoke;
    }
}
