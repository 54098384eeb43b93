//! `packhorse queue create` and `update`, with a flag for each of a queue's own settings.

use crate::client::http::{Answer, Method, body, request};
use crate::client::options::Online;
use crate::client::url::queue_path;
use crate::commands::impact::{DryRun, Headline, print_warnings};
use crate::output::escape;
use crate::{CommandResult, End};
use clap::error::ErrorKind;
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};
use packhorse_api::queues::Queue;
use packhorse_api::settings::{Settings, settings_json};
use packhorse_http::values::require_unit;
use packhorse_model::{PolicyPatch, PolicySetting, SettingKind};
use packhorse_runtime::{find_address_setting, parse_address_setting};
use serde_json::{Map, Value};

/// One flag for each [`PolicySetting`].
pub(crate) struct QueueSettings(PolicyPatch);

impl QueueSettings {
    fn to_json(&self) -> Map<String, Value> {
        let mut settings = settings_json(&self.0);

        // Null would unset the limit, and that of a policy could then erase retained messages.
        if self.0.get("retain_bytes") == Some("") {
            settings.insert("retain_bytes".into(), "none".into());
        }
        settings
    }
}

impl Args for QueueSettings {
    fn augment_args(command: Command) -> Command {
        command.args(queue_settings().flat_map(flags))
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
            let mut value = matches.get_one::<String>(setting.name);
            if setting.kind == SettingKind::Millis {
                value = value.or(matches.get_one(&setting.name.replace('_', "-")));
            }

            if let Some(value) = value {
                self.0
                    .set(setting.name, value)
                    .map_err(|why| clap::Error::raw(ErrorKind::InvalidValue, why))?;
            }
        }
        Ok(())
    }
}

/// Returns the flags of a setting. A duration has two, such as `--ttl` and `--ttl-ms`, because only
/// the second takes a number without a unit, and a parser cannot see which alias was used.
fn flags(setting: &'static PolicySetting) -> Vec<Arg> {
    // Clap needs a static name. The few strings live until the process ends.
    let long: &'static str = setting.name.replace('_', "-").leak();
    if setting.kind != SettingKind::Millis {
        return vec![flag(setting, long)];
    }

    let in_millis = flag(setting, long).id(long).conflicts_with(setting.name);
    vec![
        flag(setting, long.trim_end_matches("-ms")),
        in_millis.hide(true),
    ]
}

fn flag(setting: &'static PolicySetting, long: &'static str) -> Arg {
    let arg = Arg::new(setting.name).long(long).help(setting.help);
    let arg = arg.value_parser(move |text: &str| {
        require_unit(setting, long, text)?;
        parse_address_setting(setting, text)
    });

    match setting.kind {
        SettingKind::Flag => arg
            .value_name("BOOL")
            .num_args(0..=1)
            .default_missing_value("true"),
        SettingKind::Millis => arg.value_name("DURATION"),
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

/// The arguments of `queue update`.
#[derive(Args)]
pub(crate) struct Update {
    /// Name or address of the queue
    name: String,
    #[command(flatten)]
    changes: Changes,
    #[command(flatten)]
    online: Online,
}

/// The settings to set and to unset.
#[derive(Args)]
pub(crate) struct Changes {
    #[command(flatten)]
    settings: QueueSettings,
    /// Return a setting to the value of the address patterns or the default; may be repeated
    #[arg(long, value_name = "SETTING", value_delimiter = ',', value_parser = find_address_setting)]
    unset: Vec<&'static PolicySetting>,
    #[command(flatten)]
    dry_run: DryRun,
}

pub(crate) fn queue_create(name: &str, settings: &QueueSettings, online: &Online) -> CommandResult {
    let body = body(&Settings(settings.to_json()));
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
            print_warnings(&queue.body.warnings);
        },
    )
}

pub(crate) fn queue_update(update: &Update) -> CommandResult {
    change_settings(&update.name, &update.changes, &update.online)
}

pub(crate) fn change_settings(name: &str, changes: &Changes, online: &Online) -> CommandResult {
    let Changes {
        settings,
        unset,
        dry_run,
    } = changes;

    // The API removes a setting whose value is null.
    let mut changes: Map<_, _> = unset
        .iter()
        .map(|setting| (setting.name.to_string(), Value::Null))
        .collect();
    changes.extend(settings.to_json());

    if changes.is_empty() {
        return Err(End::Usage(
            "give a setting to change; see `packhorse queue update --help`".into(),
        ));
    }

    dry_run.change(
        online,
        Method::PATCH,
        &queue_path(name),
        &body(&Settings(changes)),
        |queue: &Answer<Queue>| Headline {
            subject: format!("queue {}", escape(&queue.body.name)),
            participle: "updated",
        },
    )
}
