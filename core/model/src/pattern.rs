//! Address patterns: `.` separates segments, `*` matches one segment and `#` any number of them.
//! No wildcard reaches into another [virtual host](Host).

use crate::Host;
use crate::address::{Address, AddressError, QueueName};
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

/// A valid pattern. It has the length and characters of a name, and is cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Pattern(QueueName);

/// Why a pattern was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    /// The pattern breaks a rule for names.
    #[error("invalid pattern: {0}")]
    Name(AddressError),
    /// This pattern has the wildcards of another syntax, and would silently match nothing.
    #[error(
        "invalid pattern \"{0}\": a wildcard must be a whole segment between dots, either * for one segment or # for \
         any number, as in \"orders.*\", \"orders.#\" or \"#\""
    )]
    Wildcard(String),
}

impl Pattern {
    /// Parses a pattern.
    pub fn new(text: &str) -> Result<Pattern, PatternError> {
        let name = QueueName::new(text).map_err(PatternError::Name)?;

        // Refuse ActiveMQ's `>`, globs such as `orders*`, and the regular expression `.*`.
        let is_foreign =
            |segment: &str| segment == ">" || segment.len() > 1 && segment.contains(['*', '#']);
        if text == ".*" || text.split('.').any(is_foreign) {
            return Err(PatternError::Wildcard(text.into()));
        }
        Ok(Pattern(name))
    }

    /// Parses patterns as people write them: separated by commas, and each plain or in the form of
    /// an address.
    pub fn parse_list(text: &str) -> Result<Vec<Pattern>, PatternError> {
        let parse = |item: &str| match Address::parse(item) {
            Ok(address) => Pattern::new(address.name().as_str()),
            Err(AddressError::Unsupported { .. }) => Pattern::new(item),
            Err(error) => Err(PatternError::Name(error)),
        };
        text.split(',').map(str::trim).map(parse).collect()
    }

    /// Returns a text that [`Pattern::parse_list`] reads as exactly this pattern.
    pub fn spelling(&self) -> String {
        let parses_as_itself = Pattern::parse_list(self.as_str())
            .is_ok_and(|list| list == core::slice::from_ref(self));
        if parses_as_itself {
            return self.as_str().into();
        }

        const ESCAPED: &AsciiSet = &CONTROLS.add(b'%').add(b',').add(b' ');
        alloc::format!("/queues/{}", utf8_percent_encode(self.as_str(), ESCAPED))
    }

    /// Reads the topic that a subscriber names. A final `>` means `#`, and only whole segments are
    /// wildcards.
    pub fn of_topic(topic: &QueueName) -> Pattern {
        // ActiveMQ reads `a.>.>` as `a.>`.
        let mut text = topic.as_str();
        while text == ">.>" || text.ends_with(".>.>") {
            text = &text[..text.len() - 2];
        }

        if let Some(start) = text.strip_suffix('>')
            && (start.is_empty() || start.ends_with('.'))
        {
            let name = QueueName::new(&alloc::format!("{start}#"))
                .expect("the name is no longer than before");
            return Pattern(name);
        }
        Pattern(topic.clone())
    }

    /// Returns whether the pattern matches more than its own text.
    pub fn has_wildcards(&self) -> bool {
        self.as_str()
            .split('.')
            .any(|segment| matches!(segment, "*" | "#"))
    }

    /// Returns the pattern's text as a name.
    pub fn as_name(&self) -> &QueueName {
        &self.0
    }

    /// Returns `#`, which matches every name of the virtual host `/`.
    pub fn any() -> Pattern {
        Pattern::new("#").expect("# is a pattern")
    }

    /// Returns the pattern as text.
    pub fn as_str(&self) -> &str {
        self.0.as_str()
    }

    /// Returns whether `name` matches. The cost is at most the product of the two segment counts.
    pub fn matches(&self, name: &str) -> bool {
        self.matches_where(name, |_| true)
    }

    /// Returns whether this pattern matches every name that `address` can stand for.
    ///
    /// `address` is a name, a subscription's pattern, or the name of a subscription's queue, which
    /// is its pattern followed by `::` and more.
    pub fn covers(&self, address: &str) -> bool {
        // A `#` in the address stands for many segments, so a `*` does not cover it.
        self.matches_where(address, |segment| {
            segment != "#" && !segment.starts_with("#::")
        })
    }

    /// As [`Pattern::matches`], but `*` matches only the segments that satisfy `is_single`.
    fn matches_where(&self, name: &str, is_single: impl Fn(&str) -> bool) -> bool {
        if Host::of(self.as_str()) != Host::of(name) {
            return false;
        }

        let mut pattern = self.as_str().split('.');
        let mut name = name.split('.');
        // Only the latest `#` is ever retried: it can absorb whatever an earlier one could.
        let mut retry = None;
        loop {
            let expected = pattern.next();
            if expected == Some("#") {
                retry = Some((pattern.clone(), name.clone()));
                continue;
            }

            let Some(segment) = name.next() else {
                return expected.is_none();
            };
            if (expected == Some("*") && is_single(segment)) || expected == Some(segment) {
                continue;
            }

            // After a mismatch, the latest `#` absorbs one more segment.
            let Some((after_wildcard, rest)) = &mut retry else {
                return false;
            };
            rest.next();
            pattern = after_wildcard.clone();
            name = rest.clone();
        }
    }
}

impl core::str::FromStr for Pattern {
    type Err = PatternError;

    fn from_str(text: &str) -> Result<Pattern, PatternError> {
        Pattern::new(text)
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn by_definition(pattern: &[&str], name: &[&str]) -> bool {
        match (pattern, name) {
            (["#", rest @ ..], _) => {
                (0..=name.len()).any(|skipped| by_definition(rest, &name[skipped..]))
            }
            ([first, rest @ ..], [segment, name @ ..]) => {
                (*first == "*" || first == segment) && by_definition(rest, name)
            }
            _ => pattern.is_empty() && name.is_empty(),
        }
    }

    fn sequences(of: &'static [&str]) -> impl Iterator<Item = Vec<&'static str>> {
        let base = of.len();
        (1..=5).flat_map(move |length| {
            (0..base.pow(length))
                .map(move |n| (0..length).map(|at| of[n / base.pow(at) % base]).collect())
        })
    }

    #[test]
    fn every_short_pattern_matches_as_defined() {
        for segments in sequences(&["a", "ab", "*", "#"]) {
            let pattern = Pattern::new(&segments.join(".")).unwrap();
            for name in sequences(&["a", "ab"]) {
                assert_eq!(
                    pattern.matches(&name.join(".")),
                    by_definition(&segments, &name),
                    "{pattern} {name:?}"
                );
            }
        }
    }

    #[test]
    fn many_wildcards_do_not_cause_exponential_backtracking() {
        let pattern = Pattern::new(&("#.a.".repeat(60) + "b")).unwrap();
        assert!(!pattern.matches(&("a.".repeat(127) + "c")));
        assert!(pattern.matches(&("a.".repeat(127) + "b")));
    }

    #[test]
    fn wildcards_of_other_syntaxes_are_refused() {
        for text in ["orders*", "a.**", "a/#", "orders.>", ".*"] {
            assert_eq!(Pattern::new(text), Err(PatternError::Wildcard(text.into())));
        }
        assert_eq!(
            Pattern::new(""),
            Err(PatternError::Name(AddressError::Empty))
        );
    }

    #[test]
    fn every_pattern_has_a_spelling_in_a_list() {
        for text in [
            "a.#",
            "a,b",
            " a\u{a0}",
            "topic://a",
            "/queues/50%",
            "a::a",
            "a::b",
        ] {
            let pattern = Pattern::new(text).unwrap();
            assert_eq!(
                Pattern::parse_list(&pattern.spelling()),
                Ok(alloc::vec![pattern])
            );
        }
    }

    #[test]
    fn repeated_final_wildcards_count_once() {
        for (topic, pattern) in [("a.*.>.>", "a.*.#"), (">.>.>", "#"), ("a>.>", "a>.#")] {
            assert_eq!(
                Pattern::of_topic(&QueueName::new(topic).unwrap()).as_str(),
                pattern
            );
        }
    }
}
