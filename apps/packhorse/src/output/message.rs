//! Turns an AMQP message into the bytes that `receive` prints.

use crate::output::{escape_document, escape_lines};
use base64::prelude::{BASE64_STANDARD, Engine};
use packhorse_http::print::{body_line, body_raw, document};
use serde_json::Value;
use std::io::{self, IsTerminal};

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Format {
    /// The body and a newline.
    Line,
    /// Like `Line`, with terminal control characters escaped.
    Terminal,
    /// The body alone, byte for byte.
    Raw,
    /// The whole message as one line of JSON.
    Json,
}

impl Format {
    pub(crate) fn choose(json: bool, raw: bool) -> Format {
        match (json, raw) {
            (true, _) => Format::Json,
            (_, true) => Format::Raw,
            _ if io::stdout().is_terminal() => Format::Terminal,
            _ => Format::Line,
        }
    }

    pub(crate) fn render(self, message: &[u8]) -> Vec<u8> {
        let mut out = match self {
            Format::Line | Format::Terminal => body_line(message),
            Format::Raw => body_raw(message),
            Format::Json => escape_document(&Value::from(document(message)).to_string()).into(),
        };

        if self == Format::Terminal {
            out = match str::from_utf8(&out) {
                Ok(text) => escape_lines(text).into(),
                // The message is about to be removed, so none of it may be left out.
                Err(_) => format!("binary, {} B, base64: {}", out.len(), base64(&out)).into(),
            };
        }
        if self != Format::Raw {
            out.push(b'\n');
        }
        out
    }
}

fn base64(bytes: &[u8]) -> String {
    BASE64_STANDARD.encode(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use packhorse_client_core::{Body, Draft, MessageId};
    use serde_json::json;

    #[test]
    fn base64_is_that_of_rfc_4648() {
        for (text, expected) in [
            ("", ""),
            ("f", "Zg=="),
            ("fo", "Zm8="),
            ("foo", "Zm9v"),
            ("foob", "Zm9vYg=="),
        ] {
            assert_eq!(base64(text.as_bytes()), expected);
        }
    }

    #[test]
    fn a_message_is_shown_with_what_it_has() {
        let mut draft = Draft::new(Body::Text("hi")).with_id(MessageId::Uuid([0xab; 16]));
        draft.durable = Some(true);
        draft.application = &[("k", "v")];
        let mut bytes = Vec::new();
        draft.encode(&mut bytes);
        let expected = json!({
            "durable": true, "priority": 4, "delivery_count": 0, "body": "hi",
            "message_id": "abababab-abab-abab-abab-abababababab", "properties": { "k": "v" },
        });
        assert_eq!(Value::from(document(&bytes)), expected);
    }

    #[test]
    fn bytes_that_are_no_text_are_in_base64() {
        let mut bytes = Vec::new();
        Draft::new(Body::Data(&[0xff, 0])).encode(&mut bytes);
        assert_eq!(document(&bytes)["body"], json!({ "base64": "/wA=" }));
    }

    #[test]
    fn raw_output_unwraps_a_binary_value() {
        assert_eq!(
            Format::Raw.render(b"\x00\x53\x77\xa0\x02\xff\x00"),
            b"\xff\x00"
        );
    }

    #[test]
    fn a_terminal_gets_neither_reordered_text_nor_binary_data() {
        let render = |format: Format, body| {
            let mut message = Vec::new();
            Draft::new(body).encode(&mut message);
            String::from_utf8(format.render(&message)).unwrap()
        };
        assert_eq!(
            render(Format::Terminal, Body::Text("a\u{202e}b")),
            "a\\u{202e}b\n"
        );
        assert!(render(Format::Json, Body::Text("a\u{202e}\u{9b}")).contains(r#""a\u202e\u009b""#));
        assert_eq!(
            render(Format::Terminal, Body::Data(&[0xff, 0])),
            "binary, 2 B, base64: /wA=\n"
        );
    }

    #[test]
    fn only_a_terminal_gets_an_escaped_body() {
        let mut message = Vec::new();
        Draft::new(Body::Text("a\n\x1b[2J")).encode(&mut message);
        assert_eq!(Format::Terminal.render(&message), b"a\n\\u{1b}[2J\n");
        assert_eq!(Format::Line.render(&message), b"a\n\x1b[2J\n");
    }
}
