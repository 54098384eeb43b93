//! libpq's connection service file, with sections of `[name]` and lines of `option=value`.

use super::options::known;
use super::url::Environment;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

/// The limit for a service file or a password file.
const MAX_FILE_BYTES: u64 = 1 << 20;

pub(super) fn read_limited(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)?
        .take(MAX_FILE_BYTES + 1)
        .read_to_end(&mut bytes)?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(io::Error::other(format!(
            "it must have at most {MAX_FILE_BYTES} bytes"
        )));
    }

    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
    if is_malformed {
        return Err(io::Error::other(format!(
            "it must be {}, got invalid bytes; save the file as UTF-8",
            encoding.name()
        )));
    }
    Ok(text.into_owned())
}

/// Returns the options of a service, from the user's file or else from the system's.
pub(super) fn lookup(
    service: &str,
    environment: Environment<'_>,
) -> Result<Vec<(&'static str, String)>, String> {
    let own =
        environment("PGSERVICEFILE").or_else(|| Some(environment("HOME")? + "/.pg_service.conf"));
    let system = environment("PGSYSCONFDIR").map(|directory| directory + "/pg_service.conf");
    let files = Vec::from_iter(own.into_iter().chain(system));

    for path in &files {
        let text = match read_limited(Path::new(path)) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            Err(error) => return Err(format!("cannot read {path}: {error}")),
        };
        if let Some(options) = section(&text, service) {
            return options.map_err(|why| format!("{path}: {why}"));
        }
    }

    Err(format!(
        "it is not defined in {files:?}; set PGSERVICEFILE or PGSYSCONFDIR"
    ))
}

/// Parses the section of `service`. Returns `None` if the text has none.
pub(super) fn section(
    text: &str,
    service: &str,
) -> Option<Result<Vec<(&'static str, String)>, String>> {
    let mut lines = text
        .lines()
        .map(str::trim)
        .zip(1..)
        .filter(|(line, _)| !line.is_empty() && !line.starts_with('#'));

    let header = format!("[{service}]");
    lines.find(|(line, _)| line.starts_with(&header))?;

    let options = lines
        .take_while(|(line, _)| !line.starts_with('['))
        .map(|(line, number)| parse_line(line, number));
    Some(options.collect())
}

fn parse_line(line: &str, number: i32) -> Result<(&'static str, String), String> {
    if let Some((key, value)) = line.split_once('=')
        && let Ok(key) = known(key)
        && key != "service"
    {
        return Ok((key, value.to_owned()));
    }

    Err(format!(
        "line {number} must be OPTION=VALUE, with a libpq option other than service"
    ))
}
