//! JMS message selectors, independent of any message format.
//!
//! A [`Selector`] is parsed once and then evaluated, without allocating, against anything that
//! implements [`Fields`]. A message answers each [`Field`] with a [`Value`].
//!
//! Start at [`Selector::parse`]. `lexer` splits the text into tokens, `parser` builds the syntax
//! tree, and `expression` evaluates it. `value` has the rules for comparison and arithmetic, and
//! `like` those for patterns.
#![no_std]

extern crate alloc;

mod error;
mod expression;
mod field;
mod lexer;
mod like;
mod parser;
mod value;

pub use error::SyntaxError;
pub use field::{Field, Fields};
pub use value::{Key, Value};

use alloc::boxed::Box;
use expression::Expression;

/// The longest selector, in bytes.
pub const MAX_BYTES: usize = 64 * 1024;

/// The deepest nesting of parentheses, `NOT` and signs. Chains such as `a OR b OR c` do not nest.
pub const MAX_DEPTH: usize = 64;

/// The longest `LIKE` pattern, in characters.
pub const MAX_PATTERN_CHARS: usize = 1024;

/// Marks a selector that converts string properties, so that its text alone restores that behavior.
///
/// The term is valid and always true, so a broker that does not know the marker can still parse the
/// selector.
const CONVERSION_MARKER: &str = " AND 'convert_string_expressions' <> ''";

/// A parsed selector. Two selectors are equal if their texts are.
#[derive(Clone, Debug)]
pub struct Selector {
    text: Box<str>,
    condition: Expression,
}

impl Selector {
    /// Parses a selector. Blank text matches every message.
    ///
    /// # Errors
    /// The text is not a valid condition, or exceeds a limit.
    pub fn parse(text: &str) -> Result<Selector, SyntaxError> {
        let mut condition = parser::parse(text)?;
        if text.ends_with(CONVERSION_MARKER) {
            condition.convert_text();
        }

        Ok(Selector {
            condition,
            text: text.into(),
        })
    }

    /// As [`Selector::parse`], but a string property also compares as the number or boolean that it
    /// spells.
    ///
    /// # Errors
    /// As for [`Selector::parse`].
    pub fn parse_converting(text: &str) -> Result<Selector, SyntaxError> {
        let mut plain = Selector::parse(text)?;
        let needs_conversion = plain.condition.convert_text();
        if !needs_conversion {
            return Ok(plain);
        }

        Selector::parse(&[text, CONVERSION_MARKER].concat())
    }

    /// The text without the term that [`Selector::parse_converting`] adds.
    pub fn written_text(&self) -> &str {
        self.text
            .strip_suffix(CONVERSION_MARKER)
            .unwrap_or(&self.text)
    }

    /// The text that was parsed.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns whether the condition is true, rather than false or unknown.
    pub fn matches(&self, message: &impl Fields) -> bool {
        self.condition.truth(message) == Some(true)
    }

    /// Returns a field and the [key](Value::key) that it has in every matching message.
    ///
    /// An index can use this to find candidates, which must still be tested with
    /// [`Selector::matches`].
    pub fn equality(&self) -> Option<(Field<'_>, Key<'_>)> {
        self.condition.equality()
    }
}

impl PartialEq for Selector {
    fn eq(&self, other: &Selector) -> bool {
        self.text == other.text
    }
}

impl Eq for Selector {}

/// Checks that any input is either refused at a position inside it, or evaluates in agreement with
/// its equality.
pub fn fuzz(data: &[u8]) {
    /// A message in which every field has the same value.
    struct Uniform<'a>(Value<'a>);

    impl Fields for Uniform<'_> {
        fn get(&self, _: Field<'_>) -> Value<'_> {
            self.0.borrowed()
        }
    }

    let text = alloc::string::String::from_utf8_lossy(data);
    let selector = match Selector::parse(&text) {
        Ok(selector) => selector,
        Err(error) => {
            let positions = 1..=text.chars().count() + 1;
            assert!(positions.contains(&error.position()));
            return;
        }
    };

    let values = [
        Value::Null,
        Value::Bool(true),
        Value::Integer(i64::MIN),
        Value::Float(1.0),
        Value::Text(text),
    ];
    for value in values {
        let is_match = selector.matches(&Uniform(value.borrowed()));
        if let Some((_, key)) = selector.equality()
            && is_match
        {
            assert_eq!(value.key(), Some(key));
        }
    }
}
