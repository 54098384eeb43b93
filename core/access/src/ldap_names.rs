//! Compares the names of LDAP groups as a directory does.

/// Returns whether two common names, or two distinguished names, mean the same group.
pub fn is_same_group(one: &str, other: &str) -> bool {
    if one.contains('=') && other.contains('=') {
        let parts = split(one);
        parts.is_some() && parts == split(other)
    } else {
        fold_case(one) == fold_case(other)
    }
}

/// Lowers the case of a text. A character such as the Kelvin sign stays, because a directory may tell
/// it from the letter that it would become.
fn fold_case(text: &str) -> String {
    let fold = |letter: char| {
        let lower = letter.to_lowercase().next().unwrap_or(letter);
        if lower.to_uppercase().eq([letter]) {
            lower
        } else {
            letter
        }
    };
    text.chars().map(fold).collect()
}

/// An attribute's type or value in a distinguished name.
#[derive(PartialEq)]
struct Part {
    text: String,
    /// The separator that follows, unless this is the last part.
    separator: Option<u8>,
}

/// Splits a distinguished name at its separators. Returns `None` if it has an invalid escape.
fn split(name: &str) -> Option<Vec<Part>> {
    let mut rest = name.as_bytes();
    let mut parts = Vec::new();
    while !rest.is_empty() {
        parts.push(take_part(&mut rest)?);
    }
    Some(parts)
}

/// Takes the next part, without its escapes and without the unescaped spaces around it.
fn take_part(rest: &mut &[u8]) -> Option<Part> {
    let mut bytes = Vec::new();
    let mut significant = 0;
    let separator = loop {
        match rest.split_off_first().copied() {
            separator @ (None | Some(b',' | b'+' | b'=')) => break separator,
            Some(b' ') if bytes.is_empty() => {}
            Some(b' ') => bytes.push(b' '),
            Some(byte) => {
                bytes.push(if byte == b'\\' {
                    take_escaped(rest)?
                } else {
                    byte
                });
                significant = bytes.len();
            }
        }
    };

    let text = fold_case(str::from_utf8(&bytes[..significant]).ok()?);
    Some(Part { text, separator })
}

/// Takes what follows a backslash: two hexadecimal digits, or a special character.
fn take_escaped(rest: &mut &[u8]) -> Option<u8> {
    let first = *rest.split_off_first()?;
    let Some(high) = char::from(first).to_digit(16) else {
        return Some(first);
    };

    let low = char::from(*rest.split_off_first()?).to_digit(16)?;
    u8::try_from(high * 16 + low).ok()
}

#[cfg(test)]
mod tests {
    use super::is_same_group;

    #[test]
    fn case_spaces_and_escapes_make_no_other_group() {
        for (one, other) in [
            ("Ärzte", "ärzte"),
            ("CN=Ärzte,DC=x", "cn=ärzte, dc=x"),
            (r"cn=\C3\84rzte,dc=x", "cn = Ärzte , dc = x"),
            (r"cn=a\2Cb,dc=x", r"cn=a\,b,dc=x"),
        ] {
            assert!(is_same_group(one, other), "{one}");
            assert!(is_same_group(other, one), "{other}");
        }
    }

    #[test]
    fn no_group_can_pose_as_another() {
        for (one, other) in [
            (r"cn=ops\,ou=it,dc=x", "cn=ops,ou=it,dc=x"),
            (r"cn=ops\2Cou\3Dit,dc=x", "cn=ops,ou=it,dc=x"),
            ("cn=ops+ou=it,dc=x", "cn=ops,ou=it,dc=x"),
            (r"cn=ops\ ,dc=x", "cn=ops,dc=x"),
            ("cn=o ps,dc=x", "cn=ops,dc=x"),
            (r"cn=\FF", r"cn=\FE"),
            (r"\6Fps", "ops"),
            ("\u{212a}8s", "k8s"),
            ("Arzte", "Ärzte"),
        ] {
            assert!(!is_same_group(one, other), "{one}");
            assert!(!is_same_group(other, one), "{other}");
        }
    }
}
