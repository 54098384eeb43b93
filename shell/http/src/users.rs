//! `/api/v1/users`, and what it shares with permissions and tokens. None of these routes needs a
//! running broker.

pub(crate) mod password;
pub(crate) mod permissions;
pub(crate) mod shapes;
pub(crate) mod tokens;

use crate::access::Caller;
use crate::api::{Answer, App, StatusAnswer};
use crate::arguments::{Arguments, Body};
use crate::erased::blocking;
use crate::problem::Problem;
use crate::request::{ApiRequest, next_cursor};
use crate::routes;
use crate::service::router;
use axum::Json;
use axum::extract::Request;
use axum::http::StatusCode;
use packhorse_access::{Channel, Error, ErrorKind, PasswordHash, Principal, Role, Token, Users};
use packhorse_api::users::{ChangedUser, PasswordArguments, User, UserArguments, UserPage};
use packhorse_auth::{Accounts, Edited, hash_comparable_password, hash_password, new_user_id};
use std::io;
use std::sync::Arc;

/// Answers one request about users, permissions or tokens without a server or a login. Returns the
/// status and body.
pub fn offline_request(
    accounts: Accounts,
    method: &str,
    path: &str,
    body: &str,
) -> io::Result<(u16, Vec<u8>)> {
    let request = Request::builder()
        .method(method)
        .uri(path)
        .body(body.to_string())
        .map_err(io::Error::other)?;
    let caller = Caller::new(
        Principal::System,
        Some(Arc::new(accounts)),
        &Channel::default(),
        request.method(),
        request.uri(),
    );

    let app = Arc::new(App::without_shards());
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    runtime.block_on(async {
        let response = router::run_authorized(app, routes::USERS, caller, request).await;
        let (head, body) = response.into_parts();
        let body = axum::body::to_bytes(body, usize::MAX)
            .await
            .map_err(io::Error::other)?;
        Ok((head.status.as_u16(), body.into()))
    })
}

/// Returns the names in the path, and refuses query parameters that are not `known`.
fn names<const N: usize>(request: &ApiRequest, known: &[&str]) -> Result<[String; N], Problem> {
    request.query.allow(known)?;
    request.names()
}

/// Returns the user whom a request names.
fn find(request: &ApiRequest) -> Result<User, Problem> {
    let [name] = &names(request, &[])?;
    let access = request.caller.accounts()?.access();
    let user = access.user(name).ok_or_else(|| Users::not_found(name))?;
    Ok(shapes::report(name, user))
}

fn page(ApiRequest { caller, query, .. }: &ApiRequest) -> Result<UserPage, Problem> {
    query.allow(&["limit", "after"])?;
    let access = caller.accounts()?.access();
    let after = query.get("after").map_or("", String::as_str);
    let mut rest = access
        .users()
        .into_iter()
        .flat_map(Users::iter)
        .skip_while(|(name, _)| *name <= after);
    let users: Vec<_> = rest
        .by_ref()
        .take(query.limit()?)
        .map(|(name, user)| shapes::report(name, user))
        .collect();

    let has_more = rest.next().is_some();
    let next = next_cursor(&users, has_more, |user| &user.name);
    Ok(UserPage { users, next })
}

/// As [`apply`], for a change whose answer names no nodes.
pub(crate) async fn edit<T: Send + 'static>(
    caller: Caller,
    change: impl FnOnce(&mut Users) -> Result<T, Error> + Clone + Send + 'static,
) -> Result<T, Problem> {
    Ok(apply(caller, change).await?.value)
}

/// Applies a change off the HTTP thread, because it may hash a password and waits for the disk. In a
/// cluster, the change and its checks run again if another node's change came first.
async fn apply<T: Send + 'static>(
    caller: Caller,
    change: impl FnOnce(&mut Users) -> Result<T, Error> + Clone + Send + 'static,
) -> Result<Edited<T>, Problem> {
    /// Requests wait here, where a disconnect cancels them, and not each on a thread of its own.
    static TURN: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let turn = TURN.lock().await;
    let run = move || {
        let _turn = turn;
        let accounts = caller.accounts()?;
        Ok(accounts.edit_retrying(|users| {
            caller.check_unchanged(&accounts.access())?;
            let had_admin = has_usable_admin(users);
            let result = change.clone()(users)?;
            if had_admin && !has_usable_admin(users) && *caller.principal() != Principal::System {
                return Err(ErrorKind::Conflict.error(
                    "this is the last administrator who can log in; add another one first",
                ));
            }
            Ok(result)
        })?)
    };

    blocking(run)
        .await
        .ok_or_else(|| ErrorKind::Storage.error("the change was canceled"))?
}

/// Returns whether an administrator can log in over HTTP, where a certificate is not enough.
fn has_usable_admin(users: &Users) -> bool {
    let is_valid = |token: &Token| {
        token
            .expires_ms
            .is_none_or(|at| crate::node::wall_ms() < at)
    };
    users.iter().any(|(_, user)| {
        user.role == Role::Admin && (user.password.is_some() || user.tokens.values().any(is_valid))
    })
}

/// Changes a user who must exist, and returns the result.
async fn edit_user(
    caller: Caller,
    name: String,
    change: impl FnOnce(&mut packhorse_access::User) -> Result<(), Error> + Clone + Send + 'static,
) -> Answer<ChangedUser> {
    let edited = apply(caller, move |users| {
        let user = users.get_mut(&name)?;
        change(user)?;
        Ok(shapes::report(&name, user))
    })
    .await?;
    Ok(changed(edited.value, edited.nodes_behind))
}

/// Hashes a new password. One that is set without a login is usually part of a broker's set-up, and
/// may be set on each node of a future cluster.
fn hash_for(caller: &Principal, user: &str, password: &str) -> Result<PasswordHash, Error> {
    match caller {
        Principal::System | Principal::Guest(_) => hash_comparable_password(user, password),
        _ => hash_password(password),
    }
}

fn changed(user: User, nodes_behind: Vec<String>) -> Json<ChangedUser> {
    Json(ChangedUser { user, nodes_behind })
}

/// List users in name order
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/users",
    params(
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 1000, description = "Page size; 100 by default"),
        ("after" = Option<String>, Query, description = "The `next` value of the previous page"),
    ),
    responses((status = 200, body = UserPage, description = "One page of users"))
))]
pub(crate) async fn list_users(request: ApiRequest) -> Answer<UserPage> {
    page(&request).map(Json)
}

/// Get a user
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/users/{user}",
    params(("user" = String, Path, description = "User name")),
    responses((status = 200, body = User, description = "The user, without secrets"))
))]
pub(crate) async fn get_user(request: ApiRequest) -> Answer<User> {
    find(&request).map(Json)
}

/// Add or change a user
///
/// Omitted fields keep their values, and a new user has no rights without a role or permissions. Adding the first user
/// makes a login necessary. A different password ends the user's connections, console sessions and tokens.
#[cfg_attr(test, utoipa::path(
    put, path = "/api/v1/users/{user}",
    params(
        ("user" = String, Path, description = "User name"),
        ("exists" = Option<bool>, Query, description = "Fail unless the user exists (true) or is new (false)"),
    ),
    request_body = UserArguments,
    responses(
        (status = 200, body = ChangedUser, description = "The change is durable"),
        (status = 201, body = ChangedUser, description = "The user was added and is durable"),
    )
))]
pub(crate) async fn put_user(request: ApiRequest, body: Body) -> StatusAnswer<ChangedUser> {
    let [name] = names(&request, &["exists"])?;
    let exists = request
        .query
        .get("exists")
        .map(|text| text.parse::<bool>())
        .transpose();
    let exists =
        exists.map_err(|_| Problem::bad("invalid-parameter", "exists must be true or false"))?;
    let arguments = UserArguments::parse(body)?;
    request.caller.record_change(shapes::describe(&arguments));

    let caller = request.caller.principal().clone();
    let edited = apply(request.caller, move |users| {
        let (status, user) = if exists.unwrap_or(users.get(&name).is_some()) {
            (StatusCode::OK, users.get_mut(&name)?)
        } else {
            (StatusCode::CREATED, users.add(&name, new_user_id())?)
        };
        shapes::apply(arguments, user, |password| {
            hash_for(&caller, &name, password)
        })?;
        Ok((status, shapes::report(&name, user)))
    })
    .await?;

    let (status, user) = edited.value;
    Ok((status, changed(user, edited.nodes_behind)))
}

/// Remove a user
///
/// This closes the user's connections and revokes its tokens. The last administrator cannot be removed.
#[cfg_attr(test, utoipa::path(
    delete, path = "/api/v1/users/{user}",
    params(("user" = String, Path, description = "User name")),
    responses((status = 200, body = ChangedUser, description = "The removed user"))
))]
pub(crate) async fn delete_user(request: ApiRequest) -> Answer<ChangedUser> {
    let [name] = names(&request, &[])?;
    let edited = apply(request.caller, move |users| {
        Ok(shapes::report(&name, &users.remove(&name)?))
    })
    .await?;
    Ok(changed(edited.value, edited.nodes_behind))
}

/// Change a password
///
/// This ends the user's connections and console sessions, and without `keep_tokens` its tokens.
#[cfg_attr(test, utoipa::path(
    put, path = "/api/v1/users/{user}/password",
    params(("user" = String, Path, description = "User name")),
    request_body = PasswordArguments,
    responses((status = 200, body = ChangedUser, description = "The change is durable"))
))]
pub(crate) async fn set_password(request: ApiRequest, body: Body) -> Answer<ChangedUser> {
    let [name] = names(&request, &[])?;
    let PasswordArguments {
        password,
        keep_tokens,
    } = PasswordArguments::parse(body)?;
    let caller = request.caller.principal().clone();
    edit_user(request.caller, name.clone(), move |user| {
        user.password = Some(hash_for(&caller, &name, &password)?);
        if !keep_tokens {
            user.tokens.clear();
        }
        Ok(())
    })
    .await
}
