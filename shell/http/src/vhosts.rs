//! `/api/v1/vhosts`.

use crate::access::Caller;
use crate::api::{Answer, App, Shared, StatusAnswer, created_if, refusal};
use crate::arguments::{Arguments, Body};
use crate::forwards::{ask, ask_as};
use crate::problem::Problem;
use crate::request::{ApiRequest, next_cursor};
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use futures_util::future::try_join_all;
use packhorse_access::{Role, Users};
use packhorse_api::routing::{Vhost, VhostArguments, VhostPage};
use packhorse_broker::{Command, HostMetadata, Reply, RoutingCommand, RoutingReply, VirtualHost};
use packhorse_model::{FullName, Host, host_prefix};

/// Deletions in flight on each shard. They share flushes.
const CONCURRENT: usize = 256;
/// Maximum attempts at a forced deletion. While a host's queues are being deleted, its clients,
/// schedules and dead letters can create new ones.
const MAX_ATTEMPTS: usize = 20;

impl Arguments for VhostArguments {
    const RULES: &[(&str, &str)] = &[
        ("max_connections", "a whole number or null"),
        ("max_queues", "a whole number or null"),
        ("default_queue_type", "classic, quorum or null"),
        ("description", "a string"),
        ("tags", "a list of strings"),
    ];
}

pub(crate) fn definition(name: String, given: &VhostArguments) -> VirtualHost {
    VirtualHost {
        name,
        max_connections: given.max_connections,
        max_queues: given.max_queues,
        default_queue_type: given
            .default_queue_type
            .clone()
            .filter(|kind| kind != "classic"),
        metadata: HostMetadata {
            description: given.description.clone(),
            tags: given.tags.clone(),
        },
    }
}

/// Returns the arguments that give a host its present settings.
pub(crate) fn arguments(host: &VirtualHost) -> VhostArguments {
    VhostArguments {
        max_connections: host.max_connections,
        max_queues: host.max_queues,
        default_queue_type: host.default_queue_type.clone(),
        description: host.metadata.description.clone(),
        tags: host.metadata.tags.clone(),
    }
}

fn shape(host: VirtualHost) -> Vhost {
    Vhost {
        prefix: host_prefix(&host.name),
        name: host.name,
        max_connections: host.max_connections,
        max_queues: host.max_queues,
        default_queue_type: host.default_queue_type,
        description: host.metadata.description,
        tags: host.metadata.tags,
    }
}

pub(crate) async fn all(app: &App) -> Result<Vec<VirtualHost>, Problem> {
    let RoutingReply::Hosts(hosts) = ask(app, RoutingCommand::HostList).await? else {
        return Err(Problem::unexpected_reply());
    };
    Ok(hosts)
}

/// Checks that the caller may see a virtual host. An administrator also sees and manages those from
/// which it is excluded.
pub(crate) fn check_visible(app: &App, caller: &Caller, prefix: &str) -> Result<(), Problem> {
    let access = app.node.access();
    if access.role(caller.principal()) != Some(Role::Admin) {
        access.authorize_host(caller.principal(), prefix)?;
    }
    Ok(())
}

async fn change(app: &App, caller: &Caller, command: RoutingCommand) -> StatusAnswer<Vhost> {
    let RoutingReply::Host(host, is_new) = ask_as(app, caller, command).await? else {
        return Err(Problem::unexpected_reply());
    };
    created_if(is_new, shape(host))
}

/// List virtual hosts in name order
///
/// A user sees those in which it has a right.
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/vhosts",
    params(
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 1000, description = "Page size; 100 by default"),
        ("after" = Option<String>, Query, description = "The `next` value of the previous page"),
    ),
    responses((status = 200, body = VhostPage, description = "One page of virtual hosts"))
))]
pub(crate) async fn list_vhosts(
    State(app): Shared,
    ApiRequest { caller, query, .. }: ApiRequest,
) -> Answer<VhostPage> {
    query.allow(&["limit", "after"])?;
    let all = all(&app).await?.into_iter().map(shape);
    let mut rest = all.filter(|host| {
        Some(&host.name) > query.get("after") && check_visible(&app, &caller, &host.prefix).is_ok()
    });
    let vhosts = Vec::from_iter(rest.by_ref().take(query.limit()?));
    let has_more = rest.next().is_some();
    let next = next_cursor(&vhosts, has_more, |host| &host.name);
    Ok(Json(VhostPage { vhosts, next }))
}

/// Create a virtual host, or replace its settings
#[cfg_attr(test, utoipa::path(
    put, path = "/api/v1/vhosts/{name}",
    params(("name" = String, Path, description = "Name of the virtual host, percent-encoded")),
    request_body = VhostArguments,
    responses(
        (status = 200, body = Vhost, description = "The limits were replaced"),
        (status = 201, body = Vhost, description = "The virtual host was created and is durable"),
    )
))]
pub(crate) async fn put_vhost(
    State(app): Shared,
    request: ApiRequest,
    content: Body,
) -> StatusAnswer<Vhost> {
    request.query.allow(&[])?;
    let host = definition(request.name()?, &VhostArguments::parse(content)?);
    change(&app, &request.caller, RoutingCommand::HostPut(host)).await
}

/// Delete a virtual host
///
/// This closes its connections, and removes its exchanges, schedules, waiting messages and forwarding rules, and the
/// users' permissions in it.
#[cfg_attr(test, utoipa::path(
    delete, path = "/api/v1/vhosts/{name}",
    params(
        ("name" = String, Path, description = "Name of the virtual host, percent-encoded"),
        ("force" = Option<bool>, Query, description = "Delete its queues too, with their messages"),
    ),
    responses((status = 200, body = Vhost, description = "The deletion is durable"))
))]
pub(crate) async fn delete_vhost(State(app): Shared, request: ApiRequest) -> StatusAnswer<Vhost> {
    request.query.allow(&["force"])?;
    let name = request.name()?;
    let caller = &request.caller;
    let prefix = host_prefix(&name);
    let is_forced = request.query.flag("force")? && !Host::of(&prefix).is_default();

    let mut attempts = 0;
    let answer = loop {
        // The first attempt comes before any queue is deleted, because it may be refused for
        // another reason.
        attempts += 1;
        match change(&app, caller, RoutingCommand::HostDelete(name.clone())).await {
            Err(problem)
                if is_forced
                    && problem.status == StatusCode::CONFLICT
                    && attempts < MAX_ATTEMPTS => {}
            result => break result?,
        }

        check_none_in_doubt(&app, &prefix).await?;
        while delete_queues(&app, caller, &prefix).await? {}
    };

    if !app.node.access().is_open() {
        let revoke = move |users: &mut Users| revoke_permissions(users, &prefix);
        crate::users::edit(request.caller, revoke).await?;
    }
    Ok(answer)
}

/// Removes all permissions in a deleted virtual host, which would otherwise apply to a later one of
/// the same name.
fn revoke_permissions(users: &mut Users, prefix: &str) -> Result<(), packhorse_access::Error> {
    let names: Vec<_> = users.iter().map(|(name, _)| name.to_owned()).collect();
    for name in names {
        users.get_mut(&name)?.clear_permissions_in(Host::of(prefix));
    }
    Ok(())
}

/// Fails if a prepared branch has work in a virtual host. A deletion would stop at that queue, and
/// leave the host without its other ones.
async fn check_none_in_doubt(app: &App, prefix: &str) -> Result<(), Problem> {
    let mut after = Some(prefix.to_owned());
    while after.is_some() {
        let command = Command::QueueList {
            after,
            limit: CONCURRENT,
        };

        let mut ends_of_full_pages = Vec::new();
        for reply in app.ask_each(command).await? {
            let Reply::Queues(mut page) = reply else {
                return Err(refusal(reply));
            };
            page.queues
                .retain(|queue| FullName::parse(&queue.name).is_in(prefix));

            for queue in &page.queues {
                if queue.counters.prepared_in + queue.counters.prepared_out > 0 {
                    let detail = format!(
                        "queue {:?} holds work of branches in doubt; decide them first",
                        queue.name
                    );
                    return Err(Problem::new(StatusCode::CONFLICT, "queue-in-doubt", detail));
                }
            }
            if let Some(last) = page.queues.get(CONCURRENT - 1) {
                ends_of_full_pages.push(last.name.clone());
            }
        }
        after = ends_of_full_pages.into_iter().min();
    }
    Ok(())
}

/// Deletes the first queues of a virtual host. Returns whether there may be more.
async fn delete_queues(app: &App, caller: &Caller, prefix: &str) -> Result<bool, Problem> {
    // An administrator may delete a host even if it has no rights on the queues.
    let access = app.node.access();
    let account = access.account(caller.principal()).ok().flatten();
    let is_excluded = account.is_some_and(|user| user.is_excluded_from(Host::of(prefix)));

    let mut deletions = Vec::new();
    let command = Command::QueueList {
        after: Some(prefix.into()),
        limit: CONCURRENT,
    };

    for reply in app.ask_each(command).await? {
        let Reply::Queues(page) = reply else {
            return Err(refusal(reply));
        };

        let names = page
            .queues
            .into_iter()
            .map(|queue| queue.name)
            .filter(|name| FullName::parse(name).is_in(prefix));

        for name in names {
            let command = RoutingCommand::QueueDelete {
                name,
                if_unused: false,
                if_empty: false,
            };
            deletions.push(async move {
                if is_excluded {
                    ask(app, command).await
                } else {
                    ask_as(app, caller, command).await
                }
            });
        }
    }
    Ok(try_join_all(deletions).await?.len() >= CONCURRENT)
}
