//! libpq's password file, with lines of `host:port:database:user:password`.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Once;

/// Returns the password of the first line that matches the host, port, database and user.
pub(super) fn lookup(path: &Path, wanted: [&str; 4]) -> Option<String> {
    let metadata = path.metadata().ok()?;
    if !metadata.is_file() {
        return None;
    }

    let is_open_to_others = metadata.permissions().mode() & 0o077 != 0;
    if is_open_to_others {
        static WARNED: Once = Once::new();
        WARNED.call_once(|| {
            tracing::warn!(
                "{} is ignored because others can access it; run chmod 600",
                path.display()
            )
        });
        return None;
    }

    match super::service::read_limited(path) {
        Ok(text) => find(&text, wanted),
        Err(error) => {
            tracing::warn!("{} is ignored: {error}", path.display());
            None
        }
    }
}

/// Returns the password, which is the fifth field, of the first line whose first four fields match
/// `wanted`.
pub(super) fn find(text: &str, wanted: [&str; 4]) -> Option<String> {
    let lines = text
        .lines()
        .filter(|line| !line.starts_with('#'))
        .map(fields);
    lines
        .filter(|fields| {
            fields
                .iter()
                .zip(wanted)
                .all(|(field, wanted)| field == "*" || field == wanted)
        })
        .find_map(|fields| fields.into_iter().nth(4))
}

/// Splits a line at its colons. A backslash escapes the next character.
fn fields(line: &str) -> Vec<String> {
    let mut fields = Vec::new();
    let mut field = String::new();
    let mut characters = line.chars();
    while let Some(character) = characters.next() {
        match character {
            ':' => fields.push(std::mem::take(&mut field)),
            '\\' => field.push(characters.next().unwrap_or('\\')),
            _ => field.push(character),
        }
    }

    fields.push(field);
    fields
}
