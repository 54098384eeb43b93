//! Converts users between the API's types and the stored ones.

use crate::arguments::Arguments;
use packhorse_access::{Error, ErrorKind};
use packhorse_api::users::{PasswordArguments, Permission, Token, User, UserArguments};
use packhorse_auth::hash_password;
use packhorse_model::Pattern;
use std::collections::BTreeMap;

pub(super) fn report(name: &str, user: &packhorse_access::User) -> User {
    let permissions = user.effective_permissions().into_iter();
    User {
        name: name.into(),
        role: user.role.to_string(),
        has_password: user.password.is_some(),
        permissions: permissions
            .map(|(pattern, rights)| Permission {
                pattern: pattern.spelling(),
                rights: rights.names(),
            })
            .collect(),
        default_permissions: user.has_default_permissions(),
        max_connections: user.limits.connections,
        max_links: user.limits.links,
        max_queues: user.limits.queues,
        tokens: user
            .tokens
            .iter()
            .map(|(name, token)| Token {
                name: name.clone(),
                expires_ms: token.expires_ms,
            })
            .collect(),
    }
}

pub(super) fn patterns(text: &str) -> Result<Vec<Pattern>, Error> {
    Pattern::parse_list(text).map_err(|error| ErrorKind::Invalid.error(error.to_string()))
}

impl Arguments for UserArguments {
    const SECRET: &[&str] = &["password"];
    const RULES: &[(&str, &str)] = &[
        ("password", "a string or null"),
        ("role", "admin, viewer or user"),
        (
            "permissions",
            "a list of objects with a pattern and a list of rights",
        ),
        ("max_connections", "a whole number or null"),
        ("max_links", "a whole number or null"),
        ("max_queues", "a whole number or null"),
    ];
}

/// Describes a change for the audit line.
pub(super) fn describe(arguments: &UserArguments) -> String {
    let password = arguments
        .password
        .as_ref()
        .map(|password| password.as_ref().map(|_| "(hidden)".into()));
    serde_json::to_string(&UserArguments {
        password,
        ..arguments.clone()
    })
    .expect("all keys are strings")
}

pub(crate) fn apply(
    arguments: UserArguments,
    user: &mut packhorse_access::User,
) -> Result<(), Error> {
    if let Some(role) = arguments.role {
        user.role = role.parse()?;
    }
    if let Some(permissions) = arguments.permissions {
        user.permissions = Some(BTreeMap::new());
        for permission in permissions {
            let rights = permission.rights.join(",").parse()?;
            for pattern in patterns(&permission.pattern)? {
                user.grant(pattern, rights)?;
            }
        }
    }

    user.limits.connections = arguments.max_connections.unwrap_or(user.limits.connections);
    user.limits.links = arguments.max_links.unwrap_or(user.limits.links);
    user.limits.queues = arguments.max_queues.unwrap_or(user.limits.queues);
    if let Some(password) = arguments.password {
        user.password = password.as_deref().map(hash_password).transpose()?;
    }
    Ok(())
}

impl Arguments for PasswordArguments {
    const SECRET: &[&str] = &["password"];
    const RULES: &[(&str, &str)] = &[("password", "a string")];
}
