//! `LIKE` patterns.
//!
//! The parts between the `%` signs have fixed lengths, so the leftmost match of each is always
//! right and nothing is retried. The time is linear in the text, times the length of a part only if
//! that part contains `_`.

use alloc::{string::String, vec, vec::Vec};

/// A pattern, split at its `%` signs.
#[derive(Clone, Debug)]
pub(crate) struct Pattern {
    /// The parts that are followed by `%`.
    leading: Vec<Part>,
    /// The part after the last `%`, or the whole pattern if it has none.
    last: Part,
}

/// A piece of a pattern without `%`, split at its `_` signs: `a__b` is `["a", "", "b"]`.
#[derive(Clone, Debug)]
struct Part(Vec<String>);

impl Pattern {
    /// Parses a pattern. `escape` is an ordinary character unless `%`, `_` or itself follows.
    pub(crate) fn new(pattern: &str, escape: Option<char>) -> Pattern {
        let mut leading = vec![];
        let mut literals = vec![];
        let mut literal = String::new();

        let mut chars = pattern.chars().peekable();
        while let Some(char) = chars.next() {
            if escape == Some(char)
                && let Some(escaped) = chars.next_if(|next| ['%', '_', char].contains(next))
            {
                literal.push(escaped);
                continue;
            }

            match char {
                '_' => literals.push(core::mem::take(&mut literal)),
                '%' => {
                    literals.push(core::mem::take(&mut literal));
                    leading.push(Part(core::mem::take(&mut literals)));
                }
                _ => literal.push(char),
            }
        }

        literals.push(literal);
        Pattern {
            leading,
            last: Part(literals),
        }
    }

    pub(crate) fn matches(&self, text: &str) -> bool {
        // The last part is anchored at the end of the text, and the first part at its start.
        let Some(text) = self.last.strip_from_end(text) else {
            return false;
        };
        let Some((first, middle)) = self.leading.split_first() else {
            // The pattern has no `%`, so its only part must have matched the whole text.
            return text.is_empty();
        };
        let Some(text) = first.strip_from_start(text) else {
            return false;
        };

        middle
            .iter()
            .try_fold(text, |rest, part| part.skip(rest))
            .is_some()
    }
}

impl Part {
    /// Returns the text after this part, if the text starts with it.
    fn strip_from_start<'a>(&self, text: &'a str) -> Option<&'a str> {
        let (first, others) = self.0.split_first()?;
        let mut rest = text.strip_prefix(first)?;
        for literal in others {
            let after_wildcard = rest.strip_prefix(any_char)?;
            rest = after_wildcard.strip_prefix(literal)?;
        }
        Some(rest)
    }

    /// Returns the text before this part, if the text ends with it.
    fn strip_from_end<'a>(&self, text: &'a str) -> Option<&'a str> {
        let (last, others) = self.0.split_last()?;
        let mut rest = text.strip_suffix(last)?;
        for literal in others.iter().rev() {
            let before_wildcard = rest.strip_suffix(any_char)?;
            rest = before_wildcard.strip_suffix(literal)?;
        }
        Some(rest)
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

/// What `_` matches.
fn any_char(_: char) -> bool {
    true
}
