//! Divides a document of definitions into sections that are parsed one after another. The syntax
//! tree of a whole document could take over a hundred times the memory of its text.

use super::parse::ParseError;
use crate::json_size::DOCUMENT_BYTES;
use std::ops::Range;
use toml_parser::Source;
use toml_parser::lexer::TokenKind;

/// A section ends at the next definition once it takes this much memory.
const SECTION_BYTES: usize = 8 << 20;
/// The parser's memory for a token that may begin a table, for a key or value, and for any other.
const TABLE_BYTES: usize = 1_800;
const VALUE_BYTES: usize = 200;
const TOKEN_BYTES: usize = 48;

/// Returns the sections. Fails if one cannot be divided and would take too much memory.
pub(super) fn split(text: &str) -> Result<Vec<Range<usize>>, ParseError> {
    let mut sections = Vec::new();
    let mut start = 0;
    let mut bytes = 0;
    let mut depth = 0_usize;
    let mut is_line_start = true;

    for token in Source::new(text).lex() {
        let offset = token.span().start();
        let is_header = is_line_start && depth == 0 && token.kind() == TokenKind::LeftSquareBracket;
        if is_header && bytes >= SECTION_BYTES && begins_definition(&text[offset..]) {
            sections.push(start..offset);
            start = offset;
            bytes = 0;
        }

        bytes += match token.kind() {
            _ if is_header => TABLE_BYTES,
            TokenKind::LeftCurlyBracket | TokenKind::Dot => TABLE_BYTES,
            TokenKind::LeftSquareBracket | TokenKind::Equals | TokenKind::Comma => VALUE_BYTES,
            _ => TOKEN_BYTES,
        };
        if bytes > DOCUMENT_BYTES {
            let problem = format!(
                "too many values, which would take over {DOCUMENT_BYTES} bytes of memory; write \
                 each definition as a TOML table such as [[queue]]"
            );
            return Err((offset, problem));
        }

        match token.kind() {
            TokenKind::Whitespace => continue,
            TokenKind::LeftSquareBracket | TokenKind::LeftCurlyBracket => depth += 1,
            TokenKind::RightSquareBracket | TokenKind::RightCurlyBracket => {
                depth = depth.saturating_sub(1)
            }
            _ => {}
        }
        is_line_start = token.kind() == TokenKind::Newline;
    }

    sections.push(start..text.len());
    Ok(sections)
}

/// Returns whether `text` begins with a header such as `[[user]]`. One such as `[[user.permissions]]`
/// continues a definition.
fn begins_definition(text: &str) -> bool {
    let end_of_name = text.matches([']', '.']).next();
    text.starts_with("[[") && end_of_name == Some("]")
}

#[cfg(test)]
mod tests {
    use super::super::parse::document;
    use super::split;

    #[test]
    fn a_section_has_whole_definitions() {
        let definition = "[[a]]\nb = '''\n[[c]]'''\nd = [\n[[1]]]\n[[a.e]]\n[a.f]\n";
        let sections = split(&definition.repeat(5_000)).unwrap();

        assert!(sections.len() > 2);
        for section in sections {
            assert_eq!(section.len() % definition.len(), 0);
        }
    }

    #[test]
    fn a_mistake_in_a_later_section_has_its_line() {
        let queues =
            String::from_iter((0..5_000).map(|number| format!("[[queue]]\nname = 'q{number}'\n")));
        for last in ["[[queue]]\nname = 'q0'", "[[queue", "paused = 7"] {
            let error = document((queues.clone() + last).as_bytes()).err().unwrap();
            assert!(error.starts_with("line 10001:"), "{error}");
        }
    }
}
