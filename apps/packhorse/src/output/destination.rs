//! Where an export goes: a file, or standard output.

use crate::End;
use clap::Args;
use std::fs::File;
use std::io::{self, BufWriter, IsTerminal, Write};
use std::os::fd::AsFd;
use std::path::PathBuf;

#[derive(Args)]
pub(crate) struct Destination {
    /// File to write [default: standard output]
    file: Option<PathBuf>,
    /// The same as FILE
    #[arg(short, long, value_name = "FILE", conflicts_with = "file")]
    output: Option<PathBuf>,
}

pub(crate) struct Sink {
    name: String,
    writer: BufWriter<File>,
    is_terminal: bool,
}

impl Destination {
    pub(crate) fn open(&self) -> Result<Sink, End> {
        let (name, file) = match self.file.as_deref().or(self.output.as_deref()) {
            Some(path) if path != "-" => (path.display().to_string(), File::create(path)),
            _ => (
                "standard output".into(),
                io::stdout().as_fd().try_clone_to_owned().map(File::from),
            ),
        };
        let file = file.map_err(|error| failed(&name, &error))?;
        Ok(Sink {
            is_terminal: file.is_terminal(),
            writer: BufWriter::new(file),
            name,
        })
    }
}

impl Sink {
    pub(crate) fn write(&mut self, text: &str) -> Result<(), End> {
        let escaped = self.is_terminal.then(|| super::escape_document(text));
        self.writer
            .write_all(escaped.as_deref().unwrap_or(text).as_bytes())
            .map_err(|error| failed(&self.name, &error))
    }

    /// Syncs a regular file, because the next command may purge what was exported.
    pub(crate) fn finish(mut self) -> Result<(), End> {
        let sync = |file: &File| {
            if file.metadata()?.is_file() {
                file.sync_all()
            } else {
                Ok(())
            }
        };
        self.writer
            .flush()
            .and_then(|()| sync(self.writer.get_ref()))
            .map_err(|error| failed(&self.name, &error))
    }
}

/// A closed pipe ends the command without an error: its reader has seen enough.
fn failed(name: &str, error: &io::Error) -> End {
    if error.kind() == io::ErrorKind::BrokenPipe {
        End::PipeClosed
    } else {
        End::Refused(format!("cannot write to {name}: {error}"))
    }
}
