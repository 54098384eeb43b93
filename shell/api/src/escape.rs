//! Makes a peer's text safe to show in a log, a terminal or a page.

use std::borrow::Cow;

/// Returns whether a character is invisible and changes the order or the lines of the text around
/// it.
pub fn reorders(c: char) -> bool {
    matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Returns whether a character can start a new line, send a command to a terminal or reorder the
/// text around it.
pub fn is_unsafe(c: char) -> bool {
    c.is_control() || reorders(c)
}

/// Makes JSON or TOML safe for a terminal without changing what it means.
pub fn escape_document(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if is_unsafe(c) && !matches!(c, '\n' | '\t') {
            escaped += &format!("\\u{:04x}", u32::from(c))
        } else {
            escaped.push(c)
        }
    }
    escaped
}

/// Escapes the characters that `unwanted` selects.
pub fn escape_where(text: &str, unwanted: fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(unwanted) {
        return Cow::Borrowed(text);
    }

    let mut escaped = String::new();
    for c in text.chars() {
        if unwanted(c) {
            escaped.extend(c.escape_default())
        } else {
            escaped.push(c)
        }
    }
    Cow::Owned(escaped)
}
