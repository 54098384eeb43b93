//! Virtual hosts. The full name of a queue or exchange in one is `vhost:HOST.NAME`, and in `/` it
//! is the name itself.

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

/// Splits a full name into the prefix of its virtual host and its name there.
#[inline]
pub fn split_host(name: &str) -> (&str, &str) {
    if name.starts_with(MARK)
        && let Some(dot) = name.find('.')
    {
        name.split_at(dot + 1)
    } else {
        ("", name)
    }
}

/// Returns the virtual host of a full name.
pub fn host_of(name: &str) -> Cow<'_, str> {
    let (prefix, _) = split_host(name);
    let escaped = prefix
        .strip_prefix(MARK)
        .and_then(|rest| rest.strip_suffix('.'));
    percent_decode_str(escaped.unwrap_or("/")).decode_utf8_lossy()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Pattern;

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
