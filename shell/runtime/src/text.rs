//! Decodes the text files that users write.

use std::io;

/// Decodes UTF-8, or UTF-16 with a byte order mark. The mark is no part of the result.
///
/// # Errors
/// Some bytes are invalid. The error names their line and never quotes the file, which may be secret.
pub fn decode_text(bytes: &[u8]) -> io::Result<String> {
    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    if is_malformed {
        let offset = text.find(char::REPLACEMENT_CHARACTER).unwrap_or(0);
        return Err(io::Error::other(format!(
            "line {}: must be {}, got invalid bytes; save the file as UTF-8",
            crate::load::line_of(&text, offset),
            encoding.name()
        )));
    }
    Ok(text.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(unit).collect()
    }

    #[test]
    fn a_byte_order_mark_chooses_the_encoding_and_is_removed() {
        let text = "grüße 🐴 \u{fffd}\r\n";
        let marked = format!("\u{feff}{text}");
        for bytes in [
            text.as_bytes(),
            marked.as_bytes(),
            &utf16(&marked, u16::to_le_bytes)[..],
            &utf16(&marked, u16::to_be_bytes)[..],
        ] {
            assert_eq!(decode_text(bytes).unwrap(), text);
        }
        assert_eq!(decode_text(b"").unwrap(), "");
    }

    #[test]
    fn invalid_bytes_are_refused_with_their_line() {
        for (bytes, expected) in [
            (&b"a\nhunter\xfc"[..], "line 2: must be UTF-8,"),
            // Half of a code unit, and half of a surrogate pair.
            (&b"\xff\xfea\0\n\0b"[..], "line 2: must be UTF-16LE,"),
            (&b"\xfe\xff\xd8\x3d\0a"[..], "line 1: must be UTF-16BE,"),
        ] {
            let error = decode_text(bytes).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
            assert!(!error.contains("hunter"), "{error}");
        }
    }
}
