//! `packhorse import`.

use crate::output::escape;
use crate::{CommandResult, End, input};
use clap::Args;
use packhorse_import::{Omission, translate};
use packhorse_runtime::{Effective, ServeConfig};
use std::fs;
use std::path::{Path, PathBuf};

#[derive(Args)]
pub(crate) struct Import {
    /// The activemq.xml of Classic or the broker.xml of Artemis, or - for standard input
    file: PathBuf,
    /// Directory for packhorse.toml and definitions.toml
    #[arg(long, value_name = "DIR", default_value = ".")]
    out: PathBuf,
    /// The value of a placeholder in the file; may be repeated
    #[arg(long, short = 'D', value_name = "NAME=VALUE", value_parser = assignment)]
    define: Vec<(String, String)>,
    /// Replace existing files
    #[arg(long)]
    force: bool,
}

pub(crate) fn assignment(text: &str) -> Result<(String, String), &'static str> {
    text.split_once('=').map(|(name, value)| (name.into(), value.into())).ok_or("must be NAME=VALUE")
}

fn check(configuration: &str) -> Result<(), String> {
    let mut effective = Effective::defaults();
    let read = effective.file(Path::new("the result"), configuration);
    read.and_then(|()| ServeConfig::check_ranges(&effective)).map_err(|mistake| mistake.0)
}

pub(crate) fn run(import: &Import) -> CommandResult {
    let refused = |why: String| End::Refused(format!("{}: {}", import.file.display(), escape(&why)));
    let properties = import.define.iter().cloned().collect();
    let translation = translate(&input::read(&import.file)?, &properties, &check).map_err(refused)?;
    check(&translation.configuration).map_err(refused)?;
    let paths = ["packhorse.toml", "definitions.toml"].map(|name| import.out.join(name));
    if let Some(path) = paths.iter().find(|path| path.exists() && !import.force) {
        return Err(End::Refused(format!(
            "{} exists; choose another --out, or replace it with --force",
            path.display()
        )));
    }
    for (path, text) in paths.iter().zip([&translation.configuration, &translation.definitions]) {
        let written = fs::create_dir_all(&import.out).and_then(|()| fs::write(path, text));
        written.map_err(|error| End::Refused(format!("cannot write {}: {error}", path.display())))?;
    }
    for Omission { line, what, reason } in &translation.omissions {
        outln!("line {line}: {}: {}", escape(what), escape(reason));
    }
    let [configuration, definitions] = paths.each_ref().map(|path| path.display());
    outln!("wrote {configuration} and {definitions}; not translated: {}", translation.omissions.len());
    outln!("next: packhorse user add NAME --role admin, if the broker listens beyond loopback");
    outln!("      packhorse serve --config {configuration}");
    outln!("      packhorse definitions import {definitions}");
    Ok(())
}
