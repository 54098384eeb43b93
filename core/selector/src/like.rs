//! `LIKE` patterns.
//!
//! The parts between the `%` signs have fixed lengths, so the leftmost match of each is always right and nothing is
//! retried. The time is linear in the text, times the length of a part only if that part contains `_`.

use alloc::{string::String, vec, vec::Vec};

#[derive(Clone, Debug)]
pub(crate) struct Pattern {
    /// The parts that are followed by `%`.
    leading: Vec<Part>,
    last: Part,
}

/// One or more literals, with a `_` between each two.
#[derive(Clone, Debug)]
struct Part(Vec<String>);

impl Pattern {
    /// `escape` is an ordinary character unless `%`, `_` or itself follows.
    pub(crate) fn new(pattern: &str, escape: Option<char>) -> Pattern {
        let (mut leading, mut literals, mut literal) = (vec![], vec![], String::new());
        let mut chars = pattern.chars().peekable();
        while let Some(char) = chars.next() {
            match (
                char,
                chars.next_if(|next| escape == Some(char) && ['%', '_', char].contains(next)),
            ) {
                ('%' | '_', None) => {
                    literals.push(core::mem::take(&mut literal));
                    if char == '%' {
                        leading.push(Part(core::mem::take(&mut literals)));
                    }
                }
                (_, escaped) => literal.push(escaped.unwrap_or(char)),
            }
        }
        literals.push(literal);
        Pattern {
            leading,
            last: Part(literals),
        }
    }

    pub(crate) fn matches(&self, text: &str) -> bool {
        let Some(text) = self.last.strip_from_end(text) else {
            return false;
        };
        let Some((first, middle)) = self.leading.split_first() else {
            return text.is_empty();
        };
        first
            .strip_from_start(text)
            .and_then(|text| middle.iter().try_fold(text, |text, part| part.skip(text)))
            .is_some()
    }
}

impl Part {
    fn strip_from_start<'a>(&self, text: &'a str) -> Option<&'a str> {
        let (first, rest) = self.0.split_first()?;
        rest.iter()
            .try_fold(text.strip_prefix(first)?, |text, literal| {
                text.strip_prefix(|_| true)?.strip_prefix(literal)
            })
    }

    fn strip_from_end<'a>(&self, text: &'a str) -> Option<&'a str> {
        let (last, rest) = self.0.split_last()?;
        rest.iter()
            .try_rfold(text.strip_suffix(last)?, |text, literal| {
                text.strip_suffix(|_| true)?.strip_suffix(literal)
            })
    }

    /// Returns the text after the leftmost match.
    fn skip<'a>(&self, text: &'a str) -> Option<&'a str> {
        match &self.0[..] {
            [literal] => text.split_once(literal).map(|(_, rest)| rest),
            _ => text
                .char_indices()
                .find_map(|(at, _)| self.strip_from_start(&text[at..])),
        }
    }
}
