//! Every route of the API, with its access rule and its handler.
//!
//! A route that the console or RabbitMQ's API uses also has a signature, such as
//! `get_queue(name) -> Queue`. That declares the function [`get_queue`] in this module, which
//! builds a typed request for a [`Client`](crate::service::Client). In
//! `put_queue(name; Settings)`, the type after the semicolon is the request's JSON body.

use crate::access::Rule;
use crate::messages::retention::{erase, listing, replay, restorable, space, trace};
use crate::messages::{self, bulk, dead_letters, explain, pause, single, transfer};
use crate::service::{self, Handler, Request, Untyped, encode};
use crate::users::{self, permissions, tokens};
use crate::{
    backup, catalog, clients, definitions, exchanges, forwards, listeners, network, operations,
    parameters, policies, purge, queues, reload, replicas, settings, status, stuck, topics,
    transactions, vhosts,
};
use axum::http::Method;
use packhorse_api::clients::{Connection, ConnectionPage, Link, LinkPage, SessionPage};
use packhorse_api::config::Reloaded;
use packhorse_api::definitions::Imported;
use packhorse_api::messages::{
    BulkArguments, DeadLetterGroups, DeadLetterQueues, DeletedMessage, Enqueued, Explanation,
    Message, MessageCount, MessageFields, MessagePage, Published,
};
use packhorse_api::network::{
    Bridge, BridgeArguments, BridgePage, ClusterStatus, LanePage, RemovedBridge,
};
use packhorse_api::operations::{Operation, OperationList};
use packhorse_api::policies::{Policy, PolicyArguments, PolicyPage};
use packhorse_api::queues::{Paused, Queue, QueuePage, Removed};
use packhorse_api::retention::{
    EraseArguments, ReplayArguments, RestorableList, RetainedSpace, Trace,
};
use packhorse_api::routing::{
    Binding, BindingPage, Exchange, ExchangeArguments, ExchangePage, Forward, ForwardArguments,
    ForwardPage, GlobalParameter, GlobalParameterArguments, GlobalParameterList, Route, Vhost,
    VhostArguments, VhostPage,
};
use packhorse_api::settings::{AddressSettings, Settings};
use packhorse_api::status::Status;
use packhorse_api::topics::{
    Subscription, SubscriptionArguments, SubscriptionPage, Topic, TopicPage,
};
use packhorse_api::transactions::{Decided, DecisionArguments, TransactionPage};
use packhorse_api::users::{
    ChangedUser, HostPermissions, NewToken, TokenArguments, User, UserArguments, UserPage,
};
use serde_json::Value;

/// Declares the function that builds a request for a route, if the route has a signature.
///
/// It compiles only if the parameters are those of the path, and the handler returns that body.
macro_rules! request_builder {
    ($method:ident $prefix:literal $path:literal $module:ident::$handler:ident) => {};
    ($method:ident $prefix:literal $path:literal
        $module:ident::$handler:ident($($name:ident),* $(; $takes:ty)?) -> $body:ty) => {
        pub(crate) fn $handler($($name: &str),*) -> Request<$body $(, $takes)?> {
            let route = find(&Method::$method, concat!($prefix, $path)).expect("it is in the table");
            let path = format!($path $(, $name = encode($name))*);
            Request::new(route, &[$($name),*], path, $module::$handler)
        }
    };
}

/// Declares the routes of each group, and the request builders and the OpenAPI document for all.
macro_rules! routes {
    ($(static $group:ident at $prefix:literal {
        $($method:ident $path:literal $rule:ident
            => $module:ident::$handler:ident $(($($parameters:tt)*) -> $body:ty)?;)+
    })+) => {
        $(pub(crate) static $group: &[service::Route] = &[$(service::Route {
            method: Method::$method,
            path: concat!($prefix, $path),
            rule: Rule::$rule,
            handler: |invocation| $module::$handler.handle(invocation),
        }),+];)+

        pub(crate) fn all() -> impl Iterator<Item = &'static service::Route> {
            [$($group),+].into_iter().flatten()
        }

        $($(request_builder!($method $prefix $path $module::$handler $(($($parameters)*) -> $body)?);)+)+

        #[cfg(test)]
        #[derive(utoipa::OpenApi)]
        #[openapi(paths($($($module::$handler,)+)+), components(schemas(packhorse_api::problem::Problem)))]
        pub(crate) struct Api;
    };
}

/// Returns the route with this method, and this path with its placeholders.
pub(crate) fn find(method: &Method, path: &str) -> Option<&'static service::Route> {
    all().find(|route| route.method == method && route.path == path)
}

routes! {
    static MONITORING at "" {
        GET "/healthz" Public => status::healthz;
        GET "/readyz" Public => status::readyz;
        GET "/metrics" Monitor => status::metrics;
    }

    static BROKER at "/api/v1" {
        GET "/openapi.json" Login => status::openapi;
        GET "/status" Monitor => status::status() -> Status;
        GET "/stuck-queues" Monitor => stuck::list_stuck_queues;
        GET "/listeners" Login => listeners::get_listeners;
        GET "/config" Viewer => status::config() -> Value;
        POST "/config/reload" Admin => reload::reload() -> Reloaded;
        POST "/backup" Admin => backup::backup;
        POST "/backup/holds" Admin => backup::begin_hold;
        DELETE "/backup/holds/{id}" Admin => backup::end_hold;
        GET "/addresses" Viewer => settings::list_rules;
        GET "/addresses/{name}" Login => settings::get_address(name) -> AddressSettings;
        POST "/addresses/{name}/messages" Permission
            => messages::publish(name; MessageFields) -> Published;
        GET "/queues" Login => queues::list_queues() -> QueuePage;
        GET "/queues/{name}" Login => queues::get_queue(name) -> Queue;
        PUT "/queues/{name}" Permission => queues::put_queue(name; Settings) -> Queue;
        DELETE "/queues/{name}" Permission => queues::delete_queue(name) -> Removed;
        PATCH "/queues/{name}" Permission => settings::update_queue(name; Settings) -> Queue;
        DELETE "/queues/{name}/messages" Permission => purge::purge_queue(name) -> Untyped;
        GET "/topics" Login => topics::list_topics() -> TopicPage;
        GET "/topics/{name}" Login => topics::get_topic(name) -> Topic;
        PUT "/topics/{name}" Permission => topics::put_topic(name) -> Topic;
        DELETE "/topics/{name}" Permission => topics::delete_topic(name) -> Removed;
        GET "/subscriptions" Login => topics::list_subscriptions() -> SubscriptionPage;
        POST "/subscriptions" Permission
            => topics::create_subscription(; SubscriptionArguments) -> Subscription;
        GET "/subscriptions/{name}" Login => topics::get_subscription;
        DELETE "/subscriptions/{name}" Permission => topics::delete_subscription(name) -> Removed;
        GET "/queues/{name}/explain" Login => explain::explain_queue(name) -> Explanation;
        GET "/queues/{name}/count" Login => messages::count_matches(name) -> MessageCount;
        GET "/queues/{name}/dead-letters" Login
            => dead_letters::count_dead_letters(name) -> DeadLetterGroups;
        POST "/queues/{name}/pause" Permission => pause::pause(name) -> Paused;
        POST "/queues/{name}/resume" Permission => pause::resume(name) -> Paused;
        GET "/queues/{name}/messages" Login => messages::browse(name) -> MessagePage;
        POST "/queues/{name}/messages" Permission
            => messages::send(name; MessageFields) -> Enqueued;
        POST "/queues/{name}/messages/move" Permission
            => bulk::move_messages(name; BulkArguments) -> Operation;
        POST "/queues/{name}/messages/retry" Permission
            => bulk::retry_messages(name; BulkArguments) -> Operation;
        POST "/queues/{name}/messages/delete" Permission
            => bulk::delete_messages(name; BulkArguments) -> Operation;
        GET "/queues/{name}/messages/export" Login => transfer::export;
        POST "/queues/{name}/messages/import" Permission => transfer::import;
        GET "/queues/{name}/messages/{sequence}" Login
            => single::get_message(name, sequence) -> Message;
        DELETE "/queues/{name}/messages/{sequence}" Permission
            => single::delete_message(name, sequence) -> DeletedMessage;
        GET "/queues/{name}/messages/{sequence}/body" Login
            => single::get_body(name, sequence) -> Untyped;
        GET "/queues/{name}/messages/{sequence}/explain" Login
            => explain::explain_message(name, sequence) -> Explanation;
        POST "/queues/{name}/messages/{sequence}/retry" Permission
            => single::retry_message(name, sequence; MessageFields) -> Enqueued;
        GET "/queues/{name}/retained" Login => space::count_retained(name) -> RetainedSpace;
        GET "/queues/{name}/retained/messages" Login => listing::browse_retained(name) -> MessagePage;
        GET "/queues/{name}/retained/messages/{sequence}" Login => listing::get_retained(name, sequence) -> Message;
        POST "/queues/{name}/retained/erase" Permission => erase::erase_retained(name; EraseArguments) -> Operation;
        POST "/queues/{name}/replay" Permission => replay::replay(name; ReplayArguments) -> Operation;
        POST "/queues/{name}/restore" Permission => replay::restore(name; ReplayArguments) -> Operation;
        GET "/restorable" Login => restorable::list_restorable() -> RestorableList;
        GET "/trace" Login => trace::trace() -> Trace;
        GET "/dead-letters" Login => dead_letters::list_dead_letter_queues() -> DeadLetterQueues;
        GET "/definitions" Viewer => definitions::export_definitions() -> Untyped;
        POST "/definitions" Admin => definitions::import_definitions() -> Imported;
        GET "/operations" Login => operations::list_operations() -> OperationList;
        GET "/operations/{id}" Login => operations::get_operation;
        DELETE "/operations/{id}" Permission => operations::cancel_operation(id) -> Operation;
        GET "/connections" Viewer => clients::list_connections() -> ConnectionPage;
        GET "/connections/{id}" Viewer => clients::get_connection(id) -> Connection;
        DELETE "/connections/{id}" Admin => clients::close_connection(id) -> Connection;
        GET "/sessions" Viewer => clients::list_sessions() -> SessionPage;
        GET "/sessions/{id}" Viewer => clients::get_session;
        DELETE "/sessions/{id}" Admin => clients::close_session;
        GET "/links" Viewer => clients::list_links() -> LinkPage;
        GET "/links/{id}" Viewer => clients::get_link;
        DELETE "/links/{id}" Admin => clients::close_link(id) -> Link;
        GET "/vhosts" Login => vhosts::list_vhosts() -> VhostPage;
        PUT "/vhosts/{name}" Admin => vhosts::put_vhost(name; VhostArguments) -> Vhost;
        DELETE "/vhosts/{name}" Admin => vhosts::delete_vhost(name) -> Vhost;
        GET "/exchanges" Viewer => exchanges::list_exchanges() -> ExchangePage;
        GET "/exchanges/{name}" Viewer => exchanges::get_exchange(name) -> Exchange;
        GET "/exchanges/{name}/explain" Viewer => exchanges::explain_route(name) -> Route;
        PUT "/exchanges/{name}" Admin
            => exchanges::put_exchange(name; ExchangeArguments) -> Exchange;
        DELETE "/exchanges/{name}" Admin => exchanges::delete_exchange(name) -> Exchange;
        GET "/exchanges/{name}/bindings" Viewer => exchanges::list_bindings(name) -> BindingPage;
        POST "/exchanges/{name}/bind" Admin => exchanges::bind(name; Binding) -> Binding;
        POST "/exchanges/{name}/unbind" Admin => exchanges::unbind(name; Binding) -> Binding;
        GET "/forwards" Viewer => forwards::list_forwards() -> ForwardPage;
        PUT "/forwards/{name}" Admin => forwards::put_forward(name; ForwardArguments) -> Forward;
        DELETE "/forwards/{name}" Admin => forwards::delete_forward(name) -> Forward;
        GET "/global-parameters" Viewer => parameters::list_parameters() -> GlobalParameterList;
        PUT "/global-parameters/{name}" Admin
            => parameters::put_parameter(name; GlobalParameterArguments) -> GlobalParameter;
        DELETE "/global-parameters/{name}" Admin
            => parameters::delete_parameter(name) -> GlobalParameter;
        GET "/policies" Login => policies::list_policies() -> PolicyPage;
        GET "/policies/{name}" Login => policies::get_policy(name) -> Policy;
        PUT "/policies/{name}" Permission => policies::put_policy(name; PolicyArguments) -> Policy;
        DELETE "/policies/{name}" Permission => policies::delete_policy(name) -> Policy;
        GET "/bridges" Viewer => network::list_bridges() -> BridgePage;
        GET "/bridges/{bridge}" Viewer => network::get_bridge(bridge) -> Bridge;
        PUT "/bridges/{bridge}" Admin => network::put_bridge(bridge; BridgeArguments) -> Bridge;
        DELETE "/bridges/{bridge}" Admin => network::delete_bridge(bridge) -> RemovedBridge;
        POST "/bridges/{bridge}/start" Admin => network::start_bridge(bridge) -> Bridge;
        POST "/bridges/{bridge}/stop" Admin => network::stop_bridge(bridge) -> Bridge;
        GET "/lanes" Viewer => network::list_lanes() -> LanePage;
        GET "/lanes/{id}" Viewer => network::get_lane;
        GET "/cluster" Monitor => network::get_cluster() -> ClusterStatus;
        GET "/cluster/catalog" Admin => catalog::get_catalog;
        POST "/cluster/resolve" Admin => catalog::resolve_conflicts;
        POST "/cluster/drain" Admin => network::drain;
        DELETE "/cluster/drain" Admin => network::cancel_drain;
        POST "/cluster/remove" Admin => network::remove_node;
        POST "/cluster/abandon-peer" Admin => network::abandon_peer;
        POST "/cluster/bootstrap" Admin => network::bootstrap;
        POST "/cluster/discard-stranded" Admin => network::discard_stranded;
        GET "/replicas" Monitor => replicas::get_replicas;
        POST "/replicas/members" Admin => replicas::add_member;
        DELETE "/replicas/members/{name}" Admin => replicas::remove_member;
        POST "/replicas/hand-over" Admin => replicas::hand_over;
        POST "/replicas/skip-damage" Admin => replicas::skip_damage;
        POST "/replicas/dissolve" Admin => replicas::dissolve;
    }

    // Other nodes of a database forward these.
    static TRANSACTIONS at "/api/v1" {
        GET "/transactions" Viewer => transactions::list_transactions() -> TransactionPage;
        GET "/transactions/{xid}" Viewer => transactions::get_transaction;
        POST "/transactions/{xid}/commit" Admin
            => transactions::commit(xid; DecisionArguments) -> Decided;
        POST "/transactions/{xid}/rollback" Admin
            => transactions::rollback(xid; DecisionArguments) -> Decided;
        POST "/transactions/{xid}/forget" Admin
            => transactions::forget(xid; DecisionArguments) -> Decided;
    }

    // These also work without a running broker.
    static USERS at "/api/v1" {
        GET "/users" Admin => users::list_users() -> UserPage;
        GET "/users/{user}" Owner => users::get_user(user) -> User;
        PUT "/users/{user}" Admin => users::put_user(user; UserArguments) -> ChangedUser;
        DELETE "/users/{user}" Admin => users::delete_user(user) -> ChangedUser;
        PUT "/users/{user}/password" Owner => users::set_password;
        GET "/users/{user}/tokens" Owner => tokens::list_tokens;
        POST "/users/{user}/tokens" Owner => tokens::create_token(user; TokenArguments) -> NewToken;
        DELETE "/users/{user}/tokens/{token}" Owner => tokens::revoke_token(user, token) -> ChangedUser;
        GET "/permissions" Admin => permissions::list_permissions;
        GET "/permissions/{user}" Owner => permissions::get_permissions;
        PUT "/permissions/{user}/{pattern}" Admin => permissions::grant;
        DELETE "/permissions/{user}/{pattern}" Admin => permissions::revoke;
        PUT "/permissions/{user}/vhosts/{vhost}" Admin
            => permissions::replace_permissions(user, vhost; HostPermissions) -> ChangedUser;
    }
}
