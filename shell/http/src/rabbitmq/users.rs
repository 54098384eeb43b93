//! `/api/users`, `/api/user-limits` and `/api/whoami`.

use super::{Call, permissions};
use crate::problem::Problem;
use crate::routes;
use axum::http::StatusCode;
use packhorse_access::{MONITORING_TAG, PasswordHash, Role};
use packhorse_api::users::{User, UserArguments, split_tags};
use packhorse_import::rabbitmq::{HIDDEN_HASH, NO_HTTP_TAG, is_management_tag, stored_tags};
use serde_json::{Value, json};

const ADMINISTRATOR: &str = "administrator";
const MAX_CONNECTIONS: &str = "max-connections";
const MAX_CHANNELS: &str = "max-channels";

/// Returns a user's tags. The role decides about those that stand for one.
fn show_tags(role: Role, stored: &[String]) -> Vec<&str> {
    let mut tags: Vec<_> = stored.iter().map(String::as_str).collect();
    tags.retain(|tag| *tag != ADMINISTRATOR || role == Role::Admin);

    // RabbitMQ marks the users who may use its API, and Packhorse those who may not.
    let is_kept_out = tags.contains(&NO_HTTP_TAG);
    let has_management_tag = tags.iter().copied().any(is_management_tag);
    if !has_management_tag {
        tags.retain(|tag| *tag != NO_HTTP_TAG);
    }

    let of_role = match role {
        Role::Admin => ADMINISTRATOR,
        Role::Viewer | Role::Monitor => MONITORING_TAG,
        Role::User if is_kept_out || has_management_tag => return tags,
        Role::User => "management",
    };
    if !tags.contains(&of_role) {
        tags.insert(0, of_role);
    }
    tags
}

pub(super) fn role_of(user: &User) -> Role {
    user.role.parse().unwrap_or_default()
}

fn show_limits(user: &User) -> Value {
    let mut shown = json!({});
    if let Some(limit) = user.max_connections {
        shown[MAX_CONNECTIONS] = limit.into();
    }
    if let Some(limit) = user.max_channels {
        shown[MAX_CHANNELS] = limit.into();
    }
    shown
}

/// No route reveals a password's hash, so the field only says whether there is one.
pub(super) fn show(user: &User) -> Value {
    json!({
        "name": user.name,
        "password_hash": if user.has_password { HIDDEN_HASH } else { "" },
        "hashing_algorithm": "rabbit_password_hashing_sha256",
        "tags": show_tags(role_of(user), &user.tags),
        "limits": show_limits(user),
    })
}

pub(super) fn whoami(call: &Call) -> Value {
    let access = call.app().node.access();
    let principal = call.caller.principal();
    let account = access.account(principal).ok().flatten();
    let stored = account.map(|user| user.tags()).unwrap_or_default();

    let tags = show_tags(call.role().unwrap_or_default(), stored);
    json!({ "name": principal.user().map_or("guest", |name| name), "tags": tags })
}

/// Returns the user with this name, or else all users.
pub(super) async fn fetch(call: &Call, name: Option<&str>) -> Result<Vec<User>, Problem> {
    match name {
        Some(name) => Ok(vec![call.get(routes::get_user(name)).await?]),
        None => call.list(routes::list_users(), "").await,
    }
}

/// Returns `None` if there is no such user.
pub(super) async fn find(call: &Call, name: &str) -> Result<Option<User>, Problem> {
    match call.get(routes::get_user(name)).await {
        Err(problem) if problem.status == StatusCode::NOT_FOUND => Ok(None),
        result => result.map(Some),
    }
}

pub(super) async fn get(call: &Call, name: &str) -> Result<Value, Problem> {
    Ok(show(&call.get(routes::get_user(name)).await?))
}

pub(super) async fn list(call: &Call) -> Result<Vec<Value>, Problem> {
    Ok(fetch(call, None).await?.iter().map(show).collect())
}

pub(super) async fn without_permissions(call: &Call) -> Result<Vec<Value>, Problem> {
    let mut users = fetch(call, None).await?;
    users.retain(|user| !permissions::has_any(user));
    Ok(users.iter().map(show).collect())
}

fn invalid(detail: impl Into<String>) -> Problem {
    Problem::bad("invalid-argument", detail)
}

/// Reads tags, which are a list or one comma-separated string.
pub(super) fn read_tags(value: &Value) -> Result<Vec<String>, Problem> {
    match value {
        Value::String(text) => Ok(split_tags(text)),
        other => serde_json::from_value(other.clone())
            .map_err(|_| invalid("tags must be a list of strings, or a comma-separated string")),
    }
}

/// Reads the password or its hash. As in RabbitMQ, a body without either removes the password.
fn read_password(body: &Value) -> Result<UserArguments, Problem> {
    let given = |field: &str| match &body[field] {
        Value::Null => Ok(""),
        Value::String(text) => Ok(text.as_str()),
        _ => Err(invalid(format!("{field} must be a string"))),
    };

    let mut arguments = UserArguments::default();
    match (given("password")?, given("password_hash")?) {
        ("", "") => arguments.password = Some(None),
        (password, "" | HIDDEN_HASH) if !password.is_empty() => {
            arguments.password = Some(Some(password.into()));
        }
        // A tool has read the user, and writes it back.
        ("", HIDDEN_HASH) => {}
        ("", hash) => {
            let algorithm = given("hashing_algorithm")?;
            if algorithm.to_ascii_lowercase().ends_with("md5") {
                return Err(invalid(
                    "hashing_algorithm must be SHA-256 or SHA-512, got MD5",
                ));
            }
            arguments.password_hash = Some(format!("{}{hash}", PasswordHash::IMPORTED));
        }
        _ => return Err(invalid("give either password or password_hash")),
    }
    Ok(arguments)
}

/// Reads the body of a request that puts a user.
pub(super) fn read(body: &Value) -> Result<UserArguments, Problem> {
    let tags = read_tags(&body["tags"])?;
    let is_admin = tags.iter().any(|tag| tag == ADMINISTRATOR);
    let role = if is_admin { Role::Admin } else { Role::User };

    let mut arguments = read_password(body)?;
    arguments.role = Some(role.to_string());
    arguments.tags = Some(stored_tags(&tags));

    for (name, value) in body["limits"].as_object().into_iter().flatten() {
        apply_limit(&mut arguments, name, super::call::read_limit(name, value)?)?;
    }
    Ok(arguments)
}

pub(super) async fn put(call: &Call, name: &str, body: &Value) -> Result<StatusCode, Problem> {
    let mut arguments = read(body)?;
    let is_admin = arguments.role == Some(Role::Admin.to_string());
    let has_password =
        arguments.password_hash.is_some() || matches!(arguments.password, Some(Some(_)));
    if call.app().node.access().is_open() && !(is_admin && has_password) {
        return Err(invalid(
            "the first user makes a login necessary, so it must be an administrator with a password",
        ));
    }

    let old = find(call, name).await?;
    // A viewer or monitor is shown with the tag monitoring, and keeps its role while it has that tag.
    let is_read_only = old.as_ref().is_some_and(|old| role_of(old).is_read_only());
    if is_read_only && !is_admin {
        if arguments
            .tags
            .iter()
            .flatten()
            .any(|tag| tag == MONITORING_TAG)
        {
            arguments.role = None;
        } else {
            arguments.permissions = Some(Vec::new());
        }
    }

    let request = routes::put_user(name).query("exists", &old.is_some().to_string());
    call.client.execute(request.json(&arguments)).await
}

pub(super) async fn delete(call: &Call, name: &str) -> Result<StatusCode, Problem> {
    call.client.execute(routes::delete_user(name)).await
}

/// Removes the users that the body lists. It ignores those that do not exist.
pub(super) async fn delete_many(call: &Call) -> Result<StatusCode, Problem> {
    let names: Vec<String> = serde_json::from_value(call.body["users"].clone())
        .map_err(|_| invalid("users must be a list of names"))?;

    for name in names {
        if let Err(problem) = delete(call, &name).await
            && problem.status != StatusCode::NOT_FOUND
        {
            return Err(problem);
        }
    }
    Ok(StatusCode::OK)
}

pub(super) async fn limits(call: &Call, name: Option<&str>) -> Result<Vec<Value>, Problem> {
    let mut users = fetch(call, name).await?;
    users.retain(|user| user.max_connections.is_some() || user.max_channels.is_some());

    let show = |user: &User| json!({ "user": user.name, "value": show_limits(user) });
    Ok(users.iter().map(show).collect())
}

fn apply_limit(
    arguments: &mut UserArguments,
    name: &str,
    limit: Option<u32>,
) -> Result<(), Problem> {
    match name {
        MAX_CONNECTIONS => arguments.max_connections = Some(limit),
        MAX_CHANNELS => arguments.max_channels = Some(limit),
        _ => return Err(invalid(format!("a user has no limit {name:?}"))),
    }
    Ok(())
}

/// Sets a limit, or lifts it.
pub(super) async fn set_limit(
    call: &Call,
    user: &str,
    name: &str,
    limit: Option<u32>,
) -> Result<StatusCode, Problem> {
    let mut arguments = UserArguments::default();
    apply_limit(&mut arguments, name, limit)?;

    let request = routes::put_user(user).query("exists", "true");
    call.client.execute(request.json(&arguments)).await
}
