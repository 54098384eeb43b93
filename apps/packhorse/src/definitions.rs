//! `packhorse definitions`.

use crate::cli::Online;
use crate::http::{Answer, Method, download, text};
use crate::output::{Destination, escape};
use crate::{CommandResult, End, input, operation};
use clap::Subcommand;
use packhorse_api::definitions::Imported;
use packhorse_api::field;
use serde_json::Value;
use std::io::read_to_string;
use std::path::PathBuf;

const PATH: &str = "/api/v1/definitions";

#[derive(Subcommand)]
pub(crate) enum Verb {
    /// Write the definitions as TOML, without messages, users or passwords
    Export {
        #[command(flatten)]
        destination: Destination,
        #[command(flatten)]
        online: Online,
    },
    /// Create what is missing and update what differs; a bad line is reported before anything is changed
    Import {
        /// TOML file, RabbitMQ's definitions.json, or - for standard input
        #[arg(default_value = "-")]
        file: PathBuf,
        /// Only show what would change
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        online: Online,
    },
}

pub(crate) fn run(verb: &Verb) -> CommandResult {
    match verb {
        Verb::Export {
            destination,
            online,
        } => {
            let document =
                read_to_string(download(online, &Method::GET, PATH)?).map_err(|error| {
                    End::Unreachable(format!("the export was interrupted: {error}"))
                })?;
            let mut sink = destination.open()?;
            sink.write(&document)?;
            sink.finish()
        }
        Verb::Import {
            file,
            dry_run,
            online,
        } => {
            let mut document = input::read_text(file, input::Limit::DEFINITIONS)?;
            if packhorse_import::rabbitmq::is_json(document.as_bytes()) {
                let translation = crate::import::from_rabbitmq(file, document.as_bytes())?;
                translation
                    .omissions
                    .iter()
                    .for_each(|omission| errln!("packhorse: warning: {}", escape(omission)));
                document = translation.definitions;
            }
            let reply = operation::begin(
                online,
                Method::POST,
                &format!("{PATH}?dry_run={dry_run}"),
                &document,
            )?;
            let Answer::<Imported> {
                mut json,
                body: summary,
                ..
            } = reply.decode()?;
            if let Some(id) = &summary.operation {
                operation::complete(online, id)?;
                json.as_object_mut()
                    .and_then(|fields| fields.remove(field!(Imported.operation)));
            }
            for warning in &summary.warnings {
                errln!("packhorse: warning: {}", escape(warning));
            }
            if online.json {
                outln!("{json}");
                return Ok(());
            }
            let mut changes = summary.changes.iter().peekable();
            for (action, names) in [("created", &summary.created), ("updated", &summary.updated)] {
                for name in names {
                    outln!(
                        "{} {}{action}",
                        escape(name),
                        if *dry_run { "would be " } else { "" }
                    );
                    while let Some(change) = changes.next_if(|change| change.definition == *name) {
                        outln!(
                            "  {}: {} -> {}",
                            escape(&change.setting),
                            shown(&change.old),
                            shown(&change.new)
                        );
                    }
                }
            }
            outln!("{} unchanged", summary.unchanged);
            Ok(())
        }
    }
}

fn shown(value: &Value) -> String {
    match value {
        Value::Null => "(not set)".into(),
        _ if value == "" => "none".into(),
        _ => text(value),
    }
}
