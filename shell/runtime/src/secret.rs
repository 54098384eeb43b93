//! Passwords and shared secrets in settings. No output or error contains them.

use crate::load::{Effective, Mistake, read_text};
use crate::value::{Kind, Value};
use crate::{paths, settings};
use std::fmt;
use std::path::Path;

/// What is shown in place of a secret.
pub(crate) const HIDDEN: &str = "(hidden)";
const MIN_SHARED_SECRET_BYTES: usize = 16;
/// The shared secret of the manual's examples.
const EXAMPLE_SECRET: &str = "replace-this-with-a-long-random-string";

/// The value of a [`Kind::Secret`] setting.
#[derive(Clone, PartialEq, Eq, serde::Deserialize, serde::Serialize)]
pub struct SecretText(pub(crate) String);

impl fmt::Debug for SecretText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(HIDDEN)
    }
}

impl Effective {
    /// Returns the secret `name`, or the content of the file that `<name>_file` names. Empty if
    /// neither is set.
    pub(crate) fn secret(&self, name: &str) -> Result<String, Mistake> {
        let file_setting = format!("{name}_file");
        let file = self.text(&file_setting);
        let file_origin = self.origin(&file_setting);

        match (self.get(name), file) {
            ((Value::Secret(secret), _), "") => Ok(secret.0.clone()),
            ((Value::Secret(_), origin), _) => Err(Mistake(format!(
                "{origin}: {name} must not be set together with {file_setting} ({file_origin})"
            ))),
            (_, "") => Ok(String::new()),
            _ => read_secret(Path::new(file))
                .map_err(|why| Mistake(format!("{file_origin}: {file_setting}: {why}"))),
        }
    }
}

/// Refuses a weak secret for a replica set or a cluster. `peer` is what errors call one of its brokers.
pub(crate) fn check_strength(
    setting: &str,
    secret: &str,
    peer: &str,
    is_on_loopback: bool,
) -> Result<(), Mistake> {
    let advice = "generate one with `openssl rand -base64 32`";
    if secret.len() < MIN_SHARED_SECRET_BYTES {
        return Err(Mistake(format!(
            "{setting} must have at least {MIN_SHARED_SECRET_BYTES} bytes, got {}; {advice}",
            secret.len()
        )));
    }
    if secret.trim() == EXAMPLE_SECRET && !is_on_loopback {
        return Err(Mistake(format!(
            "{setting} must not be the manual's example if a {peer} is beyond loopback; {advice}"
        )));
    }
    Ok(())
}

/// Reads a secret from a file, without the byte order mark and the line ending that editors add.
///
/// # Errors
/// The file is unreadable or empty.
pub fn read_secret(path: &Path) -> Result<String, String> {
    let text = read_text(paths::expand_home(path).as_deref().unwrap_or(path))
        .map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    // A script that copies a marked file adds a second mark.
    match text
        .trim_start_matches('\u{feff}')
        .trim_end_matches(['\r', '\n'])
    {
        "" => Err(format!("{} must not be empty", path.display())),
        secret => Ok(secret.into()),
    }
}

/// Returns `value` for an error message, unless it may be a secret. The key may be misspelled.
pub(crate) fn redact<'v>(key: &str, value: &'v str) -> &'v str {
    let key = key.trim().to_lowercase();
    let is_secret = settings::near(&key)
        .and_then(settings::find)
        .is_some_and(|setting| setting.kind == Kind::Secret);
    let looks_secret = !key.ends_with("_file")
        && ["pass", "pwd", "secret"]
            .iter()
            .any(|part| key.contains(part));

    if is_secret
        || looks_secret
        || value.contains("password=")
        || packhorse_http::has_credentials(value)
    {
        HIDDEN
    } else {
        value
    }
}
