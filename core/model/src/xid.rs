//! The identifier of an XA branch, and its text notations.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use base64::engine::{DecodePaddingMode, Engine, GeneralPurpose, GeneralPurposeConfig};
use core::fmt::{self, Write as _};

/// The maximum length of the global id, and of the branch qualifier.
pub const PART_LIMIT_BYTES: usize = 64;

/// Identifies an XA branch by its format id, global id and branch qualifier.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Xid {
    format_id: i32,
    /// Length of the global id in `bytes`.
    global: u8,
    bytes: Box<[u8]>,
}

/// Decodes the text of a global id or a branch qualifier.
type Decoder = fn(&str) -> Option<Vec<u8>>;

/// Why an xid is invalid. XA reports all cases as `XAER_INVAL`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum XidError {
    /// A part is too long.
    #[error("the {part} has {bytes} bytes; the limit is {PART_LIMIT_BYTES}")]
    TooLong {
        /// `global id` or `branch qualifier`.
        part: &'static str,
        /// Its length in bytes.
        bytes: usize,
    },
    /// The format id is −1, which XA reserves for the null xid.
    #[error("the format id must not be -1, which denotes a null xid")]
    Null,
    /// The text is in none of the notations.
    #[error(
        "not an xid: expected format:hex:hex, format_base64_base64 or X'hex',X'hex',format, with the global id before \
         the branch qualifier"
    )]
    Notation,
}

impl Xid {
    /// Creates an xid. Fails if a part is too long, or for the null xid.
    pub fn new(format_id: i32, global: &[u8], qualifier: &[u8]) -> Result<Xid, XidError> {
        for (part, bytes) in [("global id", global), ("branch qualifier", qualifier)] {
            if bytes.len() > PART_LIMIT_BYTES {
                return Err(XidError::TooLong {
                    part,
                    bytes: bytes.len(),
                });
            }
        }
        if format_id == -1 {
            return Err(XidError::Null);
        }

        let bytes = [global, qualifier].concat().into_boxed_slice();
        Ok(Xid {
            format_id,
            global: global.len() as u8,
            bytes,
        })
    }

    /// The format id.
    #[must_use]
    pub fn format_id(&self) -> i32 {
        self.format_id
    }

    /// The global id.
    #[must_use]
    pub fn global(&self) -> &[u8] {
        &self.bytes[..usize::from(self.global)]
    }

    /// The branch qualifier.
    #[must_use]
    pub fn qualifier(&self) -> &[u8] {
        &self.bytes[usize::from(self.global)..]
    }

    /// `format_base64(global)_base64(qualifier)`, as JDBC drivers name prepared transactions.
    #[must_use]
    pub fn base64(&self) -> String {
        alloc::format!(
            "{}_{}_{}",
            self.format_id,
            BASE64.encode(self.global()),
            BASE64.encode(self.qualifier())
        )
    }

    /// `X'global',X'qualifier',format` in hexadecimal, as SQL databases write it.
    #[must_use]
    pub fn sql(&self) -> String {
        let mut out = String::from("X'");
        put_hex(&mut out, self.global());
        out.push_str("',X'");
        put_hex(&mut out, self.qualifier());
        let _ = write!(out, "',{}", self.format_id);
        out
    }

    /// Reads any of the three notations.
    pub fn parse(text: &str) -> Result<Xid, XidError> {
        let text = text.trim();
        let (parts, decode): (_, Decoder) = if text.starts_with("X'") || text.starts_with("x'") {
            (split_sql(text), hex)
        } else if text.contains(':') {
            (split_separated(text, ':'), hex)
        } else {
            (split_separated(text, '_'), base64)
        };

        let [format, global, qualifier] = parts.ok_or(XidError::Notation)?;
        let format = format.trim().parse().map_err(|_| XidError::Notation)?;
        let global = decode(global).ok_or(XidError::Notation)?;
        let qualifier = decode(qualifier).ok_or(XidError::Notation)?;
        Xid::new(format, &global, &qualifier)
    }
}

/// Writes Packhorse's own notation: `format:global:qualifier`, the last two in hexadecimal.
impl fmt::Display for Xid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut out = String::new();
        put_hex(&mut out, self.global());
        out.push(':');
        put_hex(&mut out, self.qualifier());
        write!(f, "{}:{out}", self.format_id)
    }
}

impl fmt::Debug for Xid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// Returns the format id, global id and qualifier of `X'global',X'qualifier',format`.
fn split_sql(text: &str) -> Option<[&str; 3]> {
    let (global, rest) = split_sql_literal(text)?;
    let (qualifier, format) = split_sql_literal(rest)?;
    Some([format, global, qualifier])
}

/// Splits `X'digits',rest` into the digits and the rest.
fn split_sql_literal(text: &str) -> Option<(&str, &str)> {
    text.strip_prefix(['X', 'x'])?
        .strip_prefix('\'')?
        .split_once("',")
}

fn split_separated(text: &str, separator: char) -> Option<[&str; 3]> {
    let (format, rest) = text.split_once(separator)?;
    let (global, qualifier) = rest.split_once(separator)?;
    Some([format, global, qualifier])
}

fn put_hex(out: &mut String, bytes: &[u8]) {
    for byte in bytes {
        let _ = write!(out, "{byte:02x}");
    }
}

fn hex(text: &str) -> Option<Vec<u8>> {
    let digits: Option<Vec<u8>> = text
        .chars()
        .map(|c| c.to_digit(16).map(|d| d as u8))
        .collect();
    let digits = digits.filter(|d| d.len() % 2 == 0)?;
    Some(
        digits
            .chunks(2)
            .map(|pair| pair[0] << 4 | pair[1])
            .collect(),
    )
}

/// Standard base64 that writes padding and does not require it.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true),
);

fn base64(text: &str) -> Option<Vec<u8>> {
    let digits = text.trim_end_matches('=');
    let padding = text.len() - digits.len();
    if padding > 2 {
        return None;
    }
    BASE64.decode(digits).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    #[test]
    fn three_notations_there_and_back() {
        let x = Xid::new(131_077, b"\x00\xffg", b"ab").unwrap();
        assert_eq!(x.to_string(), "131077:00ff67:6162");
        assert_eq!(x.base64(), "131077_AP9n_YWI=");
        assert_eq!(x.sql(), "X'00ff67',X'6162',131077");
        for length in 0..=PART_LIMIT_BYTES {
            let bytes: Vec<u8> = (0..length).map(|n| (n * 37 + length) as u8).collect();
            let x = Xid::new(-7, &bytes, &bytes[length / 3..]).unwrap();
            assert_eq!(
                (x.global(), x.qualifier(), x.format_id()),
                (&*bytes, &bytes[length / 3..], -7)
            );
            for text in [x.to_string(), x.base64(), x.sql()] {
                assert_eq!(Xid::parse(&text), Ok(x.clone()), "{text}");
            }
        }
    }

    #[test]
    fn what_is_no_xid_is_refused() {
        for text in [
            "",
            "1",
            "1:ab",
            "1:abc:00",
            "1:zz:00",
            "x:00:00",
            "1_A_AA==",
            "1_AA===_",
            "1_A*==_AA==",
            "X'00',00',1",
            "X'00'",
        ] {
            assert_eq!(Xid::parse(text), Err(XidError::Notation), "{text}");
        }
        assert_eq!(Xid::parse("-1:00:00"), Err(XidError::Null));
        let long = "00".repeat(65);
        let wrong = XidError::TooLong {
            part: "branch qualifier",
            bytes: 65,
        };
        assert_eq!(Xid::parse(&alloc::format!("1::{long}")), Err(wrong));
    }
}
