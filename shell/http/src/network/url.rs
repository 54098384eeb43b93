//! The URL of another broker. It may hold a password, so no error repeats it.

use axum::http::uri::Authority;
use packhorse_broker::{HostPort, Secret};
use percent_encoding::percent_decode_str;

/// `[amqp[s]://][USER[:PASSWORD]@]HOST[:PORT][/VIRTUAL-HOST]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerUrl {
    /// Whether the scheme asks for TLS.
    pub tls: bool,
    /// The user to log in as.
    pub user: Option<String>,
    /// The user's password.
    pub password: Option<Secret>,
    /// A name, or an IP address without brackets.
    pub host: String,
    /// The port, if given.
    pub port: Option<u16>,
    /// The path, unless it names the default virtual host.
    pub virtual_host: Option<String>,
}

impl PeerUrl {
    /// Parses a URL. A port alone means the local machine.
    ///
    /// # Errors
    /// The rule that `text` breaks.
    pub fn parse(text: &str) -> Result<PeerUrl, &'static str> {
        let text = text.trim();
        let (scheme, rest) = text
            .split_once("://")
            .filter(|(scheme, _)| !scheme.contains(':'))
            .unwrap_or(("amqp", text));
        let tls = match scheme.to_ascii_lowercase().as_str() {
            "amqp" | "tcp" => false,
            "amqps" | "amqp+ssl" | "ssl" | "tls" => true,
            _ => return Err("the scheme must be amqp:// or amqps://, with the peer's AMQP port"),
        };

        // Splitting at the last `@` accepts passwords whose special characters are not
        // percent-encoded.
        let (credentials, location) = rest.rsplit_once('@').unwrap_or(("", rest));
        if location.contains('?') {
            return Err("options after ? are not supported");
        }

        let (authority, path) = location.split_once('/').unwrap_or((location, ""));
        let (host, port) = host_and_port(authority)?;
        let decode = |part| percent_decode_str(part).decode_utf8_lossy().into_owned();
        let mut credentials = credentials.splitn(2, ':').map(decode);
        Ok(PeerUrl {
            tls,
            user: credentials.next().filter(|user| !user.is_empty()),
            password: credentials.next().map(Secret::new),
            host,
            port,
            virtual_host: Some(decode(path)).filter(|name| !matches!(name.as_str(), "" | "/")),
        })
    }

    /// Parses a URL that may have several hosts, as in `amqp://USER@one:5672,two:5672/VIRTUAL-HOST`.
    /// Returns it with its first host, and the addresses of the others.
    pub(crate) fn parse_list(text: &str) -> Result<(PeerUrl, Vec<HostPort>), &'static str> {
        // A second URL with a login would otherwise be read as a part of the first password.
        let is_url = |part: &str| {
            ["amqp://", "amqps://"]
                .iter()
                .any(|s| part.trim().starts_with(s))
        };
        if text.split(',').skip(1).any(is_url) {
            return Err("several addresses must share one URL, as in amqp://ONE:5672,TWO:5672");
        }

        let location = text.rfind('@').map(|at| at + 1);
        let location = location.or(text.find("://").map(|at| at + 3));
        let (prefix, location) = text.split_at(location.unwrap_or(0));
        let (hosts, path) = location.split_at(location.find('/').unwrap_or(location.len()));

        let mut urls = Vec::new();
        for host in hosts.split(',') {
            urls.push(PeerUrl::parse(&format!("{prefix}{}{path}", host.trim()))?);
        }
        let first = urls.remove(0);
        Ok((first, urls.iter().map(PeerUrl::address).collect()))
    }

    /// Returns the address, by default with the standard port of the scheme.
    pub fn address(&self) -> HostPort {
        HostPort::new(
            &self.host,
            self.port.unwrap_or(if self.tls { 5671 } else { 5672 }),
        )
    }
}

/// Returns whether a text seems to contain `USER:PASSWORD@`, also if it is percent-encoded.
pub fn has_credentials(text: &str) -> bool {
    percent_decode_str(text)
        .skip_while(|&byte| byte != b':')
        .any(|byte| byte == b'@')
}

fn host_and_port(text: &str) -> Result<(String, Option<u16>), &'static str> {
    const HOST: &str = "the host must be one name or IP address, with an IPv6 address in brackets";
    if let Ok(port) = text.strip_prefix(':').unwrap_or(text).parse::<u64>() {
        return host_and_port(&format!("127.0.0.1:{port}"));
    }

    let authority: Authority = text.parse().map_err(|_| HOST)?;
    let host = authority.host().trim_matches(['[', ']']);
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:%".contains(&byte);
    if host.is_empty() || !host.bytes().all(is_allowed) {
        return Err(HOST);
    }

    let port = authority.port_u16().filter(|port| *port > 0);
    if port.is_none() && authority.host() != text {
        return Err("the port must be 1 to 65535");
    }
    Ok((host.into(), port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn several_hosts_share_scheme_login_and_virtual_host() {
        let (url, others) = PeerUrl::parse_list("amqps://ann:p,w@a, b:7,[::1]/s,hop").unwrap();
        assert_eq!(url, PeerUrl::parse("amqps://ann:p,w@a/s,hop").unwrap());
        assert_eq!(others, [HostPort::new("b", 7), HostPort::new("::1", 5671)]);

        for text in ["a,", "a,,b", "amqp://u:p@a,amqp://u:p@b"] {
            assert!(PeerUrl::parse_list(text).is_err(), "{text}");
        }
    }

    #[test]
    fn common_spellings_are_understood() {
        for (text, address, login, virtual_host) in [
            ("b", "b:5672", None, None),
            (" AMQPS://b/ ", "b:5671", None, None),
            (":7", "127.0.0.1:7", None, None),
            ("tcp://[::1]:61616", "[::1]:61616", None, None),
            (
                "amqp://a%40b:p%3Aw@h/%2f",
                "h:5672",
                Some(("a@b", "p:w")),
                None,
            ),
            (
                "ann:p@s://#?@h:2/shop",
                "h:2",
                Some(("ann", "p@s://#?")),
                Some("shop"),
            ),
        ] {
            let url = PeerUrl::parse(text).unwrap();
            assert_eq!(
                (&*url.address().to_string(), url.virtual_host.as_deref()),
                (address, virtual_host)
            );
            assert_eq!(
                url.user.zip(url.password),
                login.map(|(user, password)| (user.into(), Secret::new(password)))
            );
        }

        for text in [
            "",
            "amqp://",
            "http://b",
            "b:0",
            "b:65536",
            "::1",
            "a,b",
            "b?x=1",
            "amqp://user:password",
        ] {
            assert!(PeerUrl::parse(text).is_err(), "{text}");
        }
    }
}
