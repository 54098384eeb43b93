//! Gathers the value and origin of each setting. A flag overrides the environment, which overrides
//! the file, which overrides the default.
//!
//! This module reports unknown names and values of the wrong type. `config` checks what the values
//! mean.

mod variables;

use crate::bridges::{self, BridgeTable};
use crate::secret::redact;
use crate::settings::{self, SETTINGS, Setting};
use crate::value::Value;
use crate::{addresses, logging, paths};
use packhorse_http::DefinitionsFile;
use packhorse_http::values::UNLIMITED_RETENTION;
use packhorse_model::AddressRule;
use packhorse_sql::Database;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use toml::de::{DeTable, DeValue};
use variables::Variable;

/// Maximum size of a configuration file.
const MAX_FILE_BYTES: usize = 1 << 20;

/// Where a value comes from.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum Origin {
    /// The built-in default.
    Default,
    /// A line of the configuration file.
    File {
        /// The file as named by the user.
        path: PathBuf,
        /// The line number, from 1.
        line: usize,
    },
    /// An environment variable.
    Environment(String),
    /// A flag of the command line, as it is written there.
    Flag(String),
}

impl Origin {
    /// One word for tables and the API.
    pub fn word(&self) -> &'static str {
        match self {
            Origin::Default => "default",
            Origin::File { .. } => "file",
            Origin::Environment(_) => "environment",
            Origin::Flag(_) => "flag",
        }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Default => f.write_str("default"),
            Origin::File { path, line } => write!(f, "{}:{line}", path.display()),
            Origin::Environment(name) => write!(f, "environment {name}"),
            Origin::Flag(flag) => write!(f, "flag {flag}"),
        }
    }
}

/// An invalid configuration. The text names the origin, the setting, the rule and the value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", logging::one_line(.0))]
pub struct Mistake(pub String);

/// The settings from the command line.
#[derive(Clone, Debug, Default)]
pub struct Flags {
    /// The file to read, if any.
    pub config: Option<PathBuf>,
    /// Setting, value, and the flag as written.
    pub values: Vec<(&'static str, Value, String)>,
}

impl Flags {
    /// Adds one value.
    pub fn set(&mut self, name: &'static str, value: Value, flag: &str) {
        let flag = match flag.split_once(' ') {
            Some((flag, text)) => format!("{flag} {}", redact(name, text)),
            None => flag.into(),
        };
        self.values.push((name, value, flag));
    }

    /// Adds `SECTION.KEY=VALUE`.
    pub fn set_text(&mut self, assignment: &str) -> Result<(), Mistake> {
        let Some((name, text)) = assignment.split_once('=') else {
            let name = assignment.split([':', ' ']).next().unwrap_or_default();
            return Err(Mistake(format!(
                "--set {name}: write --set SECTION.KEY=VALUE"
            )));
        };

        let flag = format!("--set {name}={}", redact(name, text));
        let setting = known(name.trim(), &Origin::Flag(flag.clone()))?;
        let value = read(setting, text, &Origin::Flag(flag.clone()))?;
        self.values.push((setting.name, value, flag));
        Ok(())
    }
}

/// The value of every setting, with its origin.
#[derive(Clone, Debug)]
pub struct Effective {
    values: BTreeMap<&'static str, (Value, Origin)>,
    pub(crate) bridges: Vec<BridgeTable>,
    pub(crate) groups: Vec<packhorse_access::Group>,
    addresses: Vec<(AddressRule, Origin)>,
    warnings: Vec<String>,
    /// The configuration file, unless it is a pipe, which can be read only once.
    pub(crate) source: Option<PathBuf>,
    /// Only [`Effective::make_temporary`] sets this, together with `data.dir`.
    pub(crate) is_temporary: bool,
    /// The file to import before any client is served.
    pub(crate) definitions: Option<Arc<DefinitionsFile>>,
}

/// The settings of an [`Effective`] without its tables, for the process that replaces this one.
#[derive(Deserialize, Serialize)]
pub(crate) struct SettingValues {
    values: BTreeMap<String, (Value, Origin)>,
    source: Option<PathBuf>,
}

impl Effective {
    /// Combines the defaults, the file that `flags` names, `environment` and `flags`. Each
    /// overrides the ones before it.
    pub fn gather(
        flags: &Flags,
        environment: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Effective, Mistake> {
        let mut all = Effective::defaults();
        if let Some(path) = &flags.config {
            // A file at the literal path takes precedence over the home directory.
            let resolved = match paths::expand_home(path) {
                Some(expanded) if !path.exists() => expanded,
                _ => path.clone(),
            };
            let text = read_text(&resolved).map_err(|error| {
                Mistake(format!(
                    "cannot read the configuration file {}: {error}",
                    path.display()
                ))
            })?;
            all.file(path, &text)?;
            if resolved.is_file() {
                all.source = Some(path.clone());
            }
        }

        all.environment(environment)?;
        for (name, value, flag) in &flags.values {
            let setting = settings::find(name).expect("flags name settings of the table");
            all.put(setting, value.clone(), Origin::Flag(flag.clone()))?;
        }

        all.expand_paths();
        all.warn_of_unused_data_dir();
        all.warn_of_doubtful_values();
        all.warn_of_unlimited_retention();
        Ok(all)
    }

    /// Reads the configuration file again. Flags and the environment still override it.
    pub(crate) fn reread(&self) -> Result<Effective, Mistake> {
        let Some(path) = self.source.clone() else {
            return Ok(self.clone());
        };
        let flags = Flags {
            config: Some(path),
            ..Flags::default()
        };
        let mut new = Effective::gather(&flags, [])?;
        new.is_temporary = self.is_temporary;

        let overrides = self
            .values
            .iter()
            .filter(|(_, (_, origin))| matches!(origin, Origin::Environment(_) | Origin::Flag(_)));
        new.values
            .extend(overrides.map(|(name, entry)| (*name, entry.clone())));

        // Only now is it known whether a flag or the environment names the database.
        new.warn_of_unlimited_retention();
        Ok(new)
    }

    pub(crate) fn to_values(&self) -> SettingValues {
        let values = self.values.iter();
        SettingValues {
            values: values
                .map(|(name, entry)| (name.to_string(), entry.clone()))
                .collect(),
            source: self.source.clone(),
        }
    }

    /// Takes the values that were in force in the previous process. They differ from those of its file
    /// where a reload has left a change to a restart.
    pub(crate) fn restore(&mut self, mut previous: SettingValues) {
        self.source = previous.source;
        for (name, entry) in &mut self.values {
            if let Some(value) = previous.values.remove(*name) {
                *entry = value;
            }
        }
    }

    /// Sets a value that the process which started this one has chosen.
    pub(crate) fn inherit(&mut self, name: &str, text: &str) -> Result<(), Mistake> {
        let origin = Origin::Flag("of the previous process".into());
        let setting = known(name, &origin)?;
        self.put(setting, read(setting, text, &origin)?, origin)
    }

    /// Sets a value that `flag` implies.
    pub(crate) fn set_by_flag(
        &mut self,
        name: &str,
        value: Value,
        flag: &str,
    ) -> Result<(), Mistake> {
        let origin = Origin::Flag(flag.into());
        self.put(known(name, &origin)?, value, origin)
    }

    /// Makes the broker import `file` before it serves any client.
    ///
    /// # Errors
    /// The settings name a database, a cluster or a replica set.
    pub fn import_at_start(&mut self, file: DefinitionsFile) -> Result<(), Mistake> {
        self.check_single_broker("--definitions")?;
        self.definitions = Some(Arc::new(file));
        Ok(())
    }

    /// Checks the precondition of a `flag` that only a single broker with a journal supports.
    pub(crate) fn check_single_broker(&self, flag: &str) -> Result<(), Mistake> {
        for (name, shorthand) in [
            ("store.url", "--store"),
            ("store.url_file", "--store"),
            ("cluster.name", "--cluster"),
            ("cluster.join", "--join"),
            ("replication.members", "--replicas"),
        ] {
            let (value, origin) = self.get(name);
            let is_set = match value {
                Value::Secret(secret) => !secret.0.is_empty(),
                Value::List(items) => !items.is_empty(),
                _ => self.optional_text(name).is_some(),
            };
            if is_set {
                return Err(Mistake(format!(
                    "{origin}: {flag} must not be combined with {shorthand} or {name}, because it \
                     needs a single broker with a data directory"
                )));
            }
        }
        Ok(())
    }

    /// Drops the file's bridges, which belong to another node, and keeps a reload from bringing
    /// them back.
    pub(crate) fn detach_from_file(&mut self) {
        self.bridges = Vec::new();
        self.source = None;
    }

    /// Undoes the changes since `old` to the selected settings, and returns their names.
    pub(crate) fn revert(
        &mut self,
        old: &Effective,
        selected: impl Fn(&str) -> bool,
    ) -> Vec<String> {
        let mut reverted = Vec::new();
        for (name, entry) in &mut self.values {
            if entry.0 != old.values[name].0 && selected(name) {
                *entry = old.values[name].clone();
                reverted.push(name.to_string());
            }
        }
        reverted
    }

    /// Returns the probable mistakes that do not prevent a start, one line each.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    fn warn(&mut self, warning: &str) {
        self.warnings.push(logging::one_line(warning).into_owned());
    }

    /// Warns if a flag names a data directory although the store is PostgreSQL. A `data.dir` in a
    /// file causes no warning, because the packaged files set it for every store.
    fn warn_of_unused_data_dir(&mut self) {
        if let (_, origin @ Origin::Flag(_)) = self.get("data.dir")
            && self.names_database()
        {
            let advice = "`packhorse store migrate` moves a data directory there";
            self.warn(&format!(
                "{origin} is ignored, because the store is PostgreSQL; {advice}"
            ));
        }
    }

    fn names_database(&self) -> bool {
        let has_url = matches!(self.get("store.url").0, Value::Secret(url) if !url.0.is_empty());
        has_url || !self.text("store.url_file").is_empty()
    }

    fn warn_of_unlimited_retention(&mut self) {
        if self.names_database()
            && let Some(origin) = addresses::find_unlimited_retention(&self.addresses)
        {
            let warning = format!("{origin}: {UNLIMITED_RETENTION}");
            if !self.warnings.contains(&warning) {
                self.warn(&warning);
            }
        }
    }

    fn warn_of_doubtful_values(&mut self) {
        for setting in SETTINGS {
            let (caution, origin) = match self.get(setting.name) {
                (_, Origin::Default) => continue,
                (Value::Text(text), origin) => (packhorse_http::values::name_caution(text), origin),
                (Value::Number(0), origin) if setting.name == "data.min_free_bytes" => (
                    Some("0 means a tenth of the volume, at most 1 GiB; it does not turn the reserve off".into()),
                    origin,
                ),
                _ => continue,
            };
            if let Some(caution) = caution {
                self.warn(&format!("{origin}: {}: {caution}", setting.name));
            }
        }
    }

    /// Expands the home directory in path settings, unless that would abandon a store at the
    /// literal path.
    fn expand_paths(&mut self) {
        let data = PathBuf::from(self.text("data.dir"));
        for name in [
            "data.dir",
            "ready.file",
            "tls.cert",
            "tls.key",
            "tls.client_ca",
            "traces.ca_file",
            "oidc.ca_file",
            "ldap.ca_file",
        ] {
            let text = self.text(name).to_string();
            let origin = self.origin(name).clone();
            if !text.starts_with(['~', '$']) {
                continue;
            }

            let path = Path::new(&text);
            let why = if path.starts_with(&data) && paths::holds_store(&data) {
                "a store already exists there"
            } else if let Some(expanded) = paths::expand_home(path) {
                self.values.insert(
                    name,
                    (Value::Text(expanded.to_string_lossy().into()), origin),
                );
                continue;
            } else {
                "only ~/ and $HOME/ are expanded, and only if the home directory is known"
            };
            self.warn(&format!(
                "{origin}: {name} is taken literally as ./{text}: {why}"
            ));
        }
    }

    /// The defaults alone.
    pub fn defaults() -> Effective {
        let values = SETTINGS
            .iter()
            .map(|setting| (setting.name, ((setting.default)(), Origin::Default)))
            .collect();
        Effective {
            values,
            bridges: Vec::new(),
            groups: Vec::new(),
            addresses: Vec::new(),
            warnings: Vec::new(),
            source: None,
            is_temporary: false,
            definitions: None,
        }
    }

    /// Applies the text of a configuration file over the current values.
    pub fn file(&mut self, path: &Path, text: &str) -> Result<(), Mistake> {
        let place = |start: usize| Origin::File {
            path: path.into(),
            line: line_of(text, start),
        };
        let table = DeTable::parse(text).map_err(|error| syntax_error(&error, text, place))?;

        for (section, content) in table.get_ref() {
            let name: &str = section.get_ref().as_ref();
            if matches!(name, "bridge" | "bridges") {
                self.bridges.extend(bridges::parse(content, place)?);
                continue;
            }
            if matches!(name, "group" | "groups") {
                self.groups.extend(crate::groups::parse(content, place)?);
                continue;
            }
            if matches!(name, "address" | "addresses") {
                let rules = addresses::parse(content, text, place, |warning| self.warn(&warning))?;
                self.addresses.extend(rules);
                continue;
            }

            let origin = place(section.span().start);
            let DeValue::Table(keys) = content.get_ref() else {
                return Err(Mistake(format!(
                    "{origin}: {name} is outside of a [section]"
                )));
            };
            // An unknown section that has keys is reported by its first key, with a suggestion.
            let is_in_section = |setting: &Setting| setting.name.split('.').next() == Some(name);
            if keys.is_empty() && !SETTINGS.iter().any(is_in_section) {
                return Err(Mistake(format!("{origin}: there is no section [{name}]")));
            }

            for (key, value) in keys {
                let origin = place(key.span().start);
                let setting = known(&format!("{name}.{}", key.get_ref()), &origin)?;
                let value = Value::from_toml(value.get_ref())
                    .ok_or_else(|| wrong(setting, &text[value.span()], &origin))?;
                self.put(setting, value, origin)?;
            }
        }
        Ok(())
    }

    /// Applies the variables `PACKHORSE_SECTION__KEY` over the current values. A near miss is an
    /// error, because the broker would otherwise serve alone, or from another store.
    fn environment(
        &mut self,
        variables: impl IntoIterator<Item = (String, String)>,
    ) -> Result<(), Mistake> {
        let mut misspelled = Vec::new();
        for (variable, text) in variables {
            match Variable::classify(&variable, &text) {
                Variable::Setting(name) => {
                    let origin = Origin::Environment(variable);
                    let setting = known(&name, &origin)?;
                    let value = read(setting, &text, &origin)?;
                    self.put(setting, value, origin)?;
                }
                Variable::NearMiss(right) => misspelled.push(format!(
                    "environment {variable}: no setting has this name; did you mean {right}?"
                )),
                Variable::Unknown => self.warn(&format!(
                    "environment variable {variable} is ignored; settings are named \
                     PACKHORSE_SECTION__KEY, with two underscores"
                )),
                Variable::Other => {}
            }
        }

        if misspelled.is_empty() {
            Ok(())
        } else {
            Err(Mistake(misspelled.join(" ")))
        }
    }

    /// Converts a value to the setting's type, and stores it in place of the current one.
    fn put(&mut self, setting: &Setting, value: Value, origin: Origin) -> Result<(), Mistake> {
        // This error omits the origin, because that of a flag would print the private key.
        if matches!(&value, Value::Text(text) if text.contains("-----BEGIN"))
            && setting.kind == crate::Kind::Text
        {
            return Err(Mistake(format!(
                "{} must not contain PEM data; give the path of a file",
                setting.name
            )));
        }

        // This error also omits the origin, which would print the URL's password.
        if setting.name == "data.dir"
            && matches!(&value, Value::Text(text) if Database::resembles_url(text))
        {
            let rule =
                "must be a directory, not a URL; give a PostgreSQL URL with --store or store.url";
            return Err(Mistake(format!("data.dir (--data) {rule}")));
        }

        let value = setting
            .kind
            .convert(&value)
            .ok_or_else(|| wrong(setting, &value.to_string(), &origin))?;
        self.values.insert(setting.name, (value, origin));
        Ok(())
    }

    /// Returns the value and origin of a setting. Panics if `name` is not in [`SETTINGS`].
    pub fn get(&self, name: &str) -> (&Value, &Origin) {
        let (value, origin) = &self.values[name];
        (value, origin)
    }

    pub(crate) fn origin(&self, name: &str) -> &Origin {
        let (_, origin) = self.get(name);
        origin
    }

    /// All settings in the table's order.
    pub fn iter(&self) -> impl Iterator<Item = (&'static Setting, &Value, &Origin)> {
        SETTINGS.iter().map(|setting| {
            let (value, origin) = self.get(setting.name);
            (setting, value, origin)
        })
    }

    /// Returns the bridges that the configuration file defines, and where.
    pub fn bridges(&self) -> impl Iterator<Item = (&packhorse_broker::Bridge, &Origin)> {
        self.bridges
            .iter()
            .map(|table| (&table.bridge, &table.origin))
    }

    /// Returns the address patterns that the configuration file defines, and where.
    pub fn addresses(&self) -> &[(AddressRule, Origin)] {
        &self.addresses
    }

    /// The document of `GET /api/v1/config` and `config show --json`.
    pub fn to_json(&self) -> serde_json::Value {
        let settings = self
            .iter()
            .map(|(setting, value, origin)| packhorse_api::config::Setting {
                name: setting.name.into(),
                value: value.to_json(),
                origin: origin.word().into(),
                from: (*origin != Origin::Default).then(|| origin.to_string()),
                help: setting.help.into(),
            });
        packhorse_api::to_json(&packhorse_api::config::Config {
            settings: settings.collect(),
        })
    }

    pub(crate) fn number(&self, name: &str) -> u64 {
        match self.get(name).0 {
            Value::Number(n) => *n,
            other => unreachable!("{name} is a number by its kind, not {other}"),
        }
    }

    pub(crate) fn flag(&self, name: &str) -> bool {
        matches!(self.get(name).0, Value::Flag(true))
    }

    pub(crate) fn text(&self, name: &str) -> &str {
        match self.get(name).0 {
            Value::Text(text) => text,
            other => unreachable!("{name} is a text by its kind, not {other}"),
        }
    }

    /// Returns a text setting, or `None` if it is empty.
    pub(crate) fn optional_text(&self, name: &str) -> Option<&str> {
        match self.text(name) {
            "" => None,
            text => Some(text),
        }
    }

    pub(crate) fn list(&self, name: &str) -> &[String] {
        match self.get(name).0 {
            Value::List(items) => items,
            other => unreachable!("{name} is a list by its kind, not {other}"),
        }
    }
}

fn known(name: &str, origin: &Origin) -> Result<&'static Setting, Mistake> {
    settings::find(name).ok_or_else(|| {
        let hint = settings::near(&name.to_lowercase()).map(|near| format!("did you mean {near}?"));
        let hint = hint
            .as_deref()
            .unwrap_or("`packhorse config show` lists all settings");
        Mistake(format!("{origin}: unknown setting {name}; {hint}"))
    })
}

fn read(setting: &Setting, text: &str, origin: &Origin) -> Result<Value, Mistake> {
    setting
        .kind
        .convert(&Value::Text(text.into()))
        .ok_or_else(|| wrong(setting, text, origin))
}

fn wrong(setting: &Setting, value: &str, origin: &Origin) -> Mistake {
    let value = short(redact(setting.name, value));
    Mistake(format!(
        "{origin}: {} = {value}: must be {}",
        setting.name,
        setting.kind.expected()
    ))
}

/// Describes a TOML error in the file `text`, with advice if its line has a common mistake.
fn syntax_error(error: &toml::de::Error, text: &str, place: impl Fn(usize) -> Origin) -> Mistake {
    let at = error.span().map_or(0, |span| span.start);
    let line = text.lines().nth(line_of(text, at) - 1).unwrap_or_default();
    Mistake(format!(
        "{}: {}{}",
        place(at),
        error.message(),
        syntax_hint(line).unwrap_or_default()
    ))
}

/// Returns advice for common TOML errors: an invisible character, or missing quotes as in
/// `size = 10MB`.
fn syntax_hint(line: &str) -> Option<String> {
    if let Some(c) = line
        .chars()
        .find(|&c| (c.is_whitespace() && !c.is_ascii()) || c == '\u{200b}')
    {
        return Some(format!(
            "; the line contains the invisible character U+{:04X}",
            u32::from(c)
        ));
    }

    let (key, value) = line.split('#').next()?.split_once('=')?;
    let value = value.trim();
    let unquoted = !value.is_empty()
        && !value.contains(['"', '\'', '[', '{'])
        && DeValue::parse(value).is_err();
    if !unquoted {
        return None;
    }

    // What looks like a comment may be the rest of a password, so the whole line is checked.
    let value = if packhorse_http::has_credentials(line) {
        crate::secret::HIDDEN
    } else {
        value
    };
    let value = short(redact(key, value).trim_matches(['“', '”']));
    Some(format!("; write {} = {value:?}", key.trim()))
}

/// Reads a configuration file or a secret.
pub(crate) fn read_text(path: &Path) -> io::Result<String> {
    let bytes = crate::in_force::read(path, MAX_FILE_BYTES as u64 + 1)?;
    if bytes.len() > MAX_FILE_BYTES {
        return Err(io::Error::other(format!(
            "it must be at most {MAX_FILE_BYTES} bytes"
        )));
    }

    crate::decode_text(&bytes)
}

fn short(text: &str) -> String {
    if text.chars().count() > 60 {
        format!("{text:.60}…")
    } else {
        text.into()
    }
}

pub(crate) fn line_of(text: &str, at: usize) -> usize {
    1 + text.as_bytes()[..at.min(text.len())]
        .iter()
        .filter(|b| **b == b'\n')
        .count()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn env(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
        pairs
            .iter()
            .map(|(k, v)| (k.to_string(), v.to_string()))
            .collect()
    }

    fn refused(text: &str) -> String {
        Effective::defaults()
            .file(Path::new("p.toml"), text)
            .unwrap_err()
            .0
    }

    #[test]
    fn flag_beats_environment_beats_file_beats_default() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("p.toml");
        std::fs::write(
            &path,
            "[limits]\nmax_links = 1\nmax_sessions = 2\n\nmax_frame_bytes = 0x1_000\n",
        )
        .unwrap();
        let mut flags = Flags {
            config: Some(path.clone()),
            values: Vec::new(),
        };
        flags.set_text("limits.max_links=3").unwrap();
        let variables = env(&[
            ("PACKHORSE_LIMITS__MAX_LINKS", "4"),
            ("PACKHORSE_LIMITS__MAX_SESSIONS", "5"),
            ("PACKHORSE_URL", "http://x"),
            ("OTHER__KEY", "x"),
        ]);
        let all = Effective::gather(&flags, variables).unwrap();
        assert_eq!(
            all.get("limits.max_links"),
            (
                &Value::Number(3),
                &Origin::Flag("--set limits.max_links=3".into())
            )
        );
        let origin = Origin::Environment("PACKHORSE_LIMITS__MAX_SESSIONS".into());
        assert_eq!(all.get("limits.max_sessions"), (&Value::Number(5), &origin));
        assert_eq!(
            all.get("limits.max_frame_bytes"),
            (&Value::Number(4096), &Origin::File { path, line: 5 })
        );
        assert_eq!(
            all.get("queues.auto_create"),
            (&Value::Flag(true), &Origin::Default)
        );
    }

    #[test]
    fn an_unknown_key_is_refused_with_line_and_near_match() {
        assert_eq!(
            refused("[limits]\n\nmax_link = 1\n"),
            "p.toml:3: unknown setting limits.max_link; did you mean limits.max_links?"
        );
        assert_eq!(
            refused("[journal]\nfsync = false\n"),
            "p.toml:2: unknown setting journal.fsync; `packhorse config show` lists all settings"
        );
        assert_eq!(
            refused("[disk]\nwatermark_bytes = 1\n"),
            "p.toml:2: unknown setting disk.watermark_bytes; did you mean data.min_free_bytes?"
        );
        assert_eq!(
            refused("shards = 2"),
            "p.toml:1: shards is outside of a [section]"
        );
        assert_eq!(
            refused("[nothing]\n"),
            "p.toml:1: there is no section [nothing]"
        );
        let bad = env(&[("PACKHORSE_BROKER__SHARD", "1")]);
        assert_eq!(
            Effective::gather(&Flags::default(), bad).unwrap_err().0,
            "environment PACKHORSE_BROKER__SHARD: unknown setting broker.shard; did you mean broker.shards?"
        );
        assert!(
            Flags::default()
                .set_text("broker.shards")
                .unwrap_err()
                .0
                .contains("--set SECTION.KEY=VALUE")
        );
    }

    #[test]
    fn a_wrong_value_is_refused_with_place_rule_and_value() {
        assert_eq!(
            refused("[broker]\nshards = \"two\"\n"),
            "p.toml:2: broker.shards = \"two\": must be a whole number from 1 to 64"
        );
        assert_eq!(
            refused("[broker]\nshards = -1\n"),
            "p.toml:2: broker.shards = -1: must be a whole number from 1 to 64"
        );
        assert!(refused("[http]\nlisten = \"localhost:x\"\n").contains("must be ADDRESS:PORT"));
        assert!(
            refused("[amqp]\nlisten = [1]\n")
                .starts_with("p.toml:2: amqp.listen = [1]: must be a list of")
        );
        assert!(
            refused("[broker]\nshards = \n").starts_with("p.toml:2: "),
            "syntax errors have a line too"
        );
    }

    #[test]
    fn the_document_has_every_setting_with_its_origin() {
        let mut flags = Flags::default();
        flags.set("data.dir", Value::Text("/d".into()), "--data /d");
        let document = Effective::gather(&flags, []).unwrap().to_json();
        let settings = document["settings"].as_array().unwrap();
        assert_eq!(settings.len(), SETTINGS.len());
        let of = |name: &str| settings.iter().find(|s| s["name"] == name).unwrap();
        assert_eq!(of("data.dir")["value"], "/d");
        assert_eq!(of("data.dir")["origin"], "flag");
        assert_eq!(of("data.dir")["from"], "flag --data /d");
        assert_eq!(of("queues.auto_create")["value"], true);
        assert_eq!(of("queues.auto_create")["origin"], "default");
    }
}
