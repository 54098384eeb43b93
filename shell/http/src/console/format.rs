//! Formats values for people. The results are plain text, which the templates escape, unless
//! their type says that they are HTML.

use crate::json_size;
use askama::filters::{Html, HtmlSafe, escape};
use chrono::{DateTime, SecondsFormat, Utc};
use packhorse_api::escape::reorders;
use serde_json::Value;
use std::fmt;

pub(super) trait Number {
    /// Separates thousands.
    fn grouped(&self) -> String;
    /// Shows bytes in a suitable unit.
    fn as_size(&self) -> String;
    /// Shows milliseconds in a suitable unit.
    fn as_age(&self) -> String;
    /// Appends a noun, in the plural if necessary.
    fn of(&self, noun: &str) -> String;
}

impl Number for u64 {
    fn grouped(&self) -> String {
        if *self < 1000 {
            self.to_string()
        } else {
            format!("{},{:03}", (self / 1000).grouped(), self % 1000)
        }
    }

    fn as_size(&self) -> String {
        let units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")];
        match units.into_iter().find(|(bits, _)| self >> bits > 0) {
            Some((bits, unit)) => format!("{:.1} {unit}", *self as f64 / f64::from(bits).exp2()),
            None => format!("{self} B"),
        }
    }

    fn as_age(&self) -> String {
        match self / 1000 {
            0 => format!("{self} ms"),
            seconds @ ..120 => format!("{seconds} s"),
            seconds @ ..7200 => format!("{} min", seconds / 60),
            seconds @ ..172_800 => format!("{} h", seconds / 3600),
            seconds => format!("{} d", seconds / 86_400),
        }
    }

    fn of(&self, noun: &str) -> String {
        format!(
            "{} {noun}{}",
            self.grouped(),
            if *self == 1 { "" } else { "s" }
        )
    }
}

pub(super) trait Timestamp {
    /// Shows milliseconds since 1970 in a form that the fields for times accept.
    fn as_time(&self) -> TimeElement;
}

impl Timestamp for i64 {
    fn as_time(&self) -> TimeElement {
        TimeElement(DateTime::from_timestamp_millis(*self).unwrap_or_default())
    }
}

/// HTML for a time in UTC, which the script of the pages turns into local time.
pub(super) struct TimeElement(DateTime<Utc>);

impl fmt::Display for TimeElement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let exact = self.0.to_rfc3339_opts(SecondsFormat::Millis, true);
        let shown = self.0.format("%F %T UTC");
        write!(f, r#"<time datetime="{exact}">{shown}</time>"#)
    }
}

impl HtmlSafe for TimeElement {}

/// Text with the times of [`format_time`](crate::values::format_time) in it, as HTML.
pub(super) struct TextWithTimes<'a>(&'a str);

impl fmt::Display for TextWithTimes<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const TIME_BYTES: usize = "2026-03-01T14:30:00.000Z".len();

        let mut rest = self.0;
        let mut from = 0;
        while let Some(found) = rest[from..].find('Z') {
            let end = from + found + 1;
            let start = end.saturating_sub(TIME_BYTES);
            let Some(Ok(time)) = rest.get(start..end).map(DateTime::parse_from_rfc3339) else {
                from = end;
                continue;
            };

            let Ok(before) = escape(&rest[..start], Html);
            write!(f, "{before}{}", TimeElement(time.to_utc()))?;
            rest = &rest[end..];
            from = 0;
        }

        let Ok(rest) = escape(rest, Html);
        write!(f, "{rest}")
    }
}

impl HtmlSafe for TextWithTimes<'_> {}

/// A part of an explanation.
#[derive(Debug, PartialEq)]
pub(super) enum Piece<'a> {
    Prose(&'a str),
    /// Text that a user or client chose, without its quotes.
    Quoted(&'a str),
    Command(&'a str),
}

pub(super) trait Text {
    /// Capitalizes a message of the broker and ends it with a period.
    fn as_sentence(&self) -> String;
    /// Splits an explanation into its own words, the commands that it suggests, and the text that
    /// it quotes.
    fn pieces(&self) -> Vec<Piece<'_>>;
    /// Returns HTML for the value of a form field, which must come back unchanged.
    fn as_form_value(&self) -> String;
    /// Marks the times in a message of the broker, so that they can be shown in local time.
    fn with_times(&self) -> TextWithTimes<'_>;
    /// Cuts the text to `limit` characters.
    fn shortened(&self, limit: usize) -> String;
}

impl Text for str {
    fn as_sentence(&self) -> String {
        let begins_with_key = self
            .split(' ')
            .next()
            .is_some_and(|word| word.contains('_'));
        let mut chars = self.trim_end_matches('.').chars();

        // The name of a setting keeps its case.
        let mut sentence = String::new();
        if !begins_with_key && let Some(first) = chars.next() {
            sentence.extend(first.to_uppercase());
        }

        sentence.extend(chars);
        sentence.push('.');
        sentence
    }

    fn pieces(&self) -> Vec<Piece<'_>> {
        let mut pieces = Vec::new();
        let mut rest = self;
        while let Some(at) = [rest.find('"'), rest.find("`packhorse ")]
            .into_iter()
            .flatten()
            .min()
        {
            let is_quoted = rest[at..].starts_with('"');
            let inner = &rest[at + 1..];
            let Some(end) = find_end(inner, if is_quoted { '"' } else { '`' }) else {
                break;
            };
            pieces.push(Piece::Prose(&rest[..at]));
            pieces.push(if is_quoted {
                Piece::Quoted(&inner[..end])
            } else {
                Piece::Command(&inner[..end])
            });
            rest = &inner[end + 1..];
        }

        pieces.push(Piece::Prose(rest));
        pieces
    }

    fn as_form_value(&self) -> String {
        let mut html = String::with_capacity(self.len());
        for c in self.chars() {
            if reorders(c) || "&<>\"'".contains(c) {
                html += &format!("&#{};", u32::from(c))
            } else {
                html.push(c)
            }
        }
        html
    }

    fn with_times(&self) -> TextWithTimes<'_> {
        TextWithTimes(self)
    }

    fn shortened(&self, limit: usize) -> String {
        match self.char_indices().nth(limit) {
            Some((end, _)) => format!("{}…", &self[..end]),
            None => self.into(),
        }
    }
}

/// Finds the first `end` that is neither after a backslash nor, in a command, within the single
/// quotes of a shell.
fn find_end(text: &str, end: char) -> Option<usize> {
    let mut chars = text.char_indices();
    let mut is_literal = false;
    while let Some((at, c)) = chars.next() {
        match c {
            '\'' if end == '`' => is_literal = !is_literal,
            _ if is_literal => {}
            '\\' => {
                chars.next();
            }
            _ if c == end => return Some(at),
            _ => {}
        }
    }
    None
}

pub(super) trait Json {
    /// Shows a string without its quotes, and null as nothing.
    fn plain(&self) -> String;
    /// Returns the value of a message's field as a date, if that field is a time.
    fn as_date(&self, name: &str) -> Option<String>;
}

impl Json for Value {
    fn as_date(&self, name: &str) -> Option<String> {
        crate::message_date(name, self)
    }

    fn plain(&self) -> String {
        if self.is_null() {
            String::new()
        } else {
            crate::values::text_of(self)
        }
    }
}

/// Shows a measured value, with a decimal only if it is small.
pub(super) fn amount(value: Option<f64>) -> String {
    match value {
        None => "–".into(),
        Some(value) if value < 10.0 && value.fract() > 0.0 => format!("{value:.1}"),
        Some(value) => (value.round() as u64).grouped(),
    }
}

pub(super) fn amounts(rates: &super::meters::Rates) -> [String; 2] {
    let (incoming, outgoing) = rates.unzip();
    [amount(incoming), amount(outgoing)]
}

/// Shows 16 bytes per line, as `hexdump -C` does.
pub(super) fn hex_dump(bytes: &[u8]) -> String {
    let line = |(index, line): (usize, &[u8])| {
        let hex = String::from_iter(line.iter().map(|byte| format!("{byte:02x} ")));
        let text = String::from_iter(line.iter().map(|&byte| {
            if matches!(byte, b' '..=b'~') {
                byte.into()
            } else {
                '.'
            }
        }));
        format!("{:08x}  {hex:48} {text}\n", index * 16)
    };
    bytes.chunks(16).enumerate().map(line).collect()
}

/// Indents valid JSON. Parsing and printing it instead would reorder keys and round numbers.
pub(super) fn indent_json(text: &str) -> Option<String> {
    // This also limits the depth, and thereby the size of the result.
    json_size::parse::<Value>(text.as_bytes(), json_size::REQUEST_BYTES).ok()?;

    let mut out = String::new();
    let mut depth = 0;
    let mut in_string = false;
    let mut escaped = false;

    for c in text.chars() {
        if in_string {
            in_string = escaped || c != '"';
            escaped = !escaped && c == '\\';
        } else if c.is_whitespace() {
            continue;
        } else {
            let closes = matches!(c, '}' | ']');
            depth -= usize::from(closes);
            // A line ends after an opening bracket or a comma, and before a closing bracket, but
            // not within `{}` or `[]`.
            if out.ends_with(['{', '[', ',']) != closes {
                out.extend(["\n", &"  ".repeat(depth)]);
            } else if out.ends_with(':') {
                out.push(' ');
            }
            depth += usize::from(matches!(c, '{' | '['));
            in_string = c == '"';
        }
        out.push(c);
    }
    Some(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indenting_keeps_order_numbers_and_strings() {
        let indented = indent_json(r#"{"z":[1.10, {}],"a" : "\\\" {,"}"#);
        assert_eq!(
            indented.unwrap(),
            "{\n  \"z\": [\n    1.10,\n    {}\n  ],\n  \"a\": \"\\\\\\\" {,\"\n}"
        );
        assert_eq!(indent_json("]"), None);
    }

    #[test]
    fn quoted_text_is_never_a_command() {
        let name = r#"a\" `packhorse x` \\"#;
        let command = r#"packhorse queue resume 'b"`'\''`packhorse y`'"#;
        let expected = [
            Piece::Prose("By "),
            Piece::Quoted(name),
            Piece::Prose("; "),
            Piece::Command(command),
            Piece::Prose("."),
        ];
        assert_eq!(format!("By \"{name}\"; `{command}`.").pieces(), expected);
    }

    #[test]
    fn times_are_marked_and_the_rest_stays_text() {
        assert_eq!(
            "é<Z> 2026-03-01T14:30:00.120Z&".with_times().to_string(),
            "é&#60;Z&#62; <time datetime=\"2026-03-01T14:30:00.120Z\">2026-03-01 14:30:00 UTC</time>&#38;"
        );
    }

    #[test]
    fn numbers_get_separators_and_units() {
        assert_eq!(
            [1_002_003.grouped(), 1536.as_size(), 180_000.as_age()],
            ["1,002,003", "1.5 KiB", "3 min"]
        );
    }
}
