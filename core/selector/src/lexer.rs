//! Splits a selector into tokens.

use crate::{SyntaxError, Value};
use alloc::{format, string::String};

const KEYWORDS: [&str; 11] = [
    "AND", "OR", "NOT", "BETWEEN", "IN", "LIKE", "ESCAPE", "IS", "NULL", "TRUE", "FALSE",
];

/// The first match wins, so a symbol such as `<=` must come before its prefix `<`.
const SYMBOLS: [&str; 15] = [
    "<>", "!=", "<=", ">=", "=", "<", ">", "+", "-", "*", "/", "%", "(", ")", ",",
];

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Token<'a> {
    /// A keyword in upper case, or a symbol.
    Fixed(&'static str),
    Identifier(String),
    Text(String),
    /// A numeric literal. The parser converts it, because its valid range depends on a preceding
    /// sign.
    Number(&'a str),
    End,
}

/// The current token and its place in the text.
pub(crate) struct Lexer<'a> {
    text: &'a str,
    pub(crate) token: Token<'a>,
    /// The byte offset at which `token` starts.
    pub(crate) start: usize,
    /// The byte offset just after `token`.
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

    /// Moves to the next token.
    pub(crate) fn advance(&mut self) -> Result<(), SyntaxError> {
        let rest = self.text[self.end..].trim_start();
        self.start = self.text.len() - rest.len();

        let (token, length) = scan(rest).map_err(|reason| self.error_at(self.start, reason))?;
        self.token = token;
        self.end = self.start + length;
        Ok(())
    }

    /// Skips the keyword or symbol if it is next, and returns whether it was.
    pub(crate) fn accept(&mut self, fixed: &'static str) -> Result<bool, SyntaxError> {
        if self.token != Token::Fixed(fixed) {
            return Ok(false);
        }

        self.advance()?;
        Ok(true)
    }

    /// Skips the keyword or symbol, which must be next.
    pub(crate) fn require(&mut self, fixed: &'static str) -> Result<(), SyntaxError> {
        if self.accept(fixed)? {
            Ok(())
        } else {
            Err(self.expected(&format!("{fixed:?}")))
        }
    }

    /// Consumes a string literal, which must be next.
    pub(crate) fn string(&mut self) -> Result<String, SyntaxError> {
        let Token::Text(text) = self.token.clone() else {
            return Err(self.expected("a string in single quotes"));
        };

        self.advance()?;
        Ok(text)
    }

    /// Returns the error for finding the current token in place of `what`.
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

    if matches!(first, '\'' | '"') {
        let (content, length) = unquote(text, first).ok_or("this quote is not closed")?;
        let token = if first == '"' {
            Token::Identifier(content)
        } else {
            Token::Text(content)
        };
        return Ok((token, length));
    }

    if starts_with_number(text) {
        let length = number_length(text);
        return Ok((Token::Number(&text[..length]), length));
    }

    if is_identifier_part(first) {
        let length = text
            .find(|char| !is_identifier_part(char))
            .unwrap_or(text.len());
        return Ok((keyword_or_identifier(&text[..length]), length));
    }

    if let Some(symbol) = SYMBOLS.into_iter().find(|symbol| text.starts_with(symbol)) {
        return Ok((Token::Fixed(symbol), symbol.len()));
    }

    let advice = match first {
        '&' | '|' | '!' => "; write AND, OR or NOT",
        '.' | ':' => "; a property name that contains it needs double quotes",
        _ => "",
    };
    Err(format!("unexpected character {first:?}{advice}"))
}

fn starts_with_number(text: &str) -> bool {
    let digits = text.strip_prefix('.').unwrap_or(text);
    digits.starts_with(|char: char| char.is_ascii_digit())
}

fn keyword_or_identifier(word: &str) -> Token<'static> {
    let keyword = KEYWORDS
        .into_iter()
        .find(|keyword| keyword.eq_ignore_ascii_case(word));
    match keyword {
        Some(keyword) => Token::Fixed(keyword),
        None => Token::Identifier(word.into()),
    }
}

/// As in Java: letters, digits, the underscore, currency signs and combining accents.
fn is_identifier_part(char: char) -> bool {
    char.is_alphanumeric()
        || matches!(char, '_' | '$' | '¢'..='¥' | '\u{20a0}'..='\u{20c0}' | '\u{300}'..='\u{36f}')
}

/// Reads the quoted token that starts `text`. Returns its content, and its length in bytes
/// including the quotes.
///
/// A doubled quote stands for one quote character.
fn unquote(text: &str, quote: char) -> Option<(String, usize)> {
    let mut content = String::new();
    let mut rest = text;
    loop {
        // `rest` starts with the opening quote, or with the second quote of a doubled one.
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

/// Returns the length in bytes of the numeric literal that starts `text`, including a type suffix.
fn number_length(text: &str) -> usize {
    let after_digits = match hex_digits(text) {
        Some(digits) => digits.trim_start_matches(|char: char| char.is_ascii_hexdigit()),
        None => skip_decimal(text),
    };
    let after_suffix = after_digits
        .strip_prefix(['l', 'L', 'f', 'F', 'd', 'D'])
        .unwrap_or(after_digits);

    text.len() - after_suffix.len()
}

/// Returns the text after the digits, the decimal point and the exponent.
fn skip_decimal(text: &str) -> &str {
    let after_mantissa = text.trim_start_matches(|char: char| char.is_ascii_digit() || char == '.');
    let Some(exponent) = after_mantissa.strip_prefix(['e', 'E']) else {
        return after_mantissa;
    };

    let digits = exponent.strip_prefix(['+', '-']).unwrap_or(exponent);
    digits.trim_start_matches(|char: char| char.is_ascii_digit())
}

/// Converts a Java numeric literal, or returns `None` if it is malformed or out of range. `sign` is
/// 1 or -1.
pub(crate) fn number(literal: &str, sign: i8) -> Option<Value<'static>> {
    let integer = literal.strip_suffix(['l', 'L']).unwrap_or(literal);
    if let Some(digits) = hex_digits(integer) {
        return bit_pattern(digits, 16, sign);
    }

    if integer.bytes().all(|byte| byte.is_ascii_digit()) {
        if integer.starts_with('0') {
            return bit_pattern(integer, 8, sign);
        }

        // The magnitude of `i64::MIN` does not fit in an `i64`.
        let magnitude: i128 = integer.parse().ok()?;
        let value = i64::try_from(magnitude * i128::from(sign)).ok()?;
        return Some(Value::Integer(value));
    }

    if let Some(digits) = literal.strip_suffix(['f', 'F']) {
        let value = digits.parse::<f32>().ok()? * f32::from(sign);
        return value.is_finite().then_some(Value::Float(value));
    }

    let digits = literal.trim_end_matches(['d', 'D']);
    let value = digits.parse::<f64>().ok()? * f64::from(sign);
    value.is_finite().then_some(Value::Double(value))
}

/// Converts a hexadecimal or octal literal. As in Java it may use all 64 bits, so
/// `0xFFFFFFFFFFFFFFFF` is -1.
fn bit_pattern(digits: &str, radix: u32, sign: i8) -> Option<Value<'static>> {
    let bits = u64::from_str_radix(digits, radix).ok()?;
    Some(Value::Integer((bits as i64).wrapping_mul(sign.into())))
}
