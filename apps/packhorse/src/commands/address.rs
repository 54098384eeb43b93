//! `packhorse address`.

use crate::CommandResult;
use crate::client::http::{Answer, get};
use crate::client::options::Online;
use crate::client::url::encode;
use crate::output::format::text;
use crate::output::table::Table;
use clap::Subcommand;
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

fn show(address: Answer<AddressSettings>) {
    let mut table = Table::new(&["SETTING", "VALUE", "FROM"]);
    for (name, value) in &address.body.settings.0 {
        let rule = address
            .body
            .matches
            .iter()
            .rfind(|rule| rule.settings.0.get(name) == Some(value));
        let origin = match (address.body.own.0.get(name), rule) {
            (Some(own), _) if own == value => "queue".into(),
            (Some(own), _) => format!(
                "default, because the user who chose {} may not send there",
                text(own)
            ),
            (None, Some(rule)) => format!("[[address]] {}", rule.pattern),
            (None, None) => "default".into(),
        };
        table.row([name.clone(), setting_text(value), origin]);
    }

    if let Some(node) = &address.body.home_node {
        table.row(["home_node".into(), node.clone(), "cluster".into()]);
    }
    table.print();
}
