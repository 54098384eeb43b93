//! The values of `--amqp` and `--url`. Both may hold a password, so no error repeats the value.

use crate::End;
use percent_encoding::percent_decode_str;
use std::fmt;
use std::net::IpAddr;
use ureq::http::Uri;

pub(crate) const AMQP_PORT: u16 = 5672;
const AMQPS_PORT: u16 = 5671;
pub(crate) const HTTP_PORT: u16 = 8672;

/// Where a broker listens, and the credentials that came with that address. Displays as
/// `HOST:PORT`.
pub(crate) struct Endpoint {
    /// A name or an IP address, without brackets.
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) tls: bool,
    pub(crate) user: Option<String>,
    pub(crate) password: Option<String>,
}

impl Endpoint {
    /// Parses `--amqp`. A path is ignored: it names a virtual host, and the broker has only one.
    pub(crate) fn amqp(text: &str) -> Result<Endpoint, End> {
        let parsed = split_scheme(text, "amqp").and_then(|(scheme, rest)| {
            let default_port = if scheme == Scheme::Tls {
                AMQPS_PORT
            } else {
                AMQP_PORT
            };
            parse(scheme, rest, |_| Some(default_port))
        });
        parsed.map(|(endpoint, _)| endpoint).map_err(|why| {
            End::Usage(format!("--amqp (PACKHORSE_AMQP): {why}; must be HOST:PORT or amqp://[USER:PASSWORD@]HOST:PORT, with amqps:// for TLS"))
        })
    }

    /// Parses `--url`.
    pub(crate) fn http(text: &str) -> Result<Endpoint, End> {
        let parsed = split_scheme(text, "http").and_then(|(scheme, rest)| {
            // A bare word other than `localhost` is more likely a misplaced argument than a host.
            let is_host = |host: &str| host == "localhost" || host.parse::<IpAddr>().is_ok();
            let (endpoint, uri) = parse(scheme, rest, |host| match scheme {
                Scheme::Absent => is_host(host).then_some(HTTP_PORT),
                Scheme::Plain => Some(80),
                Scheme::Tls => Some(443),
            })?;
            match uri.path().trim_matches('/') {
                "" | "api/v1" => Ok(endpoint),
                _ => Err("a path is not supported".into()),
            }
        });

        parsed.map_err(|why| {
            End::Usage(format!(
                "--url (PACKHORSE_URL): {why}; must be http://HOST:PORT, https://HOST:PORT or HOST:PORT"
            ))
        })
    }

    pub(crate) fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Endpoint { host, port, .. } = self;
        if host.contains(':') {
            write!(f, "[{host}]:{port}")
        } else {
            write!(f, "{host}:{port}")
        }
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Scheme {
    Absent,
    Plain,
    Tls,
}

/// Returns the scheme of `text` and what follows it.
fn split_scheme<'t>(text: &'t str, expected: &str) -> Result<(Scheme, &'t str), String> {
    let text = text.trim();
    let Some((scheme, rest)) = text
        .split_once("://")
        .filter(|(scheme, _)| !scheme.contains(':'))
    else {
        return Ok((Scheme::Absent, text));
    };

    match scheme.to_ascii_lowercase() {
        scheme if scheme == expected || scheme == "tcp" => Ok((Scheme::Plain, rest)),
        scheme if scheme.strip_suffix('s') == Some(expected) => Ok((Scheme::Tls, rest)),
        scheme => Err(format!("the scheme {scheme}:// is not supported")),
    }
}

fn parse(
    scheme: Scheme,
    text: &str,
    default_port: impl Fn(&str) -> Option<u16>,
) -> Result<(Endpoint, Uri), String> {
    // Splitting at the last `@` accepts passwords whose special characters are not percent-encoded.
    let (credentials, location) = text.rsplit_once('@').unwrap_or(("", text));

    // A port alone, as `5672` or `:5672`, is on this machine. `::1` is an address.
    let bare_port = location.trim_start_matches(':');
    let location = if bare_port.parse::<u64>().is_ok() && !location.starts_with("::") {
        format!("127.0.0.1:{bare_port}")
    } else {
        location.into()
    };

    let uri: Uri = format!("tcp://{location}")
        .parse()
        .map_err(|_| "the host is invalid")?;
    let authority = uri
        .authority()
        .filter(|authority| !authority.host().is_empty())
        .ok_or("the host is missing")?;
    if uri.query().is_some() {
        return Err("options after ? are not supported".into());
    }

    let host = authority.host().trim_matches(['[', ']']).to_string();
    let port = if authority.as_str() == authority.host() {
        default_port(&host).ok_or("the port is missing")?
    } else {
        authority
            .port_u16()
            .ok_or("the port is not a number up to 65535")?
    };

    let mut credentials = credentials
        .splitn(2, ':')
        .map(|part| percent_decode_str(part).decode_utf8_lossy().into_owned());
    let user = credentials.next().filter(|user| !user.is_empty());
    let password = credentials.next();

    let endpoint = Endpoint {
        host,
        port,
        tls: scheme == Scheme::Tls,
        user,
        password,
    };
    Ok((endpoint, uri))
}

/// Returns the `USER:PASSWORD@` part of a URL.
fn credentials(text: &str) -> Option<&str> {
    let (scheme, rest) = text.split_once("://")?;
    if matches!(scheme, "queue" | "topic") {
        return None;
    }

    let credentials = &rest[..=rest.rfind('@')?];
    if credentials.contains(':') {
        Some(credentials)
    } else {
        None
    }
}

/// Hides the credentials of every URL on the command line, for errors that quote a misplaced
/// argument.
pub(crate) fn redact(message: &str) -> String {
    let mut message = message.to_string();
    for argument in std::env::args_os() {
        if let Some(secret) = credentials(&argument.to_string_lossy()) {
            message = message.replace(secret, "***@");
        }
    }
    message
}

/// Refuses a broker URL in place of a queue address, which would create a queue with a password in
/// its name.
pub(crate) fn queue_address(text: &str) -> Result<String, &'static str> {
    match credentials(text) {
        Some(_) => {
            Err("must be the name or address of a queue; pass the URL of the broker with --amqp")
        }
        None => Ok(text.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_spellings_are_understood() {
        for (text, location, user, password) in [
            ("broker:1", "broker:1", None, None),
            ("broker", "broker:5672", None, None),
            ("amqps://broker", "broker:5671", None, None),
            (":7", "127.0.0.1:7", None, None),
            ("7", "127.0.0.1:7", None, None),
            ("AMQP://[::1]/", "[::1]:5672", None, None),
            ("amqp://ann@h:1/%2f", "h:1", Some("ann"), None),
            ("amqp://a%40b:p%3Aw@h", "h:5672", Some("a@b"), Some("p:w")),
            (
                "ann:p@s://#?@[::1]:2",
                "[::1]:2",
                Some("ann"),
                Some("p@s://#?"),
            ),
        ] {
            let got = Endpoint::amqp(text).unwrap();
            assert_eq!(
                (
                    &*got.to_string(),
                    got.user.as_deref(),
                    got.password.as_deref()
                ),
                (location, user, password)
            );
        }
        for (text, location) in [
            ("h:1", "h:1"),
            ("localhost", "localhost:8672"),
            ("http://h/", "h:80"),
            ("http://u:p@h:1/api/v1", "h:1"),
        ] {
            assert_eq!(Endpoint::http(text).unwrap().to_string(), location);
        }
    }

    #[test]
    fn urls_that_make_no_sense_are_usage() {
        for url in [
            "",
            "127.0.0.1:86720",
            "wss://x",
            "http://",
            "http://a/b",
            "ftp://a",
        ] {
            assert!(matches!(Endpoint::http(url), Err(End::Usage(_))), "{url}");
        }
    }

    #[test]
    fn no_combination_of_delimiters_panics_or_shows_the_password() {
        let parts = ["", ":", "@", "/", "://", "[", "]", "?", "%", "é", "h", "1"];
        for n in 0..parts.len().pow(4) {
            let [a, b, c, d] =
                [0, 1, 2, 3].map(|digit| parts[n / parts.len().pow(digit) % parts.len()]);
            let text = format!("amqp://u:{a}secret{b}@{c}{d}");
            let shown = Endpoint::amqp(&text)
                .map_or_else(|end| format!("{end:?}"), |endpoint| endpoint.to_string());
            assert!(!shown.contains("secret"), "{text}: {shown}");
        }
    }
}
