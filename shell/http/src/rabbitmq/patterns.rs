//! Shows patterns with wildcards as the regular expressions that RabbitMQ's tools expect.

/// Returns a regular expression that matches the same names as a pattern.
pub(super) fn to_regex(pattern: &str) -> String {
    let segments = Vec::from_iter(pattern.split('.'));
    let Some(first) = segments.iter().position(|segment| *segment != "#") else {
        return ".*".into();
    };

    let mut regex = String::from(if first > 0 { r"^(.*\.)?" } else { "^" });
    for (index, &segment) in segments.iter().enumerate().skip(first) {
        if segment == "#" {
            regex += r"(\..*)?";
            continue;
        }

        if index > first {
            regex += r"\.";
        }
        if segment == "*" {
            regex += "[^.]*";
        } else {
            regex += &packhorse_regex::escape(segment);
        }
    }
    regex + "$"
}

#[cfg(test)]
mod tests {
    use super::*;
    use packhorse_model::Pattern;
    use packhorse_regex::Regex;

    #[test]
    fn the_expression_matches_the_names_of_the_pattern() {
        for text in [
            "#", "a", "a+", "a.*", "a.#", "#.b", "a.#.b", "*.#.*", "#.a.#",
        ] {
            let pattern = Pattern::new(text).unwrap();
            let regex = Regex::new(&to_regex(text)).unwrap();

            for name in ["a", "a+", "aa", "b", "ab", "a.b", "a.", "a.c.b", "c.a.b"] {
                let expected = Ok(pattern.matches(name));
                assert_eq!(regex.is_match(name), expected, "{text} {name}");
            }
        }
    }
}
