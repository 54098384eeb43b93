//! The text that all matches of a pattern begin with. It bounds the names on which a policymaker
//! needs rights, and rules out most names without a match.

/// Returns the text that all matches of a wildcard pattern begin with.
pub(super) fn of_wildcards(pattern: &str) -> &str {
    match pattern.split_once(['*', '#']) {
        // `a.#` also matches `a`.
        Some((start, _)) => start.trim_end_matches('.'),
        None => pattern,
    }
}

/// Skips a leading negative look-ahead such as `(?!amq\.)`, if its end is obvious.
fn skip_look_ahead(regex: &str) -> &str {
    if let Some(opened) = regex.strip_prefix("(?!")
        && let Some((inside, rest)) = opened.split_once(')')
        && !inside.contains(['(', '['])
        && !inside.ends_with('\\')
    {
        return rest;
    }
    regex
}

/// Returns whether a regular expression may have a `|` outside all groups.
fn may_have_alternatives(regex: &str) -> bool {
    // A class can have parentheses that are not groups.
    if regex.contains('[') {
        return regex.contains('|');
    }

    let mut depth = 0;
    let mut characters = regex.chars();
    while let Some(character) = characters.next() {
        match character {
            '\\' => _ = characters.next(),
            '(' => depth += 1,
            ')' => depth -= 1,
            '|' if depth == 0 => return true,
            _ => {}
        }
    }
    false
}

/// Returns the text that all matches of a regular expression begin with.
pub(super) fn of_regex(regex: &str) -> String {
    let mut start = String::new();
    // An alternative need not begin at the start of the name, and a comment can hide that the
    // preceding character is optional.
    if may_have_alternatives(regex) || regex.contains("(?#") {
        return start;
    }
    let Some(rest) = regex.strip_prefix('^') else {
        return start;
    };

    let mut characters = skip_look_ahead(rest).chars();
    while let Some(character) = characters.next() {
        match character {
            '\\' => match characters.next() {
                Some(escaped @ ('.' | '-' | '_' | '/')) => start.push(escaped),
                _ => break,
            },
            // These make the preceding character optional.
            '?' | '*' | '{' => {
                start.pop();
                break;
            }
            '-' | '_' | '/' => start.push(character),
            _ if character.is_ascii_alphanumeric() => start.push(character),
            _ => break,
        }
    }
    start
}

#[cfg(test)]
mod tests {
    use super::of_regex;

    #[test]
    fn the_literal_start_has_only_what_every_match_has() {
        for (regex, start) in [
            (r"^app\..*", "app."),
            (r"^app-[0-9]+$", "app-"),
            (r"^app\.?", "app"),
            (r"^app\.{0}", "app"),
            (r"^a\.b+", "a.b"),
            (r"^a.b", "a"),
            (r"^a\d", "a"),
            (r"^app\.|secret", ""),
            (r"^app\.(a|b)", "app."),
            (r"^app\.\(|b", ""),
            (r"^app\.[(]|b", ""),
            (r"^(?!amq\.|b)app\.", "app."),
            (r"^(?!a\)b)c", ""),
            (r"^(?!(a)b)c", ""),
            (r"app\.", ""),
            (r"(?i)^app\.", ""),
        ] {
            assert_eq!(of_regex(regex), start, "{regex}");
        }
    }
}
