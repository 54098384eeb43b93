//! Files that commands read. The name `-` stands for standard input. Whatever is read whole has a
//! [`Limit`].

use crate::End;
use packhorse_runtime::decode_text;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, Write};
use std::path::Path;

/// The most that a command reads into memory.
#[derive(Clone, Copy)]
pub(crate) struct Limit {
    /// What is limited, for the error.
    what: &'static str,
    bytes: u64,
}

impl Limit {
    pub(crate) const CONFIGURATION: Limit = Limit {
        what: "a configuration to import",
        bytes: 32 << 20,
    };
    pub(crate) const DEFINITIONS: Limit = Limit {
        what: "a file of definitions",
        bytes: 32 << 20,
    };
    pub(crate) const BODY: Limit = Limit {
        what: "a message body from a stream",
        bytes: 256 << 20,
    };
    /// What one AMQP data section holds.
    pub(crate) const BODY_FILE: Limit = Limit {
        what: "a message body",
        bytes: u32::MAX as u64,
    };
    pub(crate) const EDITED_BODY: Limit = Limit {
        what: "an edited message body",
        bytes: 64 << 20,
    };
    pub(crate) const BRANCH_LOG: Limit = Limit {
        what: "a log of branches",
        bytes: 64 << 20,
    };
    const UTF_16: Limit = Limit {
        what: "a file in UTF-16",
        bytes: 256 << 20,
    };
    const LINE: Limit = Limit {
        what: "a line",
        bytes: packhorse_http::MAX_IMPORT_BYTES as u64,
    };

    fn exceeded(self, got: &str) -> io::Error {
        let Limit { what, bytes } = self;
        io::Error::other(format!(
            "{what} must have at most {bytes} bytes ({} MiB), got {got}",
            bytes >> 20
        ))
    }

    /// Reads to the end, but never more than one byte beyond the limit.
    fn read(self, source: impl Read) -> io::Result<Vec<u8>> {
        let mut content = Vec::new();
        source.take(self.bytes + 1).read_to_end(&mut content)?;
        if content.len() as u64 > self.bytes {
            return Err(self.exceeded("more"));
        }
        Ok(content)
    }

    /// A regular file is refused before any of it is read.
    fn read_path(self, path: &Path) -> io::Result<Vec<u8>> {
        if let Some(length) = file_length(path)
            && length > self.bytes
        {
            return Err(self.exceeded(&length.to_string()));
        }
        self.read(source(path)?)
    }
}

pub(crate) fn unreadable(path: &Path, error: &io::Error) -> End {
    End::Refused(format!("cannot read {}: {error}", path.display()))
}

/// Returns the length of a regular file. A pipe or a device has none.
pub(crate) fn file_length(path: &Path) -> Option<u64> {
    let metadata = if path == "-" {
        std::fs::metadata("/dev/stdin")
    } else {
        path.metadata()
    };
    metadata
        .ok()
        .filter(|metadata| metadata.is_file())
        .map(|metadata| metadata.len())
}

fn source(path: &Path) -> io::Result<Box<dyn Read>> {
    Ok(if path == "-" {
        Box::new(io::stdin())
    } else {
        Box::new(File::open(path)?)
    })
}

/// Returns the content byte for byte.
pub(crate) fn read(path: &Path, limit: Limit) -> Result<Vec<u8>, End> {
    limit
        .read_path(path)
        .map_err(|error| unreadable(path, &error))
}

pub(crate) fn read_text(path: &Path, limit: Limit) -> Result<String, End> {
    decode(path, &read(path, limit)?)
}

/// Decodes the content of the text file at `path`.
pub(crate) fn decode(path: &Path, content: &[u8]) -> Result<String, End> {
    decode_text(content).map_err(|error| End::Refused(format!("{}: {error}", path.display())))
}

/// Opens lines of text as UTF-8, so that they can be read more than once. A pipe is copied to a
/// temporary file.
pub(crate) fn open_text(path: &Path) -> io::Result<File> {
    let mut source = source(path)?;
    let mut start = Vec::new();
    source.by_ref().take(2).read_to_end(&mut start)?;

    // UTF-8 is read line by line and may have any size. Two bytes hold only the marks of UTF-16.
    if encoding_rs::Encoding::for_bom(&start).is_some() {
        let text = decode_text(&Limit::UTF_16.read(start.chain(source))?)?;
        return temporary_copy(text.as_bytes());
    }
    if path != "-" && path.is_file() {
        return File::open(path);
    }
    temporary_copy(BufReader::new(start.chain(source)))
}

/// Copies line by line, so that a stream without line ends is refused before it fills the disk.
fn temporary_copy(mut source: impl BufRead) -> io::Result<File> {
    let failed = |error: io::Error| {
        io::Error::other(format!(
            "cannot copy it to the temporary folder {}: {error}; set TMPDIR to a writable folder with enough space",
            std::env::temp_dir().display()
        ))
    };

    let mut copy = io::BufWriter::new(tempfile::tempfile().map_err(failed)?);
    let mut line = Vec::new();
    loop {
        let mut limited = source.by_ref().take(Limit::LINE.bytes + 1);
        if limited.read_until(b'\n', &mut line)? == 0 {
            break;
        }
        if line.len() as u64 > Limit::LINE.bytes {
            return Err(Limit::LINE.exceeded("more"));
        }
        copy.write_all(&line).map_err(failed)?;
        line.clear();
    }

    let mut copy = copy
        .into_inner()
        .map_err(|error| failed(error.into_error()))?;
    copy.rewind().map_err(failed)?;
    Ok(copy)
}
