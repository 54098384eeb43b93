//! Users and their permissions. A regular expression that no pattern can express grants less, never more.

use super::{Translator, host, list, text};
use packhorse_model::{Pattern, host_prefix, split_host};
use regex_lite::Regex;
use serde_json::{Value, json};

pub(super) const PREDEFINED: [&str; 5] = ["amq.direct", "amq.fanout", "amq.topic", "amq.headers", "amq.match"];
const RIGHTS: [(&str, &[&str]); 3] =
    [("configure", &["create", "delete"]), ("write", &["send"]), ("read", &["receive", "browse"])];

pub(super) fn translate(translator: &mut Translator<'_>, root: &Value, user: &Value) {
    let (name, what) = (text(&user["name"]), format!("user {:?}", text(&user["name"])));
    if name == "guest" {
        return translator
            .omit(&what, "RabbitMQ admits it only on loopback; `packhorse user add guest` admits it from anywhere");
    }
    let mut tags =
        Vec::from_iter(list(&user["tags"]).iter().map(text).chain(text(&user["tags"]).split(',')).map(str::trim));
    tags.retain(|tag| !matches!(*tag, "" | "management"));
    let mut fields = json!({ "name": name, "password": user["password"], "max_connections": user["limits"]["max-connections"].as_u64() });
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
    if tags.contains(&"administrator") {
        fields["role"] = "admin".into();
    } else {
        tags.iter().for_each(|tag| {
            translator.omit(&what, &format!("the tag {tag} is left out; the roles are user, viewer and admin"))
        });
        let own = list(&root["permissions"]).iter().filter(|it| it["user"] == name);
        fields["permissions"] = own.flat_map(|permission| grants(translator, root, permission)).collect();
    }
    translator.define("user", name.into(), &what, &fields);
}

fn grants(translator: &mut Translator<'_>, root: &Value, permission: &Value) -> Vec<Value> {
    let (prefix, mut grants) = (host_prefix(host(permission)), Vec::new());
    let topics = list(&root["topic_permissions"])
        .iter()
        .filter(|it| it["user"] == permission["user"] && host(it) == host(permission));
    for (field, rights) in RIGHTS.into_iter().filter(|(field, _)| !matches!(text(&permission[field]), "" | "^$")) {
        let what =
            format!("permission {field} of user {:?} in vhost {:?}", text(&permission["user"]), host(permission));
        let is_limited =
            |it: &&Value| it[field].as_str().is_some_and(|keys| exact_pattern(keys).as_deref() != Some("#"));
        let withheld = Vec::from_iter(topics.clone().filter(is_limited).map(|it| text(&it["exchange"])));
        withheld.iter().for_each(|name| {
            translator
                .omit(&what, &format!("exchange {name:?} is left out, because rights cannot depend on routing keys"))
        });
        let expression = text(&permission[field]);
        let names = match (exact_pattern(expression).filter(|_| withheld.is_empty()), Regex::new(expression)) {
            (Some(pattern), _) => vec![pattern],
            (None, Ok(regex)) => {
                translator.omit(&what, &format!("{expression:?} is granted only for the names in this file"));
                let defined = translator
                    .defined
                    .iter()
                    .filter(|(kind, name)| matches!(*kind, "queue" | "exchange") && split_host(name).0 == prefix);
                let all = defined
                    .map(|(kind, name)| (*kind, split_host(name).1))
                    .chain(PREDEFINED.map(|name| ("exchange", name)));
                // The default exchange leads to every queue.
                let has_queues = field == "write" && regex.is_match("amq.default");
                let matching = all
                    .filter(|(kind, name)| regex.is_match(name) || has_queues && *kind == "queue")
                    .map(|(_, name)| name);
                matching
                    .filter(|name| !withheld.contains(name) && !name.contains(['*', '#']))
                    .map(String::from)
                    .collect()
            }
            (None, Err(error)) => {
                translator.omit(&what, &error.to_string());
                continue;
            }
        };
        let patterns = names.iter().flat_map(|name| Pattern::new(&format!("{prefix}{name}")));
        grants.extend(patterns.map(|pattern| json!({ "pattern": pattern.spelling(), "rights": rights })));
    }
    grants
}

/// Returns the pattern that matches the same names, if the expression has a usual form.
fn exact_pattern(expression: &str) -> Option<String> {
    let open = [".*$", ".*", ".+$", ".+"].iter().find_map(|end| expression.strip_suffix(end));
    if let Some("" | "^") = open {
        return Some("#".into());
    }
    let rest = open.unwrap_or(expression).strip_prefix('^')?;
    let (name, tail) = rest.strip_suffix(r"\.").zip(Some(".*.#")).or(rest.strip_suffix('$').zip(Some("")))?;
    let is_literal =
        name.split(r"\.").all(|part| !part.is_empty() && part.chars().all(|c| c.is_alphanumeric() || "_-".contains(c)));
    is_literal.then(|| name.replace('\\', "") + tail)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exact_pattern_matches_the_same_names() {
        for expression in [".*", "^.*$", r"^a\..*", r"^a\.b\.", r"^a\.b$"] {
            let (pattern, regex) =
                (Pattern::new(&exact_pattern(expression).unwrap()).unwrap(), Regex::new(expression).unwrap());
            for name in ["a", "ab", "a.b", "a.b.c", "b.a.b"] {
                assert_eq!(pattern.matches(name), regex.is_match(name), "{expression} {name}");
            }
        }
        assert!(["^a.*", r"a\..*", "^a.b$", "^(a|b)$", r"^a\.*", ""].iter().all(|it| exact_pattern(it).is_none()));
    }
}
