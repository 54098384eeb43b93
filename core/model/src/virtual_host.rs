//! Virtual hosts. The full name of a queue or exchange in one is `vhost:HOST.NAME`, and in `/` it
//! is the name itself. Only this file knows that spelling: others use [`FullName`] and [`Host`].

use alloc::borrow::Cow;
use alloc::format;
use alloc::string::String;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

const MARK: &str = "vhost:";
/// The characters that have a meaning in patterns and addresses.
const ESCAPED: &AsciiSet = &CONTROLS
    .add(b'%')
    .add(b'.')
    .add(b'*')
    .add(b'#')
    .add(b',')
    .add(b'?')
    .add(b':');

/// Returns what the full names in a virtual host begin with.
pub fn host_prefix(host: &str) -> String {
    if host == "/" {
        String::new()
    } else {
        format!("{MARK}{}.", utf8_percent_encode(host, ESCAPED))
    }
}

/// The name of a queue or exchange, split into its virtual host and its name there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FullName<'a> {
    host: Host<'a>,
    local: &'a str,
}

impl<'a> FullName<'a> {
    /// Parses a name or a pattern as it is stored. One without a prefix is in the default host.
    #[inline]
    pub fn parse(text: &'a str) -> FullName<'a> {
        let (prefix, local) = if text.starts_with(MARK)
            && let Some(dot) = text.find('.')
        {
            text.split_at(dot + 1)
        } else {
            ("", text)
        };

        FullName {
            host: Host { prefix },
            local,
        }
    }

    /// Returns the virtual host.
    #[inline]
    pub fn host(self) -> Host<'a> {
        self.host
    }

    /// Returns the name that the clients of the virtual host use.
    #[inline]
    pub fn local(self) -> &'a str {
        self.local
    }

    /// Returns whether the name is in the virtual host with this [prefix](Host::prefix).
    #[inline]
    pub fn is_in(self, prefix: &str) -> bool {
        self.host.prefix == prefix
    }
}

/// The virtual host of a [`FullName`]. Two hosts are equal only if they are spelled alike, so
/// another way to escape a host's name gives no access to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Host<'a> {
    prefix: &'a str,
}

impl<'a> Host<'a> {
    /// The host `/`.
    pub const DEFAULT: Host<'a> = Host { prefix: "" };

    /// Returns the virtual host of a full name, a pattern or a prefix.
    #[inline]
    pub fn of(text: &'a str) -> Host<'a> {
        FullName::parse(text).host
    }

    /// Returns whether this is the host `/`, whose names have no prefix.
    #[inline]
    pub fn is_default(self) -> bool {
        self.prefix.is_empty()
    }

    /// Returns what the full names in this host begin with. Tables of hosts use it as their key.
    #[inline]
    pub fn prefix(self) -> &'a str {
        self.prefix
    }

    /// Returns the host's name, as clients and operators write it.
    pub fn name(self) -> Cow<'a, str> {
        let escaped = self
            .prefix
            .strip_prefix(MARK)
            .and_then(|rest| rest.strip_suffix('.'));
        percent_decode_str(escaped.unwrap_or("/")).decode_utf8_lossy()
    }

    /// Returns the full name for a local one.
    ///
    /// In the default host, `local` may itself begin with the prefix of another host. Check rights
    /// on the result, and use [`FullName::is_in`] if it must stay in this host.
    #[inline]
    pub fn qualify(self, local: &str) -> String {
        [self.prefix, local].concat()
    }
}

/// Returns the prefix and the local name of a [`FullName`].
#[inline]
pub fn split_host(name: &str) -> (&str, &str) {
    let name = FullName::parse(name);
    (name.host.prefix, name.local)
}

/// Returns the name of the [`Host`] of a full name.
pub fn host_of(name: &str) -> Cow<'_, str> {
    Host::of(name).name()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Pattern;

    #[test]
    fn the_stored_spelling_parses_into_host_and_local_name() {
        for (text, host, local) in [
            ("", "/", ""),
            ("q.r", "/", "q.r"),
            ("vhost:a", "/", "vhost:a"),
            ("VHOST:a.q", "/", "VHOST:a.q"),
            ("vhost:a.", "a", ""),
            ("vhost:a%2Eb.q.r", "a.b", "q.r"),
            ("vhost:%C3%A9.é", "é", "é"),
            ("vhost:a.vhost:b.q", "a", "vhost:b.q"),
        ] {
            let name = FullName::parse(text);
            assert_eq!(name.host().name(), host);
            assert_eq!(name.local(), local);
            assert_eq!(name.host().is_default(), host == "/");
            assert_eq!(name.host().qualify(local), text);
            assert!(name.is_in(&host_prefix(host)));
        }
    }

    #[test]
    fn a_name_is_in_exactly_one_host() {
        let prefixes = [
            "",
            "vhost:/.",
            "vhost:.",
            "vhost:a.",
            "vhost:%61.",
            "vhost:ab.",
        ];
        for own in prefixes {
            let name = Host::of(own).qualify("q");
            for other in prefixes {
                assert_eq!(FullName::parse(&name).is_in(other), own == other);
                assert_eq!(Host::of(&name) == Host::of(other), own == other);
            }
        }
    }

    #[test]
    fn only_the_default_host_can_name_another() {
        let reached_from = |prefix| host_of(&Host::of(prefix).qualify("vhost:b.q")).into_owned();
        assert_eq!(reached_from("vhost:a."), "a");
        assert_eq!(reached_from(""), "b");
    }

    #[test]
    fn only_a_pattern_with_its_prefix_reaches_into_a_host() {
        for host in ["a", "/a.b", "#", "*", "%2E", "é :,"] {
            let prefix = host_prefix(host);
            let name = host_prefix(host) + "q.r";
            assert_eq!(
                (split_host(&name), &*host_of(&name)),
                ((&*prefix, "q.r"), host)
            );
            assert!(Pattern::parse_list(&(prefix + "#")).unwrap()[0].covers(&name));
            assert!(
                !["#", "*.#", "#.r", "vhost:b.#"]
                    .iter()
                    .any(|it| Pattern::new(it).unwrap().covers(&name))
            );
        }
        assert_eq!(host_of("q.vhost:a.r"), "/");
    }
}
