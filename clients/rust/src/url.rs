//! Broker URLs. They may hold a password, so no error repeats their text.

use crate::{Result, invalid};
use percent_encoding::percent_decode_str;
use std::fmt;
use std::net::{IpAddr, Ipv6Addr};

/// One broker.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Endpoint {
    /// A name or an IP address, without brackets.
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) uses_tls: bool,
    pub(crate) credentials: Option<(String, String)>,
    pub(crate) virtual_host: Option<String>,
}

impl Endpoint {
    pub(crate) fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let host = self.host.escape_debug();
        let port = self.port;
        if self.host.contains(':') {
            write!(f, "[{host}]:{port}")
        } else {
            write!(f, "{host}:{port}")
        }
    }
}

#[derive(Default)]
pub(crate) struct Url {
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) options: Vec<(String, String)>,
}

impl Url {
    pub(crate) fn parse(text: &str) -> Result<Url> {
        let mut url = Url::default();
        let text = text.trim();
        let mut list = text
            .strip_prefix("failover:")
            .map_or(text, |rest| rest.trim_start_matches('/'));
        if let Some(inner) = list.strip_prefix('(') {
            let (inner, query) = inner
                .rsplit_once(')')
                .ok_or_else(|| invalid("the failover URL lacks its closing )"))?;
            url.add_options(query.trim_start_matches('?'));
            list = inner;
        }

        // A comma may also be part of a password, so only one before a scheme starts another URL.
        let mut start = 0;
        for (comma, _) in list.match_indices(',') {
            if split_scheme(list[comma + 1..].trim_start()).is_some() {
                url.add(&list[start..comma])?;
                start = comma + 1;
            }
        }
        url.add(&list[start..])?;
        Ok(url)
    }

    /// Adds the brokers and the options of one URL.
    fn add(&mut self, text: &str) -> Result<()> {
        let (scheme, rest) = split_scheme(text.trim()).unwrap_or(("amqp", text.trim()));
        let uses_tls = scheme_uses_tls(scheme).ok_or_else(|| {
            invalid(format!(
                "the URL's scheme must be amqp or amqps, got {scheme}"
            ))
        })?;

        // An `@` in an option's value must not make the text behind it the host, which would be
        // sent the password.
        let (rest, query) = split_query(rest);

        // Splitting at the last `@` accepts passwords that are not percent-encoded.
        let (credentials, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let credentials = self.parse_credentials(credentials)?;

        let (hosts, path) = rest.split_once('/').unwrap_or((rest, ""));
        let virtual_host = Some(decode(path)).filter(|name| !matches!(name.as_str(), "" | "/"));
        let default_port = if uses_tls { 5671 } else { 5672 };
        for authority in hosts.split(',') {
            let (host, port) = split_port(authority.trim(), default_port)?;
            self.endpoints.push(Endpoint {
                host: host.into(),
                port,
                uses_tls,
                credentials: credentials.clone(),
                virtual_host: virtual_host.clone(),
            });
        }

        self.add_options(query);
        Ok(())
    }

    /// Parses the `USER:PASSWORD` before a URL's last `@`. A URL without a user has the credentials
    /// of the previous one.
    fn parse_credentials(&self, credentials: &str) -> Result<Option<(String, String)>> {
        // Refuse `a@host,b@other`, which would otherwise read as one password.
        let between = credentials
            .split_once('@')
            .and_then(|(_, between)| between.split_once(','));
        if between.is_some_and(|(host, _)| split_port(host, 0).is_ok()) {
            return Err(invalid(
                "each broker with its own user needs a scheme; in a password, write @ as %40",
            ));
        }

        let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
        if user.is_empty() {
            let previous = self.endpoints.last();
            return Ok(previous.and_then(|previous| previous.credentials.clone()));
        }
        Ok(Some((decode(user), decode(password))))
    }

    fn add_options(&mut self, query: &str) {
        let pairs = query
            .split('&')
            .filter(|pair| !pair.is_empty())
            .map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        self.options
            .extend(pairs.map(|(name, value)| (decode(name), decode(value))));
    }
}

/// Returns whether a URL scheme means TLS, or `None` if the scheme is unknown.
pub(crate) fn scheme_uses_tls(scheme: &str) -> Option<bool> {
    match scheme.to_ascii_lowercase().as_str() {
        "amqp" | "tcp" => Some(false),
        "amqps" | "amqp+ssl" | "ssl" | "tls" => Some(true),
        _ => None,
    }
}

fn is_name_character(character: char) -> bool {
    character.is_alphanumeric() || "-._".contains(character)
}

/// Splits at the first `?` that is followed by `NAME=`. Any other `?` may be part of a password.
fn split_query(text: &str) -> (&str, &str) {
    for (at, _) in text.match_indices('?') {
        let query = &text[at + 1..];
        if query.trim_start_matches(is_name_character).starts_with('=') {
            return (&text[..at], query);
        }
    }
    (text.trim_end_matches('?'), "")
}

fn split_scheme(text: &str) -> Option<(&str, &str)> {
    let scheme_end =
        text.find(|character: char| !character.is_ascii_alphabetic() && character != '+')?;
    let (scheme, rest) = text.split_at(scheme_end);
    Some((scheme, rest.strip_prefix("://")?))
}

fn split_port(authority: &str, default_port: u16) -> Result<(&str, u16)> {
    let (host, port) = match authority.rsplit_once(':') {
        // A colon inside brackets belongs to an IPv6 address.
        Some((host, port)) if !authority.ends_with(']') => {
            let port = port
                .parse()
                .map_err(|_| invalid("the URL's port must be a number up to 65535"))?;
            (host, port)
        }
        _ => (authority, default_port),
    };

    let bracketed = host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'));
    match bracketed {
        Some(address) if address.parse::<Ipv6Addr>().is_ok() => Ok((address, port)),
        None if !host.is_empty() && host.chars().all(is_name_character) => Ok((host, port)),
        _ => Err(invalid(
            "the URL must name a host, as in amqp://localhost:5672 or amqp://[::1]",
        )),
    }
}

fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoints(url: &str) -> String {
        let describe = |endpoint: &Endpoint| {
            let (user, password) = endpoint.credentials.clone().unwrap_or_default();
            format!(
                "{user}|{password}|{endpoint}|{}",
                endpoint.virtual_host.as_deref().unwrap_or_default()
            )
        };
        Url::parse(url)
            .unwrap()
            .endpoints
            .iter()
            .map(describe)
            .collect::<Vec<_>>()
            .join(" ")
    }

    #[test]
    fn the_usual_spellings_are_accepted() {
        for (url, expected) in [
            (" localhost\n", "||localhost:5672|"),
            ("amqp://ann:x@a?client_id=app@b", "ann|x|a:5672|"),
            ("AMQPS://[::1]/", "||[::1]:5671|"),
            ("amqp://ann:p%40ss@a:1/%2f", "ann|p@ss|a:1|"),
            ("amqp://ann:p@,/?:)@a/shop", "ann|p@,/?:)|a:5672|shop"),
            ("amqp://ann:x@a:1,b", "ann|x|a:1| ann|x|b:5672|"),
            (
                "amqp://ann:x@a, amqps://bo:y@b",
                "ann|x|a:5672| bo|y|b:5671|",
            ),
            (
                "failover:(amqp://ann:x@a:1,tcp://b:2)?reconnect=false",
                "ann|x|a:1| ann|x|b:2|",
            ),
        ] {
            assert_eq!(endpoints(url), expected, "{url}");
        }
    }

    #[test]
    fn errors_do_not_show_the_password() {
        for url in [
            "",
            "amqp://ann:secret",
            "http://ann:secret@a",
            "amqp://ann:secret@",
            "failover:(ann:secret@a",
            "a:70000",
            "ann:secret@a,bo:y@b",
        ] {
            let error = Url::parse(url).err().expect(url);
            assert!(!error.to_string().contains("secret"), "{error}");
        }
    }
}
