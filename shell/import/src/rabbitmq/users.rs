//! Users with their tags, limits and permissions. What cannot be expressed grants less, never more.

use super::permissions::{FIELDS, Grants, limited_exchanges, withhold};
use super::{Translator, host, items, list, text};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

pub(super) const PREDEFINED: [&str; 5] = [
    "amq.direct",
    "amq.fanout",
    "amq.topic",
    "amq.headers",
    "amq.match",
];
const ADMINISTRATOR: &str = "administrator";
/// The tag that keeps a user with the role `user` out of the HTTP API.
pub const NO_HTTP_TAG: &str = "no-http";

pub(super) fn translate_all(translator: &mut Translator<'_>, root: &Value) {
    let mut names = BTreeSet::new();
    for (place, user) in items(root, "users") {
        translator.place = Some(place);
        names.insert(text(&user["name"]));
        translate(translator, root, user);
    }

    let admitted: BTreeSet<_> = list(&root["permissions"])
        .iter()
        .map(|permission| (text(&permission["user"]), host(permission)))
        .collect();
    for key in ["permissions", "topic_permissions"] {
        for permission in list(&root[key]) {
            let user = text(&permission["user"]);
            let what = format!("{key} of user {user:?} in vhost {:?}", host(permission));
            if !names.contains(user) {
                translator.omit(&what, "the user is not in the file");
            } else if !admitted.contains(&(user, host(permission))) {
                translator.omit(
                    &what,
                    "it is left out, because the user has no permission there",
                );
            }
        }
    }
}

/// Returns whether RabbitMQ admits a user with this tag to its HTTP API.
pub fn is_management_tag(tag: &str) -> bool {
    matches!(
        tag,
        ADMINISTRATOR | "monitoring" | "policymaker" | "management"
    )
}

/// Returns the tags to store for a user who has these in RabbitMQ.
pub fn stored_tags(given: &[impl AsRef<str>]) -> Vec<String> {
    let mut tags: Vec<String> = given.iter().map(|tag| tag.as_ref().into()).collect();
    if tags == [ADMINISTRATOR] {
        // The role stands for this tag.
        return Vec::new();
    }

    if !tags
        .iter()
        .any(|tag| is_management_tag(tag) || tag == NO_HTTP_TAG)
    {
        tags.push(NO_HTTP_TAG.into());
    }
    tags
}

fn translate(translator: &mut Translator<'_>, root: &Value, user: &Value) {
    let name = text(&user["name"]);
    let what = format!("user {name:?}");
    if name == "guest" {
        let why = "RabbitMQ admits it only on loopback; `packhorse user add guest` admits it from \
                   anywhere";
        return translator.omit(&what, why);
    }

    let mut fields = json!({
        "name": name,
        "password": user["password"],
    });
    let known = ["max-connections", "max-channels"];
    translator.add_limits(&what, &user["limits"], &known, &mut fields);

    match text(&user["password_hash"]) {
        "" => {}
        _ if text(&user["hashing_algorithm"]).ends_with("md5") => {
            translator.omit(&what, "its MD5 hash is left out; set a password")
        }
        super::HIDDEN_HASH => translator.omit(&what, "the file lacks its hash; set a password"),
        hash => fields["password_hash"] = format!("$rabbitmq${hash}").into(),
    }

    let tags = tags(user);
    let stored = stored_tags(&tags);
    if !stored.is_empty() {
        fields["tags"] = stored.into();
    }
    if tags.contains(&"policymaker") && !tags.contains(&ADMINISTRATOR) {
        let why = "as a policymaker, it can set policies only within its own permissions";
        translator.omit(&what, why);
    }
    if tags.contains(&"impersonator") {
        let why = "the tag impersonator has no effect, so user_id must be the sender's name";
        translator.omit(&what, why);
    }

    if tags.contains(&ADMINISTRATOR) {
        fields["role"] = "admin".into();
        translator.omit(
            &what,
            "as an administrator, it has every right in every vhost, whatever its permissions were",
        );
    } else {
        let grants = all_grants(translator, root, name);
        fields["permissions"] = grants.patterns.into();
        if !grants.regexes.is_empty() {
            fields["regex_permissions"] = grants.regexes.into();
        }
    }
    translator.define("user", name.into(), &what, &fields);
}

/// Returns the tags of a user or a host, which are either a list or one comma-separated string.
pub(super) fn tags(user: &Value) -> Vec<&str> {
    let listed = list(&user["tags"]).iter().map(text);
    listed
        .chain(text(&user["tags"]).split(','))
        .map(str::trim)
        .filter(|tag| !tag.is_empty())
        .collect()
}

fn all_grants(translator: &mut Translator<'_>, root: &Value, user: &str) -> Grants {
    // A later permission replaces an earlier one for the same host.
    let by_host: BTreeMap<_, _> = list(&root["permissions"])
        .iter()
        .filter(|permission| permission["user"] == user)
        .map(|permission| (host(permission), permission))
        .collect();

    let mut all = Grants::default();
    for permission in by_host.values() {
        let in_host = grants_in_host(translator, root, permission);
        all.patterns.extend(in_host.patterns);
        all.regexes.extend(in_host.regexes);
    }
    all
}

fn grants_in_host(translator: &mut Translator<'_>, root: &Value, permission: &Value) -> Grants {
    let user = text(&permission["user"]);
    let vhost = host(permission);

    let mut grants = Grants::default();
    for field in FIELDS {
        let what = format!("permission {field} of user {user:?} in vhost {vhost:?}");
        let given = text(&permission[field]);

        let withheld = limited_exchanges(list(&root["topic_permissions"]), permission, field);
        if !given.is_empty() {
            for name in &withheld {
                let why = format!(
                    "exchange {name:?} is left out, because rights cannot depend on routing keys"
                );
                translator.omit(&what, &why);
            }
        }

        let expression = withhold(&withheld, given);
        if let Err(why) = grants.add(vhost, field, &expression) {
            translator.omit(&what, &why);
        }
    }

    grants.admit_to(vhost);
    grants
}
