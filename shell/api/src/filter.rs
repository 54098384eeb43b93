//! The filter that lists apply to names, in the console and on the command line.

use packhorse_model::Pattern;

/// A case-insensitive filter. It matches the names that contain its text, and those that its
/// wildcards describe.
pub struct NameFilter {
    text: String,
    pattern: Option<Pattern>,
}

impl NameFilter {
    /// Takes an address pattern such as `orders.#`. In any other text, such as `*order*`, a star
    /// stands for anything.
    pub fn new(text: &str) -> NameFilter {
        let text = text.trim().to_lowercase();

        // As an address pattern, a single star would match only names with one segment.
        let pattern = if text == "*" {
            None
        } else {
            Pattern::new(&text).ok()
        };
        NameFilter { text, pattern }
    }

    pub fn matches(&self, name: &str) -> bool {
        if self.text.is_empty() {
            return true;
        }

        let name = name.to_lowercase();
        if name.contains(&self.text) {
            return true;
        }

        match &self.pattern {
            Some(pattern) => pattern.matches(&name),
            None => self.match_stars(&name).is_some(),
        }
    }

    /// Returns `Some` if the text has a star, and the name has the parts around the stars in their
    /// order.
    fn match_stars<'a>(&self, name: &'a str) -> Option<&'a str> {
        let mut parts = self.text.split('*');
        let middle = name
            .strip_prefix(parts.next()?)?
            .strip_suffix(parts.next_back()?)?;
        parts.try_fold(middle, |rest, part| Some(rest.split_once(part)?.1))
    }
}
