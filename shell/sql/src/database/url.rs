//! Parses a libpq connection URL. Errors quote no value, because a misplaced character can put the
//! password anywhere.

use super::options::{OPTIONS, Support, known};
use super::service;
use packhorse_model::SortedMap;
use percent_encoding::percent_decode_str;

/// Looks up an environment variable.
pub(super) type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Options that identify the database in every log line about it.
const IDENTIFYING: [&str; 3] = ["user", "host", "dbname"];
/// Other options whose values errors or the server may quote.
const QUOTED: &[&str] = &[
    "passfile",
    "sslrootcert",
    "sslcrl",
    "sslcrldir",
    "sslcert",
    "sslkey",
    "application_name",
    "fallback_application_name",
    "options",
];
const MISPLACED: &str = "an option is misplaced: begin the options with ?, separate them with &, and write = in a \
                         name or password as %3D";

/// Connection options by their libpq names. No value is empty.
#[derive(Default)]
pub(super) struct Options(SortedMap<&'static str, Setting>);

struct Setting {
    value: String,
    /// The environment variable that the value came from, if any.
    variable: Option<&'static str>,
}

/// Returns what follows the scheme of a PostgreSQL URL.
pub(super) fn strip_scheme(url: &str) -> Option<&str> {
    let (scheme, rest) = url.trim().split_once("://")?;
    match &*scheme.to_ascii_lowercase() {
        "postgres" | "postgresql" | "jdbc:postgresql" => Some(rest),
        _ => None,
    }
}

pub(super) fn assigns_password(text: &str) -> bool {
    text.to_ascii_lowercase().contains("password=")
}

/// Decodes the value of an option. Refuses one that has swallowed the next option, which may be the
/// password.
fn decode_option(key: &str, raw: &str) -> Result<String, String> {
    let value = decode(raw)?;
    let is_identifying = IDENTIFYING.contains(&key);
    let may_be_printed = is_identifying || QUOTED.contains(&key);

    if (is_identifying && raw.contains('=')) || (may_be_printed && assigns_password(&value)) {
        return Err(MISPLACED.into());
    }
    Ok(value)
}

impl Options {
    pub(super) fn parse(url: &str, environment: Environment<'_>) -> Result<Options, String> {
        let rest = strip_scheme(url)
            .ok_or("it must look like postgres://USER:PASSWORD@HOST:PORT/DATABASE")?;
        let (login, rest) = split_login(rest);
        // If a misplaced password contains @, its end would become the host.
        if login.split(['&', ';']).skip(1).any(assigns_password) {
            return Err(MISPLACED.into());
        }

        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (hosts, name) = rest.split_once('/').unwrap_or((rest, ""));
        let (hosts, ports): (Vec<_>, Vec<_>) =
            hosts.split(',').map(split_port).collect::<Result<_, _>>()?;

        let mut options = Options::default();
        let ports = if ports.iter().all(|port| port.is_empty()) {
            String::new()
        } else {
            ports.join(",")
        };
        let hosts = hosts.join(",");
        for (key, value) in [
            ("user", user),
            ("password", password),
            ("host", &hosts),
            ("port", &ports),
            ("dbname", name),
        ] {
            options.set(key, decode_option(key, value)?);
        }

        let is_jdbc = url.trim().to_ascii_lowercase().starts_with("jdbc:");
        options.add_query(query, is_jdbc)?;
        options.complete(environment)?;
        Ok(options)
    }

    /// Adds the options that follow the `?` of a URL.
    fn add_query(&mut self, query: &str, is_jdbc: bool) -> Result<(), String> {
        let mut implied_mode = None;
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            match &*pair.to_ascii_lowercase() {
                // Each driver has its own meaning of this, and `sslmode` takes precedence.
                "ssl" | "ssl=" | "ssl=true" if is_jdbc => implied_mode = Some("verify-full"),
                "ssl=false" if is_jdbc => implied_mode = None,
                "ssl=true" => implied_mode = Some("require"),
                _ => {
                    let (key, value) = pair
                        .split_once('=')
                        .ok_or("each option must be NAME=VALUE; write & in a value as %26")?;
                    self.set(known(key)?, decode_option(key, value)?);
                }
            }
        }

        self.set_default("sslmode", implied_mode.map(String::from), None);
        Ok(())
    }

    /// Adds what the URL leaves open, from the service and then from the environment, and refuses
    /// what is unsupported.
    fn complete(&mut self, environment: Environment<'_>) -> Result<(), String> {
        self.set_default("service", environment("PGSERVICE"), Some("PGSERVICE"));
        if let Some(name) = self.get("service") {
            let failed = |why| format!("{} cannot be used: {why}", self.name("service"));
            for (key, value) in service::lookup(name, environment).map_err(failed)? {
                self.set_default(key, Some(value), None);
            }
        }

        for &(key, variable, support) in OPTIONS {
            self.set_default(key, variable.and_then(environment), variable);
            match support {
                Support::Only([]) if self.get(key).is_some() => {
                    return Err(format!("{} is not supported; remove it", self.name(key)));
                }
                Support::Only(values) => {
                    let allowed = Vec::from_iter(values.iter().map(|name| (*name, ())));
                    self.choice(key, &allowed)?;
                }
                Support::Honored => {}
            }
        }
        Ok(())
    }

    fn set(&mut self, key: &'static str, value: String) {
        if !value.is_empty() {
            self.0.insert(
                key,
                Setting {
                    value,
                    variable: None,
                },
            );
        }
    }

    fn set_default(
        &mut self,
        key: &'static str,
        value: Option<String>,
        variable: Option<&'static str>,
    ) {
        if let Some(value) = value
            && !value.is_empty()
        {
            self.0.entry(key).or_insert(Setting { value, variable });
        }
    }

    pub(super) fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(|setting| setting.value.as_str())
    }

    /// Names an option for an error, with the variable that has set it.
    pub(super) fn name(&self, key: &str) -> String {
        match self.0.get(key).and_then(|setting| setting.variable) {
            Some(variable) => format!("{key} (set by {variable})"),
            None => key.into(),
        }
    }

    pub(super) fn flag(&self, key: &str) -> Result<Option<bool>, String> {
        self.choice(
            key,
            &[("1", true), ("0", false), ("true", true), ("false", false)],
        )
    }

    pub(super) fn list(&self, key: &str) -> Vec<&str> {
        self.get(key)
            .map_or(Vec::new(), |list| list.split(',').map(str::trim).collect())
    }

    pub(super) fn number(&self, key: &str) -> Result<Option<u32>, String> {
        self.get(key)
            .map(str::parse)
            .transpose()
            .map_err(|_| format!("{} must be a whole number", self.name(key)))
    }

    /// Returns the choice that the option names, ignoring case. Fails if it is set to anything
    /// else.
    pub(super) fn choice<T: Copy>(
        &self,
        key: &str,
        choices: &[(&str, T)],
    ) -> Result<Option<T>, String> {
        let Some(value) = self.get(key) else {
            return Ok(None);
        };

        let found = choices
            .iter()
            .find(|(name, _)| name.eq_ignore_ascii_case(value));
        if let Some((_, choice)) = found {
            return Ok(Some(*choice));
        }

        let names = Vec::from_iter(choices.iter().map(|(name, _)| *name)).join(", ");
        Err(format!("{} must be one of {names}", self.name(key)))
    }
}

/// Splits at the last `@` before the options, so that a password may contain `@`, `/`, `?` and `#`
/// without escapes.
fn split_login(text: &str) -> (&str, &str) {
    let is_name = |name: &str| {
        !name.is_empty()
            && name
                .chars()
                .all(|c| c.is_ascii_alphabetic() || "_-".contains(c))
    };
    let starts_options = |at: &usize| {
        text[at + 1..]
            .split_once('=')
            .is_some_and(|(name, _)| is_name(name))
    };

    let end = text
        .match_indices('?')
        .map(|(at, _)| at)
        .find(starts_options)
        .unwrap_or(text.len());
    match text[..end].rfind('@') {
        Some(at) => (&text[..at], &text[at + 1..]),
        None => ("", text),
    }
}

fn split_port(address: &str) -> Result<(&str, &str), String> {
    let (host, port) = match address.strip_prefix('[') {
        Some(rest) => rest
            .split_once(']')
            .ok_or("an IPv6 address must end with ]")?,
        None => address.split_at(address.find(':').unwrap_or(address.len())),
    };
    let port = port.strip_prefix(':').unwrap_or(port);

    parse_port(port)?;
    Ok((host, port))
}

pub(super) fn parse_port(port: &str) -> Result<u16, String> {
    if port.is_empty() {
        return Ok(5432);
    }

    match port.parse() {
        Ok(number) if number > 0 => Ok(number),
        _ => Err("the port must be a number from 1 to 65535".into()),
    }
}

fn decode(text: &str) -> Result<String, String> {
    match percent_decode_str(text).decode_utf8() {
        Ok(decoded) if !decoded.contains('\0') => Ok(decoded.into_owned()),
        _ => Err("percent escapes must be UTF-8 without %00; write % itself as %25".into()),
    }
}
