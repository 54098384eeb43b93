//! The filter that lists apply to names, in the console and on the command line.

use packhorse_model::Pattern;

/// Ignores case. Matches the names that contain its text, and those that its wildcards describe.
pub struct NameFilter {
    text: String,
    pattern: Option<Pattern>,
}

impl NameFilter {
    /// Takes an address pattern such as `orders.#`. In any other text, such as `*order*`, a star stands for anything.
    pub fn new(text: &str) -> NameFilter {
        let text = text.trim().to_lowercase();
        NameFilter {
            pattern: Pattern::new(&text).ok().filter(|_| text != "*"),
            text,
        }
    }

    pub fn matches(&self, name: &str) -> bool {
        if self.text.is_empty() {
            return true;
        }
        let name = name.to_lowercase();
        name.contains(&self.text)
            || self.pattern.as_ref().map_or_else(
                || self.match_stars(&name).is_some(),
                |pattern| pattern.matches(&name),
            )
    }

    fn match_stars<'a>(&self, name: &'a str) -> Option<&'a str> {
        let mut parts = self.text.split('*');
        let middle = name
            .strip_prefix(parts.next()?)?
            .strip_suffix(parts.next_back()?)?;
        parts.try_fold(middle, |rest, part| Some(rest.split_once(part)?.1))
    }
}
