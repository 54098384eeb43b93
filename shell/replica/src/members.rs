//! The names and addresses of a set's members.

use bytes::Bytes;
use packhorse_consensus::codec::Codec;
use packhorse_consensus::struct_codec;
use packhorse_model::BrokerId;
use std::collections::BTreeSet;
use std::fmt;
use std::net::Ipv6Addr;
use std::str::FromStr;

const DEFAULT_PORT: u16 = 5680;
const MAX_NAME_BYTES: usize = 63;

/// A member's name, and where the others reach it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MemberAddress {
    /// The name.
    pub name: String,
    /// The host and port, with an IPv6 address in brackets.
    pub address: String,
}
struct_codec!(MemberAddress { name, address });

impl MemberAddress {
    /// Returns the host, without brackets, and the port.
    pub fn host_and_port(&self) -> (&str, u16) {
        let (host, port) = self.address.rsplit_once(':').unwrap_or_default();
        let host = host.trim_start_matches('[').trim_end_matches(']');
        (host, port.parse().unwrap_or(DEFAULT_PORT))
    }
}

/// Where clients reach a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientAddress {
    /// The kind of listener, such as `amqps`.
    pub scheme: String,
    /// Empty for the host of the member's own address.
    pub host: String,
    /// The port.
    pub port: u32,
    /// An operator has set the host, so all clients can reach it.
    pub is_advertised: bool,
}
struct_codec!(ClientAddress {
    scheme,
    host,
    port,
    is_advertised
});

/// Returns the number by which Raft and the handshake know a member.
pub(crate) fn id_of(name: &str) -> BrokerId {
    let digest = ring::digest::digest(&ring::digest::SHA256, name.as_bytes());
    BrokerId(*digest.as_ref().first_chunk().expect("32 bytes"))
}

impl FromStr for MemberAddress {
    type Err = String;

    /// Parses `NAME=HOST` or `NAME=HOST:PORT`.
    fn from_str(text: &str) -> Result<MemberAddress, String> {
        let Some((name, address)) = text.split_once('=') else {
            return Err(format!("a member must be NAME=HOST:PORT, got {text:?}"));
        };

        let name = name.trim();
        let is_name = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        if !(1..=MAX_NAME_BYTES).contains(&name.len()) || !name.chars().all(is_name) {
            return Err(format!(
                "a member's name must have 1 to {MAX_NAME_BYTES} letters, digits, dots, hyphens or underscores, got {name:?}"
            ));
        }

        let address = normalize(address.trim()).ok_or_else(|| {
            format!(
                "the address of member {name} must be HOST or HOST:PORT with a port from 1 to 65535, got {address:?}"
            )
        })?;
        Ok(MemberAddress {
            name: name.into(),
            address,
        })
    }
}

fn normalize(address: &str) -> Option<String> {
    let (host, port) = match address.rsplit_once(':') {
        Some((host, port)) if !address.ends_with(']') => (host, port.parse().ok()?),
        _ => (address, DEFAULT_PORT),
    };

    let is_valid = match host.strip_prefix('[') {
        Some(rest) => rest.strip_suffix(']')?.parse::<Ipv6Addr>().is_ok(),
        None => {
            let is_host = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
            (1..=253).contains(&host.len()) && host.chars().all(is_host)
        }
    };
    if !is_valid || port == 0 {
        return None;
    }
    Some(format!("{}:{port}", host.to_ascii_lowercase()))
}

impl fmt::Display for MemberAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.name, self.address)
    }
}

/// The members of a set, ordered by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members(Vec<MemberAddress>);
struct_codec!(Members { 0 });

impl Members {
    /// The fewest members with which a set tolerates a failure.
    pub const MIN: usize = 3;
    /// Five members, and one that replaces another.
    pub const MAX: usize = 6;

    /// Checks the number of members, and that no name or address is repeated.
    ///
    /// # Errors
    /// The rule that is broken.
    pub fn new(mut members: Vec<MemberAddress>) -> Result<Members, String> {
        members.sort();
        for (at, member) in members.iter().enumerate() {
            for other in &members[..at] {
                if other.name == member.name || other.address == member.address {
                    return Err(format!(
                        "members must differ in name and address, got {other} and {member}"
                    ));
                }
            }
        }

        if !(Members::MIN..=Members::MAX).contains(&members.len()) {
            return Err(format!(
                "a replica set must have {} to {} members, got {}",
                Members::MIN,
                Members::MAX,
                members.len()
            ));
        }
        Ok(Members(members))
    }

    /// Returns the member of this name.
    pub fn get(&self, name: &str) -> Option<&MemberAddress> {
        self.0.iter().find(|member| member.name == name)
    }

    /// Returns all members.
    pub fn all(&self) -> &[MemberAddress] {
        &self.0
    }

    /// Returns these members, at the addresses that `configured` has for the same names. The `moved`
    /// ones keep theirs.
    pub(crate) fn at_addresses_of(
        &self,
        configured: &Members,
        moved: &BTreeSet<String>,
    ) -> Members {
        let members = self
            .0
            .iter()
            .map(|member| match configured.get(&member.name) {
                Some(configured) if !moved.contains(&member.name) => configured,
                _ => member,
            });
        Members(members.cloned().collect())
    }

    pub(crate) fn has_names_of(&self, other: &Members) -> bool {
        let names = self.0.iter().map(|member| &member.name);
        names.eq(other.0.iter().map(|member| &member.name))
    }
}

impl FromStr for Members {
    type Err = String;

    fn from_str(text: &str) -> Result<Members, String> {
        let members = text.split(',').map(str::parse);
        Members::new(members.collect::<Result<_, _>>()?)
    }
}

impl fmt::Display for Members {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let members = Vec::from_iter(self.0.iter().map(MemberAddress::to_string));
        f.write_str(&members.join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_has_one_spelling() {
        let members: Members = "c=[::1], a = One:7 ,b=10.0.0.2".parse().unwrap();
        assert_eq!(members.to_string(), "a=one:7,b=10.0.0.2:5680,c=[::1]:5680");
        assert_eq!(members.get("c").unwrap().host_and_port(), ("::1", 5680));
    }

    #[test]
    fn a_mistake_is_named() {
        for (list, expected) in [
            ("a=x,b=y", "3 to 6 members, got 2"),
            ("a=x,b=y,z", "must be NAME=HOST:PORT, got \"z\""),
            ("a=x,b=y,a=z", "got a=x:5680 and a=z:5680"),
            ("a=x,b=y,c=X:5680", "got a=x:5680 and c=x:5680"),
            ("a=x,b=y,c=z:0", "a port from 1 to 65535"),
            ("a=x,b=y,c=::1", "the address of member c"),
            ("a=x,b=y,=z", "1 to 63 letters"),
        ] {
            let error = list.parse::<Members>().unwrap_err();
            assert!(error.contains(expected), "{list}: {error}");
        }
    }
}
