//! A user as named fields, each of which can change independently of the others.

use bytes::Bytes;
use packhorse_access::{PasswordHash, Regex, Token, User};
use packhorse_lane::wire::Wire;
use packhorse_model::{Host, Pattern, SortedMap};
use packhorse_sasl::scram::Verifier;

pub(super) type Fields = SortedMap<String, Bytes>;

pub(super) const ID: &str = "id";
const PASSWORD: &str = "password";
const REGEX: &str = "regex";
const EXCLUDED: &str = "excluded";
const TAGS: &str = "tags";

/// Encodes a user as fields. Each right and each token is a field of its own.
pub(super) fn split(user: &User) -> Fields {
    let mut fields = Fields::new();
    let mut set = |name: &str, value: Option<Vec<u8>>| {
        if let Some(value) = value {
            fields.insert(name.into(), value.into());
        }
    };

    set(ID, Some(user.id.encode()));
    set("role", Some(user.role.to_string().encode()));
    set(
        PASSWORD,
        user.password
            .as_ref()
            .map(|hash| (hash.argon2id.clone(), hash.scram.encode()).encode()),
    );
    set(
        "max_connections",
        user.limits.connections.map(|limit| limit.encode()),
    );
    set("max_links", user.limits.links.map(|limit| limit.encode()));
    set("max_queues", user.limits.queues.map(|limit| limit.encode()));
    set(
        "max_channels",
        user.limits.channels.map(|limit| limit.encode()),
    );
    set("default", user.permissions.is_none().then(Vec::new));

    // The default rights get fields too. Otherwise revoking one of them would look like granting
    // all the others.
    let permissions = user
        .permissions
        .clone()
        .unwrap_or_else(|| User::default().effective_permissions());
    for (pattern, rights) in permissions {
        for right in rights.names() {
            set(&format!("{right}:{}", pattern.as_str()), Some(Vec::new()));
        }
    }

    // The prefix of a host has no line break.
    for permission in user.regex_permissions().iter() {
        let prefix = permission.host.prefix();
        for right in permission.rights.names() {
            let name = format!("{REGEX}:{right}:{prefix}\n{}", permission.regex);
            set(&name, Some(Vec::new()));
        }
    }

    for host in user.excluded_hosts() {
        set(&format!("{EXCLUDED}:{}", host.prefix()), Some(Vec::new()));
    }

    if !user.tags().is_empty() {
        set(TAGS, Some(user.tags().to_vec().encode()));
    }

    for (name, token) in &user.tokens {
        set(
            &format!("token:{name}"),
            Some((token.digest, token.expires_ms.map(i64::cast_unsigned)).encode()),
        );
    }
    fields
}

/// Rebuilds a user from its fields, or returns `None` if one is malformed. Unknown fields are
/// ignored.
pub(super) fn join(fields: &Fields) -> Option<User> {
    let mut user = User::default();
    user.permissions = Some(Default::default());
    for (field, value) in fields.iter() {
        match field.split_once(':').unwrap_or((field, "")) {
            (ID, _) => user.id = Wire::decode(value).ok()?,
            (PASSWORD, _) => {
                let (argon2id, scram) = Wire::decode(value).ok()?;
                user.password = Some(PasswordHash {
                    argon2id,
                    scram: Verifier::decode(scram)?,
                });
            }
            ("max_connections", _) => user.limits.connections = Some(Wire::decode(value).ok()?),
            ("max_links", _) => user.limits.links = Some(Wire::decode(value).ok()?),
            ("max_queues", _) => user.limits.queues = Some(Wire::decode(value).ok()?),
            ("max_channels", _) => user.limits.channels = Some(Wire::decode(value).ok()?),
            (EXCLUDED, prefix) => {
                // Concurrent additions can exceed the limit, as they can that on tokens.
                let _ = user.exclude_from(Host::of(prefix));
            }
            (TAGS, _) => user.set_tags(Wire::decode(value).ok()?).ok()?,
            (REGEX, grant) => {
                let (right, scope) = grant.split_once(':')?;
                let (prefix, expression) = scope.split_once('\n')?;
                if let Ok(right) = right.parse() {
                    // Concurrent additions can exceed the limit, as they can that on tokens.
                    let _ = user.grant_regex(Host::of(prefix), Regex::stored(expression), right);
                }
            }
            ("token", name) => {
                let (digest, expires_ms): (_, Option<u64>) = Wire::decode(value).ok()?;
                // Concurrent additions can exceed the limit on tokens. Every node then leaves out
                // the same ones.
                let _ = user.add_token(
                    name,
                    Token {
                        digest,
                        expires_ms: expires_ms.map(u64::cast_signed),
                    },
                );
            }
            (right, pattern) => {
                if let (Ok(right), Ok(pattern)) = (right.parse(), Pattern::new(pattern)) {
                    user.grant(pattern, right).ok()?;
                }
            }
        }
    }

    let has_default_rights = fields.contains_key("default")
        && user.regex_permissions().is_empty()
        && user.permissions == Some(User::default().effective_permissions());
    if has_default_rights {
        user.permissions = None;
    }
    user.role = <&str>::decode(fields.get("role")?).ok()?.parse().ok()?;
    Some(user)
}

#[cfg(test)]
mod tests {
    use super::*;
    use packhorse_access::Role;

    #[test]
    fn exclusions_and_the_channel_limit_have_stable_fields() {
        let mut user = User::default();
        user.clear_permissions();
        user.limits.channels = Some(2);
        for prefix in ["", "vhost:shop."] {
            user.exclude_from(Host::of(prefix)).unwrap();
        }

        let fields = split(&user);
        assert_eq!(
            Vec::from_iter(fields.keys()),
            [
                "excluded:",
                "excluded:vhost:shop.",
                "id",
                "max_channels",
                "role"
            ]
        );
        assert_eq!(join(&fields), Some(user));
    }

    #[test]
    fn regular_expressions_and_tags_have_stable_fields() {
        let mut user = User::default();
        let regex = Regex::new("^(?!a:b)\n?").unwrap();
        user.grant_regex(Host::of("vhost:shop."), regex, "route".parse().unwrap())
            .unwrap();
        user.set_tags(vec!["monitoring".into()]).unwrap();
        user.role = Role::Admin;

        let fields = split(&user);
        assert_eq!(
            Vec::from_iter(fields.keys()),
            ["id", "regex:route:vhost:shop.\n^(?!a:b)\n?", "role", "tags"]
        );
        assert_eq!(join(&fields), Some(user));
    }
}
