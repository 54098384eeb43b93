//! `packhorse address`, and the flags and commands that set a queue's own settings.

use crate::cli::Online;
use crate::client::http::{Answer, Method, body, encode, get, request, text};
use crate::commands::queue::queue_path;
use crate::output::escape;
use crate::output::table::Table;
use crate::{CommandResult, End};
use clap::error::ErrorKind;
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches, Subcommand};
use packhorse_api::queues::Queue;
use packhorse_api::settings::{AddressPatterns, AddressSettings, Settings, settings_json};
use packhorse_model::{PolicyPatch, PolicySetting, SettingKind};
use packhorse_runtime::{find_address_setting, parse_address_setting};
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

/// One flag for each [`PolicySetting`].
pub(crate) struct QueueSettings(PolicyPatch);

fn flag(setting: &'static PolicySetting) -> Arg {
    // Clap needs a static name. The few strings live until the process ends.
    let long: &'static str = setting.name.replace('_', "-").leak();
    let arg = Arg::new(setting.name).long(long).help(setting.help);
    let arg = arg.value_parser(move |text: &str| parse_address_setting(setting, text));

    match setting.kind {
        SettingKind::Flag => arg
            .value_name("BOOL")
            .num_args(0..=1)
            .default_missing_value("true"),
        SettingKind::Millis => arg
            .value_name("DURATION")
            .long(long.trim_end_matches("-ms"))
            .alias(long),
        SettingKind::Bytes => arg.value_name("SIZE"),
        SettingKind::Overflow => arg.value_name("POLICY"),
        SettingKind::Queue => arg.value_name("ADDRESS"),
        SettingKind::Node => arg.value_name("NODE"),
        SettingKind::Property => arg.value_name("PROPERTY"),
        _ => arg.value_name("N"),
    }
}

/// Returns the settings that mean something for a queue that exists.
fn queue_settings() -> impl Iterator<Item = &'static PolicySetting> {
    PolicySetting::ALL
        .iter()
        .filter(|setting| setting.name != "auto_create")
}

impl Args for QueueSettings {
    fn augment_args(command: Command) -> Command {
        command.args(queue_settings().map(flag))
    }

    fn augment_args_for_update(command: Command) -> Command {
        QueueSettings::augment_args(command)
    }
}

impl FromArgMatches for QueueSettings {
    fn from_arg_matches(matches: &ArgMatches) -> Result<QueueSettings, clap::Error> {
        let mut settings = QueueSettings(PolicyPatch::default());
        settings.update_from_arg_matches(matches)?;
        Ok(settings)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        for setting in queue_settings() {
            if let Some(value) = matches.get_one::<String>(setting.name) {
                self.0
                    .set(setting.name, value)
                    .map_err(|why| clap::Error::raw(ErrorKind::InvalidValue, why))?;
            }
        }
        Ok(())
    }
}

/// The arguments of `queue update`.
#[derive(Args)]
pub(crate) struct Update {
    /// Name or address of the queue
    name: String,
    #[command(flatten)]
    settings: QueueSettings,
    /// Return a setting to the value of the address patterns or the default; may be repeated
    #[arg(long, value_name = "SETTING", value_delimiter = ',', value_parser = find_address_setting)]
    unset: Vec<&'static PolicySetting>,
    #[command(flatten)]
    online: Online,
}

pub(crate) fn queue_create(name: &str, settings: &QueueSettings, online: &Online) -> CommandResult {
    let body = body(&Settings(settings_json(&settings.0)));
    request(
        online,
        Method::PUT,
        &queue_path(name),
        &body,
        |queue: Answer<Queue>| {
            let name = escape(&queue.body.name);
            outln!(
                "queue {name} {}",
                if queue.status == 201 {
                    "created"
                } else {
                    "already exists with these settings"
                }
            );
        },
    )
}

pub(crate) fn queue_update(update: &Update) -> CommandResult {
    let Update {
        name,
        settings,
        unset,
        online,
    } = update;

    // The API removes a setting whose value is null.
    let mut changes: Map<_, _> = unset
        .iter()
        .map(|setting| (setting.name.to_string(), Value::Null))
        .collect();
    changes.extend(settings_json(&settings.0));
    if changes.is_empty() {
        return Err(End::Usage(
            "give a setting to change; see `packhorse queue update --help`".into(),
        ));
    }

    request(
        online,
        Method::PATCH,
        &queue_path(name),
        &body(&Settings(changes)),
        |queue: Answer<Queue>| {
            outln!("queue {} updated", escape(&queue.body.name));
        },
    )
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
