//! Splits a selector into tokens.

use crate::{SyntaxError, Value};
use alloc::{format, string::String};

const KEYWORDS: [&str; 11] = [
    "AND", "OR", "NOT", "BETWEEN", "IN", "LIKE", "ESCAPE", "IS", "NULL", "TRUE", "FALSE",
];

/// A symbol precedes its prefixes.
const SYMBOLS: [&str; 15] = [
    "<>", "!=", "<=", ">=", "=", "<", ">", "+", "-", "*", "/", "%", "(", ")", ",",
];

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Token<'a> {
    /// A keyword in upper case, or a symbol.
    Fixed(&'static str),
    Identifier(String),
    Text(String),
    /// Not yet converted, because its range depends on a preceding sign.
    Number(&'a str),
    End,
}

/// The current token and its place in the text.
pub(crate) struct Lexer<'a> {
    text: &'a str,
    pub(crate) token: Token<'a>,
    pub(crate) start: usize,
    end: usize,
}

impl<'a> Lexer<'a> {
    pub(crate) fn new(text: &'a str) -> Result<Lexer<'a>, SyntaxError> {
        let mut lexer = Lexer {
            text,
            token: Token::End,
            start: 0,
            end: 0,
        };
        lexer.advance()?;
        Ok(lexer)
    }

    pub(crate) fn advance(&mut self) -> Result<(), SyntaxError> {
        let rest = self.text[self.end..].trim_start();
        self.start = self.text.len() - rest.len();
        let (token, length) = scan(rest).map_err(|reason| self.error_at(self.start, reason))?;
        (self.token, self.end) = (token, self.start + length);
        Ok(())
    }

    /// Skips the keyword or symbol if it is next.
    pub(crate) fn accept(&mut self, fixed: &'static str) -> Result<bool, SyntaxError> {
        if self.token == Token::Fixed(fixed) {
            self.advance().map(|()| true)
        } else {
            Ok(false)
        }
    }

    pub(crate) fn require(&mut self, fixed: &'static str) -> Result<(), SyntaxError> {
        if self.accept(fixed)? {
            Ok(())
        } else {
            Err(self.expected(&format!("{fixed:?}")))
        }
    }

    pub(crate) fn string(&mut self) -> Result<String, SyntaxError> {
        let Token::Text(text) = self.token.clone() else {
            return Err(self.expected("a string in single quotes"));
        };
        self.advance().map(|()| text)
    }

    pub(crate) fn expected(&self, what: &str) -> SyntaxError {
        let found: String = self.text[self.start..self.end].chars().take(40).collect();
        let found = if found.is_empty() {
            "the end".into()
        } else {
            format!("{found:?}")
        };
        self.error_at(self.start, format!("expected {what}, found {found}"))
    }

    pub(crate) fn error_at(&self, offset: usize, reason: impl Into<String>) -> SyntaxError {
        SyntaxError::new(self.text, offset, reason)
    }
}

/// Returns the first token and its length in bytes.
fn scan(text: &str) -> Result<(Token<'_>, usize), String> {
    let Some(first) = text.chars().next() else {
        return Ok((Token::End, 0));
    };
    if let '\'' | '"' = first {
        let (content, length) = unquote(text, first).ok_or("this quote is not closed")?;
        Ok((
            if first == '"' {
                Token::Identifier(content)
            } else {
                Token::Text(content)
            },
            length,
        ))
    } else if text
        .strip_prefix('.')
        .unwrap_or(text)
        .starts_with(|char: char| char.is_ascii_digit())
    {
        let length = number_length(text);
        Ok((Token::Number(&text[..length]), length))
    } else if is_identifier_part(first) {
        let word = &text[..text
            .find(|char| !is_identifier_part(char))
            .unwrap_or(text.len())];
        let keyword = KEYWORDS
            .into_iter()
            .find(|keyword| keyword.eq_ignore_ascii_case(word));
        Ok((
            keyword.map_or_else(|| Token::Identifier(word.into()), Token::Fixed),
            word.len(),
        ))
    } else if let Some(symbol) = SYMBOLS.into_iter().find(|symbol| text.starts_with(symbol)) {
        Ok((Token::Fixed(symbol), symbol.len()))
    } else {
        let advice = match first {
            '&' | '|' | '!' => "; write AND, OR or NOT",
            '.' | ':' => "; a property name that contains it needs double quotes",
            _ => "",
        };
        Err(format!("unexpected character {first:?}{advice}"))
    }
}

/// As in Java: letters, digits, the underscore, currency signs and combining accents.
fn is_identifier_part(char: char) -> bool {
    char.is_alphanumeric()
        || matches!(char, '_' | '$' | '¢'..='¥' | '\u{20a0}'..='\u{20c0}' | '\u{300}'..='\u{36f}')
}

/// Returns the content, in which a doubled quote stands for one, and the length with the quotes.
fn unquote(text: &str, quote: char) -> Option<(String, usize)> {
    let (mut content, mut rest) = (String::new(), text);
    loop {
        let (piece, after) = rest[1..].split_once(quote)?;
        content.push_str(piece);
        rest = after;
        if !rest.starts_with(quote) {
            return Some((content, text.len() - rest.len()));
        }
        content.push(quote);
    }
}

fn hex_digits(text: &str) -> Option<&str> {
    text.strip_prefix("0x").or_else(|| text.strip_prefix("0X"))
}

fn number_length(text: &str) -> usize {
    let is_digit = |char: char| char.is_ascii_digit();
    let rest = hex_digits(text).map_or_else(
        || {
            let rest = text.trim_start_matches(|char| is_digit(char) || char == '.');
            let exponent = rest
                .strip_prefix(['e', 'E'])
                .map(|rest| rest.strip_prefix(['+', '-']).unwrap_or(rest));
            exponent.map_or(rest, |digits| digits.trim_start_matches(is_digit))
        },
        |digits| digits.trim_start_matches(|char: char| char.is_ascii_hexdigit()),
    );
    text.len()
        - rest
            .strip_prefix(['l', 'L', 'f', 'F', 'd', 'D'])
            .unwrap_or(rest)
            .len()
}

/// Converts a Java numeric literal, or returns `None` if it is malformed or out of range. `sign` is 1 or -1.
pub(crate) fn number(literal: &str, sign: i8) -> Option<Value<'static>> {
    let integer = literal.strip_suffix(['l', 'L']).unwrap_or(literal);
    let bits = |digits, radix| {
        u64::from_str_radix(digits, radix)
            .ok()
            .map(|bits| (bits as i64).wrapping_mul(sign.into()))
    };
    if let Some(digits) = hex_digits(integer) {
        bits(digits, 16).map(Value::Integer)
    } else if integer.bytes().all(|byte| byte.is_ascii_digit()) {
        let decimal = || {
            (integer.parse::<i128>().ok()? * i128::from(sign))
                .try_into()
                .ok()
        };
        if integer.starts_with('0') {
            bits(integer, 8)
        } else {
            decimal()
        }
        .map(Value::Integer)
    } else if let Some(digits) = literal.strip_suffix(['f', 'F']) {
        let value = digits.parse::<f32>().ok()? * f32::from(sign);
        value.is_finite().then_some(Value::Float(value))
    } else {
        let value = literal.trim_end_matches(['d', 'D']).parse::<f64>().ok()? * f64::from(sign);
        value.is_finite().then_some(Value::Double(value))
    }
}
