//! `/api/permissions`: a user's rights in a virtual host as three regular expressions.

use super::patterns::to_regex;
use super::users::{self, role_of};
use super::{Call, hosts};
use crate::problem::Problem;
use crate::routes;
use axum::http::StatusCode;
use packhorse_access::{Regex, Role};
use packhorse_api::users::{HostPermissions, User};
use packhorse_import::rabbitmq::permissions::{
    DEFAULT_EXCHANGE, FIELDS, Grants, NO_NAME, excluding, split_exclusion, withhold,
};
use packhorse_model::{FullName, Pattern};
use serde_json::{Value, json};

const EVERY_NAME: &str = ".*";

/// One of a user's permissions in a virtual host.
struct Grant<'a> {
    expression: String,
    /// The pattern without the host's prefix, if the permission has one.
    pattern: Option<String>,
    rights: &'a [String],
}

impl Grant<'_> {
    fn has(&self, right: &str) -> bool {
        self.rights.iter().any(|own| own == right)
    }
}

fn grants_in<'a>(user: &'a User, host: &str) -> Vec<Grant<'a>> {
    let mut grants = Vec::new();
    for permission in &user.permissions {
        for pattern in Pattern::parse_list(&permission.pattern).unwrap_or_default() {
            let name = FullName::parse(pattern.as_str());
            if name.host().name() == host {
                grants.push(Grant {
                    expression: to_regex(name.local()),
                    pattern: Some(name.local().into()),
                    rights: &permission.rights,
                });
            }
        }
    }

    for permission in &user.regex_permissions {
        if permission.vhost == host {
            grants.push(Grant {
                expression: permission.regex.clone(),
                pattern: None,
                rights: &permission.rights,
            });
        }
    }
    grants
}

/// Returns one expression for the names of all the grants.
fn unite<'a, 'user: 'a>(grants: impl Iterator<Item = &'a Grant<'user>>) -> String {
    let mut expressions: Vec<_> = grants.map(|grant| grant.expression.as_str()).collect();
    expressions.retain(|expression| *expression != NO_NAME);

    match expressions[..] {
        [] => String::new(),
        [only] => only.into(),
        _ if expressions.contains(&EVERY_NAME) => EVERY_NAME.into(),
        _ => format!("(?:{})", expressions.join(")|(?:")),
    }
}

/// Returns the expression `write`. It matches the default exchange only if the user may send to
/// every queue.
fn show_write(grants: &[Grant<'_>]) -> String {
    let has_send_on = |pattern: &str| {
        let is_it = |grant: &Grant<'_>| grant.pattern.as_deref() == Some(pattern);
        grants.iter().any(|grant| is_it(grant) && grant.has("send"))
    };
    let sends_to_all = has_send_on("#") || has_send_on(DEFAULT_EXCHANGE);

    let others = unite(grants.iter().filter(|grant| {
        grant.pattern.as_deref() != Some(DEFAULT_EXCHANGE)
            && (grant.has("send") || grant.has("route"))
    }));
    let matches_default =
        !others.is_empty() && Regex::stored(&others).is_match(DEFAULT_EXCHANGE) == Ok(true);

    match (sends_to_all, matches_default) {
        (false, true) => excluding(&[DEFAULT_EXCHANGE], &others),
        (true, false) if others.is_empty() => to_regex(DEFAULT_EXCHANGE),
        (true, false) => format!("{}|(?:{others})", to_regex(DEFAULT_EXCHANGE)),
        _ => others,
    }
}

/// Returns a user's permission in a host, if it has any. An expression leaves out the names on which
/// the user has only a part of what RabbitMQ means by it.
fn show(user: &User, host: &str) -> Option<Value> {
    let [configure, write, read] = match role_of(user) {
        Role::Admin if user.excluded_vhosts.iter().any(|name| name == host) => return None,
        Role::Admin => [EVERY_NAME; 3].map(String::from),
        Role::Viewer => Default::default(),
        _ => {
            let grants = grants_in(user, host);
            if grants.is_empty() {
                return None;
            }

            let configures = |grant: &&Grant<'_>| grant.has("create") && grant.has("delete");
            [
                unite(grants.iter().filter(configures)),
                show_write(&grants),
                unite(grants.iter().filter(|grant| grant.has("receive"))),
            ]
        }
    };

    Some(json!({
        "user": user.name,
        "vhost": host,
        "configure": configure,
        "write": write,
        "read": read,
    }))
}

pub(super) fn has_any(user: &User) -> bool {
    !user.permissions.is_empty() || !user.regex_permissions.is_empty()
}

/// Lists the permissions in one host or all, of one user or all.
pub(super) async fn list(
    call: &Call,
    host: Option<&str>,
    user: Option<&str>,
) -> Result<Vec<Value>, Problem> {
    let users = users::fetch(call, user).await?;
    let hosts = hosts::fetch(call, host).await?;

    let mut permissions = Vec::new();
    for user in &users {
        permissions.extend(hosts.iter().filter_map(|host| show(user, &host.name)));
    }
    Ok(permissions)
}

pub(super) async fn get(call: &Call, host: &str, user: &str) -> Result<Value, Problem> {
    let missing = || {
        let detail = format!("user {user:?} has no permission in the virtual host {host:?}");
        Problem::not_found("permission-not-found", detail)
    };
    let mut found = list(call, Some(host), Some(user)).await?;
    found.pop().ok_or_else(missing)
}

fn invalid(detail: String) -> Problem {
    Problem::bad("invalid-argument", detail)
}

/// Translates the three expressions of a body.
pub(super) fn read(host: &str, body: &Value) -> Result<HostPermissions, Problem> {
    let mut grants = Grants::default();
    for field in FIELDS {
        let expression = body[field]
            .as_str()
            .ok_or_else(|| invalid(format!("{field} must be a regular expression, or empty")))?;
        grants
            .add(host, field, expression)
            .map_err(|why| invalid(format!("{field}: {why}")))?;
    }
    grants.admit_to(host);

    let lists = json!({ "permissions": grants.patterns, "regex_permissions": grants.regexes });
    serde_json::from_value(lists).map_err(crate::service::unreadable)
}

/// Fails if the user's role gives more than the permission in `body`, which would then not hold.
fn check_role(user: &User, body: &Value) -> Result<(), Problem> {
    let matches_all = |field: &str| {
        let expression = body[field].as_str().unwrap_or_default();
        !expression.is_empty() && Regex::stored(expression).matches_all_with_prefix("") == Ok(true)
    };

    match role_of(user) {
        Role::User => Ok(()),
        Role::Admin if FIELDS.into_iter().all(matches_all) => Ok(()),
        role => Err(invalid(format!(
            "user {:?} has the role {role}, whose rights in a virtual host cannot be narrowed; use \
             another user for these permissions",
            user.name
        ))),
    }
}

/// Returns the permission in `body` without the exchanges that an import has withheld from the user.
/// Those stand for topic permissions, which outlast a new permission in RabbitMQ.
fn keep_exclusions(user: &User, host: &str, body: &Value) -> Value {
    let mut narrowed = body.clone();
    for grant in grants_in(user, host) {
        let Some((names, _)) = split_exclusion(&grant.expression) else {
            continue;
        };

        // `show_write` excludes the default exchange in the same way, but it has no topics.
        let mut exchanges = Vec::from_iter(names.iter().map(String::as_str));
        exchanges.retain(|name| *name != DEFAULT_EXCHANGE);

        for (right, field) in [("send", "write"), ("route", "write"), ("receive", "read")] {
            if grant.has(right)
                && let Some(expression) = narrowed[field].as_str()
            {
                narrowed[field] = withhold(&exchanges, expression).into();
            }
        }
    }
    narrowed
}

pub(super) async fn put(
    call: &Call,
    host: &str,
    name: &str,
    body: &Value,
) -> Result<StatusCode, Problem> {
    let Some(user) = users::find(call, name).await? else {
        return Err(invalid(format!("there is no user {name:?}")));
    };
    if let Err(mut problem) = call.qualify(host, "").await {
        if problem.status == StatusCode::NOT_FOUND {
            problem = invalid(format!("there is no virtual host {host:?}"));
        }
        return Err(problem);
    }

    // Compiling expressions takes time, which only an administrator may ask for.
    call.require_admin()?;
    let permissions = read(host, &keep_exclusions(&user, host, body))?;
    check_role(&user, body)?;

    let request = routes::replace_permissions(name, host).json(&permissions);
    call.client.execute(request).await?;
    Ok(match show(&user, host) {
        Some(_) => StatusCode::OK,
        None => StatusCode::CREATED,
    })
}

pub(super) async fn delete(call: &Call, host: &str, name: &str) -> Result<StatusCode, Problem> {
    call.require_admin()?;
    get(call, host, name).await?;

    let user = call.get(routes::get_user(name)).await?;
    if role_of(&user) == Role::Viewer {
        return Err(invalid(format!(
            "user {name:?} has the role viewer, which can browse in every virtual host; change its role"
        )));
    }

    let request = routes::replace_permissions(name, host).json(&HostPermissions::default());
    call.client.execute(request).await
}

pub(super) fn topics_unsupported() -> Problem {
    super::unsupported(
        "topic permissions are not supported, because rights cannot depend on routing keys; give \
         the user an exchange of its own, and bind that to the shared one",
    )
}

pub(super) fn no_topic_permission() -> Problem {
    Problem::not_found("not-found", "there are no topic permissions")
}
