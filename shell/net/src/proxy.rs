//! The PROXY protocol, with which a load balancer names the client behind a connection.

use crate::transport::Tcp;
use ipnet::IpNet;
use packhorse_broker::Endpoint;
use proxy_header::{Error, ParseConfig, ProxyHeader};
use std::io::{self, Read};
use std::net::IpAddr;
use std::sync::Arc;

const MAX_HEADER_BYTES: usize = 4096;
/// How versions 1 and 2 begin.
const SIGNATURES: [&[u8]; 2] = [b"PROXY ", b"\r\n\r\n\0\r\nQUIT\n"];

/// The networks whose PROXY headers are believed.
#[derive(Clone, Default)]
pub struct TrustedProxies(Arc<[IpNet]>);

impl TrustedProxies {
    /// Takes IP addresses and CIDR networks. Returns `None` if an entry is neither.
    pub fn parse(entries: &[String]) -> Option<TrustedProxies> {
        let address = |text: &str| {
            let address: IpAddr = text.trim_matches(['[', ']']).parse().ok()?;
            Some(IpNet::from(address.to_canonical()))
        };
        let networks = entries
            .iter()
            .map(|text| text.trim().parse().ok().or_else(|| address(text.trim())));
        networks.collect::<Option<_>>().map(TrustedProxies)
    }

    pub(crate) fn contains(&self, address: IpAddr) -> bool {
        self.0
            .iter()
            .any(|network| network.contains(&address.to_canonical()))
    }
}

/// Consumes a header if the input starts with one. `WouldBlock` means that more input is needed.
///
/// A header can only take loopback privileges away, because a balancer that sends none would let
/// its clients forge one.
pub(crate) fn read_header(tcp: &mut Tcp, endpoint: &mut Endpoint) -> io::Result<()> {
    let mut buffer = [0; MAX_HEADER_BYTES];
    let length = tcp.peek(&mut buffer)?;
    if length == 0 {
        return Ok(());
    }

    // The input may still be shorter than a signature.
    let agrees = |signature: &&[u8]| signature.iter().zip(&buffer[..length]).all(|(a, b)| a == b);
    let Some(signature) = SIGNATURES.into_iter().find(agrees) else {
        return Ok(());
    };

    let (client, used) = match ProxyHeader::parse(&buffer[..length], ParseConfig::default()) {
        Ok((header, used)) => (header.proxied_address().map(|address| address.source), used),
        Err(_) if length < signature.len() => return Err(io::ErrorKind::WouldBlock.into()),
        Err(Error::BufferTooShort) if length < MAX_HEADER_BYTES => {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Err(_) => {
            let text =
                format!("the PROXY header is malformed or longer than {MAX_HEADER_BYTES} bytes");
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
    };

    let is_local_client = client.is_some_and(|client| client.ip().to_canonical().is_loopback());
    if !is_local_client {
        endpoint.loopback = false;
    }
    if let Some(client) = client {
        endpoint.peer = client.to_string();
    }
    tcp.read_exact(&mut buffer[..used])
}
