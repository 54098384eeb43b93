//! Users and their permissions. A regular expression that no pattern can express grants less, never
//! more.

use super::{Translator, host, list, text};
use packhorse_model::{FullName, Pattern, host_prefix};
use regex_lite::Regex;
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub(super) const PREDEFINED: [&str; 5] = [
    "amq.direct",
    "amq.fanout",
    "amq.topic",
    "amq.headers",
    "amq.match",
];
/// The name by which a permission refers to the default exchange.
const DEFAULT_EXCHANGE: &str = "amq.default";
const FIELDS: [&str; 3] = ["configure", "write", "read"];

pub(super) fn translate(translator: &mut Translator<'_>, root: &Value, user: &Value) {
    let name = text(&user["name"]);
    let what = format!("user {name:?}");
    if name == "guest" {
        return translator
            .omit(&what, "RabbitMQ admits it only on loopback; `packhorse user add guest` admits it from anywhere");
    }

    // The tags are either a list or one comma-separated string.
    let mut tags = Vec::from_iter(
        list(&user["tags"])
            .iter()
            .map(text)
            .chain(text(&user["tags"]).split(','))
            .map(str::trim),
    );
    tags.retain(|tag| !matches!(*tag, "" | "management"));

    let mut fields = json!({
        "name": name,
        "password": user["password"],
        "max_connections": user["limits"]["max-connections"].as_u64(),
    });
    match text(&user["password_hash"]) {
        "" => {}
        _ if text(&user["hashing_algorithm"]).ends_with("md5") => {
            translator.omit(&what, "its MD5 hash is left out; set a password")
        }
        hash => fields["password_hash"] = format!("$rabbitmq${hash}").into(),
    }
    if user["limits"]["max-channels"].is_u64() {
        translator.omit(&what, "max-channels is left out; see max_links");
    }

    // A later permission replaces an earlier one for the same host.
    let own = list(&root["permissions"])
        .iter()
        .filter(|permission| permission["user"] == name);
    let by_host = BTreeMap::from_iter(own.map(|permission| (host(permission), permission)));

    if tags.contains(&"administrator") {
        fields["role"] = "admin".into();
        translator.omit(
            &what,
            "as an administrator, it has every right in every vhost, whatever its permissions were",
        );
    } else {
        for tag in &tags {
            translator.omit(
                &what,
                &format!("the tag {tag} is left out; the roles are user, viewer and admin"),
            );
        }
        fields["permissions"] = by_host
            .values()
            .flat_map(|permission| grants(translator, root, permission))
            .collect();
    }
    translator.define("user", name.into(), &what, &fields);
}

/// Translates a user's permission in one virtual host into grants. Each of its three regular
/// expressions becomes an equivalent pattern, or else the matching names in this file.
fn grants(translator: &mut Translator<'_>, root: &Value, permission: &Value) -> Vec<Value> {
    let prefix = host_prefix(host(permission));
    let mut grants = Vec::new();
    let topics = list(&root["topic_permissions"])
        .iter()
        .filter(|topic| topic["user"] == permission["user"] && host(topic) == host(permission));

    for field in FIELDS
        .into_iter()
        .filter(|field| !matches!(text(&permission[field]), "" | "^$"))
    {
        let what = format!(
            "permission {field} of user {:?} in vhost {:?}",
            text(&permission["user"]),
            host(permission)
        );

        // Leave out the exchanges on which a topic permission allows only some routing keys.
        let is_limited = |topic: &&Value| {
            topic[field]
                .as_str()
                .is_some_and(|keys| exact_pattern(keys).as_deref() != Some("#"))
        };
        let withheld = Vec::from_iter(
            topics
                .clone()
                .filter(is_limited)
                .map(|topic| text(&topic["exchange"])),
        );
        for name in &withheld {
            let why = format!(
                "exchange {name:?} is left out, because rights cannot depend on routing keys"
            );
            translator.omit(&what, &why);
        }

        let expression = text(&permission[field]);
        let regex = match Regex::new(expression) {
            Ok(regex) => regex,
            Err(error) => {
                translator.omit(&what, &error.to_string());
                continue;
            }
        };

        let mut names = match exact_pattern(expression) {
            Some(pattern) if withheld.is_empty() => vec![pattern],
            _ => {
                translator.omit(
                    &what,
                    &format!("{expression:?} is granted only for the names in this file"),
                );
                let mut names = defined_names(translator, &prefix);
                names.retain(|name| regex.is_match(name) && !withheld.contains(&name.as_str()));
                names
            }
        };

        // Only `write` on the default exchange lets a client send to a queue by its name, and then
        // to every queue.
        let sends_to_queues = field == "write" && regex.is_match(DEFAULT_EXCHANGE);
        if sends_to_queues
            && !names
                .iter()
                .any(|name| name == "#" || name == DEFAULT_EXCHANGE)
        {
            names.push(DEFAULT_EXCHANGE.into());
        }

        let rights: &[&str] = match field {
            "configure" => &["create", "delete"],
            "read" => &["receive", "browse"],
            _ if sends_to_queues => &["send"],
            _ => &["route"],
        };
        let patterns = names
            .iter()
            .flat_map(|name| Pattern::new(&format!("{prefix}{name}")));
        grants.extend(
            patterns.map(|pattern| json!({ "pattern": pattern.spelling(), "rights": rights })),
        );
    }
    grants
}

/// Returns the names of the queues and exchanges in the host with this prefix, except those that
/// read as wildcards.
fn defined_names(translator: &Translator<'_>, prefix: &str) -> Vec<String> {
    let mut names = Vec::from(PREDEFINED.map(String::from));
    for (kind, full_name) in &translator.defined {
        let name = FullName::parse(full_name);
        if matches!(*kind, "queue" | "exchange")
            && name.is_in(prefix)
            && !name.local().contains(['*', '#'])
        {
            names.push(name.local().into());
        }
    }
    names
}

/// Converts a regular expression into a pattern that matches the same names. Three forms are known:
/// `.*` becomes `#`, `^a\.b$` becomes `a.b`, and `^a\..*` becomes `a.*.#`.
fn exact_pattern(expression: &str) -> Option<String> {
    let open = [".*$", ".*", ".+$", ".+"]
        .iter()
        .find_map(|end| expression.strip_suffix(end));
    if let Some("" | "^") = open {
        return Some("#".into());
    }

    let rest = open.unwrap_or(expression).strip_prefix('^')?;
    let (name, tail) = match rest.strip_suffix(r"\.") {
        Some(prefix) => (prefix, ".*.#"),
        None => (rest.strip_suffix('$')?, ""),
    };

    let is_literal = name.split(r"\.").all(|part| {
        !part.is_empty()
            && part
                .chars()
                .all(|c| c.is_alphanumeric() || "_-".contains(c))
    });
    is_literal.then(|| name.replace('\\', "") + tail)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exact_pattern_matches_the_same_names() {
        for expression in [".*", "^.*$", r"^a\..*", r"^a\.b\.", r"^a\.b$"] {
            let pattern = Pattern::new(&exact_pattern(expression).unwrap()).unwrap();
            let regex = Regex::new(expression).unwrap();
            for name in ["a", "ab", "a.b", "a.b.c", "b.a.b"] {
                assert_eq!(
                    pattern.matches(name),
                    regex.is_match(name),
                    "{expression} {name}"
                );
            }
        }
        assert!(
            ["^a.*", r"a\..*", "^a.b$", "^(a|b)$", r"^a\.*", ""]
                .iter()
                .all(|expression| exact_pattern(expression).is_none())
        );
    }
}
