//! `packhorse import`.

use crate::commands::parsers::assignment;
use crate::output::escape;
use crate::{CommandResult, End, input};
use clap::Args;
use packhorse_import::{Severity, rabbitmq, translate};
use packhorse_runtime::{Effective, ServeConfig};
use std::fs;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

#[derive(Args)]
pub(crate) struct Import {
    /// The activemq.xml of Classic, the broker.xml of Artemis or the definitions.json of RabbitMQ, or - for standard input
    file: PathBuf,
    /// Directory for packhorse.toml and definitions.toml
    #[arg(long, value_name = "DIR", default_value = ".")]
    out: PathBuf,
    /// The value of a placeholder in the file; may be repeated
    #[arg(long, short = 'D', value_name = "NAME=VALUE", value_parser = assignment)]
    define: Vec<(String, String)>,
    /// The virtual host for RabbitMQ's export of a single host; by default the one that the file names
    #[arg(long, value_name = "NAME")]
    vhost: Option<String>,
    /// Write the files even if a part of the configuration is lost
    #[arg(long)]
    partial: bool,
    /// Replace existing files
    #[arg(long)]
    force: bool,
}

/// Checks a translated configuration as the broker would.
fn check(configuration: &str) -> Result<(), String> {
    let mut effective = Effective::defaults();
    let read = effective.file(Path::new("the result"), configuration);
    read.and_then(|()| ServeConfig::check_ranges(&effective))
        .map_err(|mistake| mistake.0)
}

fn refused(file: &Path, why: &str) -> End {
    End::Refused(format!("{}: {}", file.display(), escape(why)))
}

pub(crate) fn from_rabbitmq(
    file: &Path,
    json: &str,
    vhost: Option<&str>,
    exported: &serde_json::Value,
) -> Result<rabbitmq::Translation, End> {
    packhorse_http::check_rabbitmq_outline(json).map_err(|why| refused(file, &why))?;
    rabbitmq::translate(json, vhost, exported, &packhorse_http::check_definitions)
        .map_err(|why| refused(file, &why))
}

/// Fails if a virtual host is given for a file that is not RabbitMQ's.
pub(crate) fn check_no_vhost(file: &Path, vhost: Option<&str>) -> CommandResult {
    match vhost {
        Some(_) => Err(refused(file, "--vhost needs RabbitMQ's definitions.json")),
        None => Ok(()),
    }
}

impl Import {
    /// Prints what is lost, and then the `notes`. Fails if anything is lost without `--partial`.
    fn report(&self, losses: &[String], notes: &[String]) -> CommandResult {
        for (heading, lines) in [("lost:", losses), ("changed, or not needed:", notes)] {
            if !lines.is_empty() {
                outln!("{heading}");
            }
            for line in lines {
                outln!("{}", escape(line));
            }
        }

        if losses.is_empty() || self.partial {
            return Ok(());
        }
        let losses = rabbitmq::describe_losses(losses);
        let why = format!("{losses}; nothing was written; add --partial to translate the rest");
        Err(refused(&self.file, &why))
    }

    /// Writes files, given their names and texts, and returns their paths.
    fn write<const N: usize>(
        &self,
        files: [(&str, &str); N],
        mode: u32,
    ) -> Result<[PathBuf; N], End> {
        let paths = files.map(|(name, _)| self.out.join(name));
        if !self.force
            && let Some(path) = paths.iter().find(|path| path.exists())
        {
            return Err(End::Refused(format!(
                "{} exists; choose another --out, or replace it with --force",
                path.display()
            )));
        }

        for (path, (_, text)) in paths.iter().zip(files) {
            // An existing file would keep its mode. If it stays, the creation fails.
            drop(fs::remove_file(path));
            let create = || {
                fs::File::options()
                    .write(true)
                    .create_new(true)
                    .mode(mode)
                    .open(path)
            };
            let written =
                fs::create_dir_all(&self.out).and_then(|()| create()?.write_all(text.as_bytes()));
            written.map_err(|error| {
                End::Refused(format!("cannot write {}: {error}", path.display()))
            })?;
        }
        Ok(paths)
    }
}

/// Definitions do not show which protocols are in use, so an import from RabbitMQ prints this
/// unless it writes the settings itself.
pub(crate) const SETTINGS_NOTE: &str = "note: if STOMP clients use /topic/, set stomp.rabbitmq_topics = true to map it to amq.topic; \
     for AMQP 1.0 clients, set amqp.rabbitmq_outcomes = true";

pub(crate) fn run(import: &Import) -> CommandResult {
    let content = input::read(&import.file, input::Limit::CONFIGURATION)?;
    if rabbitmq::is_json(&content) {
        import_rabbitmq(import, &input::decode(&import.file, &content)?)
    } else {
        check_no_vhost(&import.file, import.vhost.as_deref())?;
        import_activemq(import, &content)
    }
}

fn import_rabbitmq(import: &Import, json: &str) -> CommandResult {
    let rabbitmq::Translation {
        definitions,
        losses,
        omissions,
    } = from_rabbitmq(
        &import.file,
        json,
        import.vhost.as_deref(),
        &serde_json::Value::Null,
    )?;
    import.report(&losses, &omissions)?;

    // Only the owner may read the file, because it can hold password hashes.
    let [path] = import.write([("definitions.toml", &definitions)], 0o600)?;

    outln!(
        "wrote {}; left out or changed: {}",
        path.display(),
        losses.len() + omissions.len()
    );

    // An existing configuration is the operator's own, and has more than these settings.
    if import.out.join("packhorse.toml").symlink_metadata().is_ok() {
        outln!("{SETTINGS_NOTE}");
        outln!("next: packhorse definitions import {}", path.display());
        return Ok(());
    }

    let [configuration] = import.write([("packhorse.toml", rabbitmq::CONFIGURATION)], 0o666)?;
    let configuration = configuration.display();
    outln!("wrote {configuration}, in which stomp.rabbitmq_topics maps /topic/ to amq.topic");
    outln!("next: packhorse serve --config {configuration}");
    outln!("      packhorse definitions import {}", path.display());
    Ok(())
}

fn import_activemq(import: &Import, content: &[u8]) -> CommandResult {
    let properties = import.define.iter().cloned().collect();
    let mut translation =
        translate(content, &properties, &check).map_err(|why| refused(&import.file, &why))?;
    check(&translation.configuration).map_err(|why| refused(&import.file, &why))?;

    translation
        .omissions
        .sort_by_key(|omission| omission.severity);
    let mut losses = Vec::new();
    let mut notes = Vec::new();
    for omission in &translation.omissions {
        let line = format!(
            "line {}: {}: {}",
            omission.line, omission.what, omission.reason
        );
        match omission.severity {
            Severity::Availability | Severity::Loss => losses.push(line),
            Severity::Note => notes.push(line),
        }
    }
    import.report(&losses, &notes)?;

    let paths = import.write(
        [
            ("packhorse.toml", &translation.configuration),
            ("definitions.toml", &translation.definitions),
        ],
        0o666,
    )?;

    let [configuration, definitions] = paths.each_ref().map(|path| path.display());
    outln!(
        "wrote {configuration} and {definitions}; not translated: {}",
        translation.omissions.len()
    );
    outln!("next: packhorse user add NAME --role admin, if the broker listens beyond loopback");
    outln!("      packhorse serve --config {configuration}");
    outln!("      packhorse definitions import {definitions}");
    Ok(())
}
