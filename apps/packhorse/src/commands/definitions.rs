//! `packhorse definitions`.

use crate::client::http::{Answer, Method, download};
use crate::client::operation;
use crate::client::options::Online;
use crate::output::destination::Destination;
use crate::output::escape;
use crate::output::format::text;
use crate::{CommandResult, End, input};
use clap::Subcommand;
use packhorse_api::definitions::Imported;
use packhorse_api::field;
use serde_json::Value;
use std::io::read_to_string;
use std::path::{Path, PathBuf};

const PATH: &str = "/api/v1/definitions";
const FILE_KINDS: &str = "this command reads the TOML of `packhorse definitions export` or \
    RabbitMQ's definitions.json; `packhorse import` translates activemq.xml and broker.xml";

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
        /// The virtual host for RabbitMQ's export of a single host; by default the one that the file names
        #[arg(long, value_name = "NAME")]
        vhost: Option<String>,
        /// Import RabbitMQ's file even if a part of it is lost
        #[arg(long)]
        partial: bool,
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
        } => export(destination, online),
        Verb::Import {
            file,
            vhost,
            partial,
            dry_run,
            online,
        } => {
            let document = read_document(file, vhost.as_deref(), *partial, online)?;
            import(&document, *dry_run, online)
        }
    }
}

fn export(destination: &Destination, online: &Online) -> CommandResult {
    let document = read_to_string(download(online, &Method::GET, PATH)?)
        .map_err(|error| End::Unreachable(format!("the export was interrupted: {error}")))?;

    let mut sink = destination.open()?;
    sink.write(&document)?;
    sink.finish()
}

/// Reads a file of definitions as TOML. RabbitMQ's JSON is translated first, and must have no losses
/// unless the import `is_partial`.
fn read_document(
    file: &Path,
    vhost: Option<&str>,
    is_partial: bool,
    online: &Online,
) -> Result<String, End> {
    let document = input::read_text(file, input::Limit::DEFINITIONS)?;
    if !packhorse_import::rabbitmq::is_json(document.as_bytes()) {
        crate::commands::import::check_no_vhost(file, vhost)?;
        return Ok(document);
    }

    let translate =
        |exported: &Value| crate::commands::import::from_rabbitmq(file, &document, vhost, exported);

    // A mistake in the file is reported even if the broker is unreachable.
    translate(&Value::Null)?;

    // The file may refer to the broker's virtual hosts, queues and exchanges.
    let body = download(online, &Method::GET, "/api/definitions")?;
    let exported = serde_json::from_reader(std::io::BufReader::new(body)).map_err(|error| {
        End::Unreachable(format!(
            "the broker's definitions could not be read: {error}"
        ))
    })?;
    let translation = translate(&exported)?;

    if !translation.losses.is_empty() && !is_partial {
        return Err(End::Refused(format!(
            "{}: {}; nothing was imported; add --partial to import the rest",
            file.display(),
            escape(&packhorse_import::rabbitmq::describe_losses(
                &translation.losses
            ))
        )));
    }

    for omission in translation.losses.iter().chain(&translation.omissions) {
        errln!("packhorse: warning: {}", escape(omission));
    }
    errln!("packhorse: {}", crate::commands::import::SETTINGS_NOTE);
    Ok(translation.definitions)
}

/// Adds what the command reads to the refusal of a document without a single table of definitions.
fn explain_file_kind(end: End, document: &str) -> End {
    match end {
        End::Refused(why)
            if !document.contains("[[") && packhorse_http::check_definitions(document).is_err() =>
        {
            End::Refused(format!("{why}; {FILE_KINDS}"))
        }
        other => other,
    }
}

fn import(document: &str, dry_run: bool, online: &Online) -> CommandResult {
    let reply = operation::begin(
        online,
        Method::POST,
        &format!("{PATH}?dry_run={dry_run}"),
        document,
    )
    .map_err(|end| explain_file_kind(end, document))?;
    let Answer::<Imported> {
        mut json,
        body: summary,
        ..
    } = reply.decode()?;

    if let Some(id) = &summary.operation {
        operation::complete(online, id)?;
        if let Some(fields) = json.as_object_mut() {
            fields.remove(field!(Imported.operation));
        }
    }

    for warning in &summary.warnings {
        errln!("packhorse: warning: {}", escape(warning));
    }
    if online.json {
        outln!("{json}");
    } else {
        print_summary(&summary, dry_run);
    }
    Ok(())
}

fn print_summary(summary: &Imported, dry_run: bool) {
    let prefix = if dry_run { "would be " } else { "" };

    // The changed settings come in the same order as the names of their definitions.
    let mut changes = summary.changes.iter().peekable();
    for (action, names) in [("created", &summary.created), ("updated", &summary.updated)] {
        for name in names {
            outln!("{} {prefix}{action}", escape(name));
            while let Some(change) = changes.next_if(|change| change.definition == *name) {
                outln!(
                    "  {}: {} -> {}",
                    escape(&change.setting),
                    setting_text(&change.old),
                    setting_text(&change.new)
                );
            }
        }
    }
    outln!("{} unchanged", summary.unchanged);
}

fn setting_text(value: &Value) -> String {
    match value {
        Value::Null => "(not set)".into(),
        _ if value == "" => "none".into(),
        _ => text(value),
    }
}
