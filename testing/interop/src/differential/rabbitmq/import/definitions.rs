//! Builds the `definitions.json` of a batch, and gives it to both brokers.
//!
//! An `install` step has an `item` for one `list` of the file, without the virtual host.

use std::fs;
use std::time::Duration;

use serde_json::{Value as Json, json};

use super::super::topology::SHORT_TTL_MS;
use crate::differential::import::{Batch, Installation};
use crate::differential::side::Pace;

/// The users with generated permissions. Each has the connection of the same name.
pub(super) const RESTRICTED_USERS: [&str; 2] = ["u", "v"];

pub(super) const PERMISSION_FIELDS: [&str; 3] = ["configure", "write", "read"];

/// The user of all other connections, who has every permission in the host.
const OWNER: &str = "owner";

/// RabbitMQ's salted SHA-256 of `secret`.
const PASSWORD_HASH: &str = "c2FsdL7ekDhtRQzqi3e4IviIcGXk5avxMsL53M/Mf71Mul41";

/// Bounds a peer that hangs.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) fn entry(list: &str, item: Json) -> Json {
    let mut step = json!({"do": "install", "list": list});
    step["item"] = item;
    step
}

/// Returns the step that puts a policy into the file. `body` is what the HTTP API would take.
pub(super) fn policy_entry(name: &str, is_operator: bool, mut body: Json) -> Json {
    if is_operator {
        let parameter = json!({"component": "operator_policy", "name": name, "value": body});
        return entry("parameters", parameter);
    }

    body["name"] = name.into();
    entry("policies", body)
}

/// Returns the step that puts into the file what a client's step declares or binds.
pub(super) fn entry_for(step: &Json) -> Json {
    let arguments = step.get("arguments").cloned().unwrap_or_else(|| json!({}));
    if step["do"] == "bind" {
        let binding = json!({
            "source": step["exchange"],
            "destination": step["queue"],
            "destination_type": "queue",
            "routing_key": step["key"],
            "arguments": arguments,
        });
        return entry("bindings", binding);
    }

    let mut item = json!({
        "durable": step["durable"] == true,
        "auto_delete": step["auto_delete"] == true,
        "arguments": arguments,
    });
    if step["do"] == "declare" {
        item["name"] = step["queue"].clone();
        return entry("queues", item);
    }

    item["name"] = step["exchange"].clone();
    item["type"] = step["type"].clone();
    item["internal"] = (step["internal"] == true).into();
    entry("exchanges", item)
}

pub(super) fn install(batch: Batch<'_>) -> Result<Vec<Vec<String>>, String> {
    let mut file = json!({"rabbit_version": "4.2.5"});
    for installation in &batch.installations {
        add_host(&mut file, installation, batch.pace);
    }

    let text = file.to_string();
    let path = batch.directory.join("definitions.json");
    fs::write(&path, &text).map_err(|error| format!("cannot write {}: {error}", path.display()))?;

    upload(batch.peer.http_port(), &text)?;
    let report = batch.translate(&path)?;
    batch.import_definitions()?;

    let hosts = batch.installations.iter();
    Ok(hosts.map(|host| lines_about(&report, host.name)).collect())
}

/// Returns the report's lines about a host, with the users' names as the script has them.
fn lines_about(report: &str, host: &str) -> Vec<String> {
    let location = format!(" in vhost \"{host}\"");
    let user_prefix = format!("{host}-");

    report
        .lines()
        .filter(|line| line.contains(&location))
        .map(|line| line.replace(&location, "").replace(&user_prefix, ""))
        .collect()
}

fn add_host(file: &mut Json, installation: &Installation<'_>, pace: Pace) {
    let host = installation.name;
    for user in RESTRICTED_USERS.into_iter().chain([OWNER]) {
        let user = json!({
            "name": format!("{host}-{user}"),
            "password_hash": PASSWORD_HASH,
            "hashing_algorithm": "rabbit_password_hashing_sha256",
            "tags": [],
        });
        append(file, "users", user);
    }

    let ownership = json!({"user": OWNER, "configure": ".*", "write": ".*", "read": ".*"});
    append(file, "permissions", place(ownership, host, pace));

    let mut vhost = json!({});
    for step in &installation.steps {
        let item = step["item"].clone();
        match step["list"].as_str().unwrap_or_default() {
            "vhosts" => vhost = item,
            "bindings" if !has_both_ends(installation, &item) => {}
            list => append(file, list, place(item, host, pace)),
        }
    }

    vhost["name"] = host.into();
    append(file, "vhosts", vhost);
}

/// Shrinking can remove an end of a binding, and RabbitMQ would then refuse the whole file.
fn has_both_ends(installation: &Installation<'_>, binding: &Json) -> bool {
    let has = |list: &str, name: &Json| {
        let mut steps = installation.steps.iter();
        steps.any(|step| step["list"] == list && step["item"]["name"] == *name)
    };
    has("exchanges", &binding["source"]) && has("queues", &binding["destination"])
}

/// Puts an item into its host, and lengthens a short time to live as the client does.
fn place(mut item: Json, host: &str, pace: Pace) -> Json {
    item["vhost"] = host.into();
    if let Some(user) = item["user"].as_str() {
        item["user"] = format!("{host}-{user}").into();
    }

    for path in [
        "/arguments/x-message-ttl",
        "/definition/message-ttl",
        "/value/definition/message-ttl",
    ] {
        if let Some(ttl) = item.pointer_mut(path)
            && *ttl == SHORT_TTL_MS
        {
            *ttl = (SHORT_TTL_MS * pace as u32).into();
        }
    }
    item
}

fn append(file: &mut Json, list: &str, item: Json) {
    match &mut file[list] {
        Json::Array(items) => items.push(item),
        absent => *absent = Json::Array(vec![item]),
    }
}

fn upload(port: u16, file: &str) -> Result<(), String> {
    let agent = ureq::Agent::config_builder()
        .proxy(None)
        .http_status_as_error(false)
        .timeout_global(Some(UPLOAD_TIMEOUT))
        .build()
        .new_agent();
    let mut response = agent
        .post(format!(
            "http://guest:guest@127.0.0.1:{port}/api/definitions"
        ))
        .content_type("application/json")
        .send(file)
        .map_err(|error| format!("cannot send the definitions to RabbitMQ: {error}"))?;

    if !response.status().is_success() {
        let reason = response.body_mut().read_to_string().unwrap_or_default();
        return Err(format!("RabbitMQ refused the definitions: {reason}"));
    }
    Ok(())
}
