//! Listen addresses as people write them.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};

/// `HOST:PORT`, `:PORT`, `PORT` or `HOST`, optionally as an `amqp`, `http` or `tcp` URL. The host
/// defaults to localhost.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Endpoint {
    host: String,
    port: Option<u16>,
}

impl Endpoint {
    pub(crate) fn parse(text: &str) -> Option<Endpoint> {
        let text = text.trim().to_ascii_lowercase();
        let url = ["amqp://", "http://", "tcp://"]
            .iter()
            .find_map(|scheme| text.strip_prefix(scheme));
        let text = url.map_or(text.as_str(), |rest| rest.trim_end_matches('/'));

        if let Ok(address) = text.parse::<SocketAddr>() {
            return Some(Endpoint {
                host: address.ip().to_string(),
                port: Some(address.port()),
            });
        }
        // An IP address without a port. Appending one lets the parser handle IPv6 brackets.
        if let Ok(address) = format!("{text}:0").parse::<SocketAddr>() {
            return Some(Endpoint {
                host: address.ip().to_string(),
                port: None,
            });
        }

        let (host, port) = match text.rsplit_once(':') {
            Some((host, port)) => (host, Some(port.parse().ok()?)),
            None if text.bytes().all(|b| b.is_ascii_digit()) => ("", Some(text.parse().ok()?)),
            None => (text, None),
        };
        let is_name = host.bytes().any(|b| b.is_ascii_alphabetic())
            && host
                .bytes()
                .all(|b| b.is_ascii_alphanumeric() || b".-_".contains(&b));
        let host = match host {
            "" => "localhost",
            "*" => "0.0.0.0",
            _ if is_name => host,
            _ => return None,
        };
        Some(Endpoint {
            host: host.into(),
            port,
        })
    }

    /// Returns the addresses to listen on, IPv4 first. With port 0 there is only one, as each would
    /// get its own port.
    pub(crate) fn resolve(&self, default_port: u16) -> io::Result<Vec<SocketAddr>> {
        let port = self.port.unwrap_or(default_port);
        let mut ips: Vec<IpAddr> = match self.host.as_str() {
            "localhost" => vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()],
            // An IPv6-only socket cannot bind an IPv4-mapped address.
            host => (host, port)
                .to_socket_addrs()?
                .map(|address| address.ip().to_canonical())
                .collect(),
        };
        if ips.is_empty() {
            return Err(io::ErrorKind::NotFound.into());
        }

        ips.sort_unstable();
        if port == 0 {
            ips.truncate(1);
        }
        Ok(ips
            .into_iter()
            .map(|ip| SocketAddr::new(ip, port))
            .collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_spellings_resolve() {
        for (text, expected) in [
            ("localhost:0", "[127.0.0.1:0]"),
            (":0", "[127.0.0.1:0]"),
            ("7", "[127.0.0.1:7, [::1]:7]"),
            (" LocalHost ", "[127.0.0.1:9, [::1]:9]"),
            ("amqp://127.0.0.2:7/", "[127.0.0.2:7]"),
            ("127.0.0.1", "[127.0.0.1:9]"),
            ("[::1]", "[[::1]:9]"),
            ("[::ffff:127.0.0.1]:7", "[127.0.0.1:7]"),
            ("*:7", "[0.0.0.0:7]"),
        ] {
            assert_eq!(
                format!("{:?}", Endpoint::parse(text).unwrap().resolve(9).unwrap()),
                expected,
                "{text}"
            );
        }
        for text in [
            "",
            ":",
            "65536",
            ":-1",
            "127.0.1:7",
            "::1:7",
            "amqps://localhost:7",
            "a b:7",
            "localhost:x",
        ] {
            assert_eq!(Endpoint::parse(text), None, "{text}");
        }
    }
}
