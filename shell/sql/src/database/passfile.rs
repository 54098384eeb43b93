//! libpq's password file, with lines of `host:port:database:user:password`.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Once;

/// Returns the password of the first line that matches the host, port, database and user.
pub(super) fn lookup(path: &Path, wanted: [&str; 4]) -> Option<String> {
    if path
        .metadata()
        .ok()
        .filter(|file| file.is_file())?
        .permissions()
        .mode()
        & 0o077
        != 0
    {
        static WARNED: Once = Once::new();
        WARNED.call_once(|| {
            tracing::warn!(
                "{} is ignored because others can access it; run chmod 600",
                path.display()
            )
        });
        return None;
    }
    let text = super::service::read_limited(path);
    find(
        &text
            .inspect_err(|error| tracing::warn!("{} is ignored: {error}", path.display()))
            .ok()?,
        wanted,
    )
}

pub(super) fn find(text: &str, wanted: [&str; 4]) -> Option<String> {
    let lines = text
        .trim_start_matches('\u{feff}')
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

fn fields(line: &str) -> Vec<String> {
    let (mut fields, mut field, mut characters) = (Vec::new(), String::new(), line.chars());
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
