//! `packhorse address`.

use crate::CommandResult;
use crate::client::http::{Answer, get};
use crate::client::options::Online;
use crate::client::url::encode;
use crate::output::format::text;
use crate::output::table::Table;
use clap::Subcommand;
use packhorse_api::policies::AppliedPolicies;
use packhorse_api::settings::{AddressPatterns, AddressSettings};
use serde_json::{Map, Value};

/// The address commands.
#[derive(Subcommand)]
pub(crate) enum Verb {
    /// List the address patterns of the configuration file that are in force
    List(Online),
    /// Show every setting of an address and where its value comes from
    Show {
        /// Name of a queue or topic; it need not exist
        name: String,
        #[command(flatten)]
        online: Online,
    },
}

pub(crate) fn run(verb: &Verb) -> CommandResult {
    match verb {
        Verb::List(online) => get(online, "/api/v1/addresses", list),
        Verb::Show { name, online } => {
            get(online, &format!("/api/v1/addresses/{}", encode(name)), show)
        }
    }
}

/// Puts settings on one line.
pub(crate) fn summary(settings: &Map<String, Value>) -> String {
    settings
        .iter()
        .map(|(name, value)| format!("{name}={}", setting_text(value)))
        .collect::<Vec<_>>()
        .join(" ")
}

fn setting_text(value: &Value) -> String {
    if value.is_null() {
        "none".into()
    } else {
        text(value)
    }
}

fn list(answer: Answer<AddressPatterns>) {
    let mut table = Table::new(&["MATCH", "SETTINGS"]);
    for rule in &answer.body.addresses {
        let scope = if rule.topics_only {
            " (topics only)"
        } else {
            ""
        };
        table.row(cells![
            format!("{}{scope}", rule.pattern),
            summary(&rule.settings.0)
        ]);
    }
    table.print();
}

/// Returns the policy that gives a setting its value.
fn policy_of(policies: &AppliedPolicies, setting: &str) -> Option<String> {
    match policies.sources.get(setting)?.as_str() {
        "ignored" => Some("ignored in a dead-letter or expiry queue".into()),
        "operator_policy" => Some(format!(
            "operator policy {}",
            policies.operator_policy.as_ref()?
        )),
        _ => Some(format!("policy {}", policies.policy.as_ref()?)),
    }
}

/// Returns whether a setting has the value that was given for it, where `{queue}` stands for a name.
fn follows(value: &Value, given: &Value) -> bool {
    if let Some(value) = value.as_str()
        && let Some((before, after)) = given.as_str().and_then(|name| name.split_once("{queue}"))
    {
        return value.contains(before) && value.ends_with(after);
    }
    value == given
}

/// Says where a setting's value comes from.
fn origin(address: &AddressSettings, setting: &str, value: &Value) -> String {
    if let Some(policy) = policy_of(&address.policies, setting) {
        return policy;
    }

    let rule = address.matches.iter().rfind(|rule| {
        let given = rule.settings.0.get(setting);
        given.is_some_and(|given| follows(value, given))
    });
    match (address.own.0.get(setting), rule) {
        (Some(own), _) if own == value => "queue".into(),
        (Some(own), _) => format!(
            "default, because the user who chose {} may not send there",
            text(own)
        ),
        (None, Some(rule)) => format!("[[address]] {}", rule.pattern),
        (None, None) => "default".into(),
    }
}

fn show(address: Answer<AddressSettings>) {
    let mut table = Table::new(&["SETTING", "VALUE", "FROM"]);
    for (name, value) in &address.body.settings.0 {
        let origin = origin(&address.body, name, value);
        table.row([name.clone(), setting_text(value), origin]);
    }

    let policies = &address.body.policies;
    for (sort, name) in [
        ("policy", &policies.policy),
        ("operator_policy", &policies.operator_policy),
    ] {
        if let Some(name) = name {
            table.row([sort.into(), name.clone(), "highest priority".into()]);
        }
    }
    for (key, value) in &policies.definition {
        if !address.body.settings.0.contains_key(key)
            && let Some(policy) = policy_of(policies, key)
        {
            table.row([key.clone(), text(value), policy]);
        }
    }

    if let Some(node) = &address.body.home_node {
        table.row(["home_node".into(), node.clone(), "cluster".into()]);
    }
    table.print();
}
