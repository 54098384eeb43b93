//! Undoes what a browser does to the text of a form: it submits every line ending as CRLF, and
//! replaces NUL.

use similar::{Algorithm, DiffTag, capture_diff_slices_deadline};
use std::time::{Duration, Instant};

/// After this time, the rest of a large edit counts as replaced.
const DIFF_TIME: Duration = Duration::from_millis(500);

/// Splits a text into the characters that a text area shows, and the original spelling of each.
fn characters(mut text: &str) -> (Vec<char>, Vec<&str>) {
    let mut shown = Vec::new();
    let mut spellings = Vec::new();
    while let Some(first) = text.chars().next() {
        let length = if text.starts_with("\r\n") {
            2
        } else {
            first.len_utf8()
        };
        spellings.push(&text[..length]);
        shown.push(match first {
            '\r' => '\n',
            '\0' => char::REPLACEMENT_CHARACTER,
            other => other,
        });
        text = &text[length..];
    }
    (shown, spellings)
}

/// Returns `typed` with the bytes of `original` wherever it was not edited. New lines get the most
/// frequent ending.
pub(super) fn restore(original: &str, typed: &str) -> String {
    let (old, spellings) = characters(original);
    let (new, _) = characters(typed);
    let frequency = |ending: &&str| {
        spellings
            .iter()
            .filter(|spelling| *spelling == ending)
            .count()
    };
    let ending = ["\r", "\r\n", "\n"]
        .into_iter()
        .max_by_key(frequency)
        .unwrap_or("\n");

    let mut restored = String::with_capacity(typed.len());
    let deadline = Instant::now() + DIFF_TIME;
    for operation in capture_diff_slices_deadline(Algorithm::Myers, &old, &new, Some(deadline)) {
        match operation.as_tag_tuple() {
            (DiffTag::Equal, kept, _) => restored.extend(spellings[kept].iter().copied()),
            (_, _, added) => restored += &String::from_iter(&new[added]).replace('\n', ending),
        }
    }
    restored
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edit_keeps_the_bytes_that_it_does_not_touch() {
        for (original, typed, expected) in [
            (
                "MSH|a\rPID|b\r",
                "MSH|x\r\nPID|b\r\nOBX|c\r\n",
                "MSH|x\rPID|b\rOBX|c\r",
            ),
            (
                "one\rtwo\n\0three\r\nfour",
                "1\r\ntwo\r\n\u{fffd}three\r\n4",
                "1\rtwo\n\0three\r\n4",
            ),
            ("one\rtwo\nthree\r\n", "one\r\nthree\r\n", "one\rthree\r\n"),
            ("", "a\r\nb", "a\nb"),
        ] {
            assert_eq!(restore(original, typed), expected);
        }
    }
}
