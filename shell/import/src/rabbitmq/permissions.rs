//! RabbitMQ's three regular expressions for one user and one virtual host, as grants.

use super::{host, text};
use packhorse_model::{Pattern, host_prefix};
use packhorse_regex::{Regex, escape};
use serde_json::{Value, json};

/// The name by which a permission refers to the default exchange.
pub const DEFAULT_EXCHANGE: &str = "amq.default";
/// Matches no name. It stands for a permission that only lets its user enter the host.
pub const NO_NAME: &str = "$^";
/// The fields of a permission.
pub const FIELDS: [&str; 3] = ["configure", "write", "read"];

/// The lists `permissions` and `regex_permissions` of a user.
#[derive(Debug, Default)]
pub struct Grants {
    /// Objects with `pattern` and `rights`.
    pub patterns: Vec<Value>,
    /// Objects with `vhost`, `regex` and `rights`.
    pub regexes: Vec<Value>,
}

impl Grants {
    /// Adds the rights that one of the [`FIELDS`] gives in a host. The empty expression gives none.
    ///
    /// # Errors
    /// The expression is not supported. Nothing was added.
    pub fn add(&mut self, host: &str, field: &str, expression: &str) -> Result<(), String> {
        if expression.is_empty() {
            return Ok(());
        }
        let regex = Regex::new(expression).map_err(|error| error.to_string())?;

        // Only `write` on the default exchange lets a client send to a queue by its name, and then
        // to every queue.
        let sends_to_queues = field == "write" && regex.is_match(DEFAULT_EXCHANGE) == Ok(true);
        let rights: &[&str] = match field {
            "configure" => &["create", "delete"],
            "read" => &["receive", "browse"],
            _ if sends_to_queues => &["send"],
            _ => &["route"],
        };

        if expression == ".*" {
            return self.add_pattern(host, "#", rights);
        }
        if sends_to_queues {
            self.add_pattern(host, DEFAULT_EXCHANGE, rights)?;
        }
        self.add_regex(host, expression, rights);
        Ok(())
    }

    /// Makes sure that the grants, which are all in `host`, let their user connect to it.
    ///
    /// A user who cannot create every name gets at least one expression. Only with one does it need
    /// `create` for declaring what exists, as in RabbitMQ.
    pub fn admit_to(&mut self, host: &str) {
        let creates_all = self
            .patterns
            .iter()
            .any(|grant| grant["rights"][0] == "create");
        if !creates_all && self.regexes.is_empty() {
            self.add_regex(host, NO_NAME, &["browse"]);
        }
    }

    fn add_pattern(&mut self, host: &str, local: &str, rights: &[&str]) -> Result<(), String> {
        let pattern =
            Pattern::new(&(host_prefix(host) + local)).map_err(|error| error.to_string())?;
        self.patterns
            .push(json!({ "pattern": pattern.spelling(), "rights": rights }));
        Ok(())
    }

    fn add_regex(&mut self, host: &str, expression: &str, rights: &[&str]) {
        self.regexes
            .push(json!({ "vhost": host, "regex": expression, "rights": rights }));
    }
}

/// Returns an expression that matches what `expression` does, except for these names.
pub fn excluding(names: &[&str], expression: &str) -> String {
    let names: Vec<_> = names.iter().copied().map(escape).collect();
    format!("^(?!(?:{})$).*?(?:{expression})", names.join("|"))
}

/// Returns the arguments from which [`excluding`] makes `expression`, if there are such.
pub fn split_exclusion(expression: &str) -> Option<(Vec<String>, &str)> {
    let (listed, rest) = expression
        .strip_prefix("^(?!(?:")?
        .split_once(")$).*?(?:")?;
    let inner = rest.strip_suffix(')')?;
    Regex::new(inner).ok()?;

    let mut names = vec![String::new()];
    let mut characters = listed.chars();
    while let Some(character) = characters.next() {
        match character {
            '|' => names.push(String::new()),
            '\\' => names.last_mut()?.push(characters.next()?),
            _ => names.last_mut()?.push(character),
        }
    }

    let borrowed = Vec::from_iter(names.iter().map(String::as_str));
    if excluding(&borrowed, inner) != expression {
        return None;
    }
    Some((names, inner))
}

/// Takes exchanges out of the expression of a permission, beside any that it excludes already. An
/// empty expression records them too, for the one that replaces it. An invalid one stays as it is,
/// because it could close a group of the exclusion.
pub fn withhold(exchanges: &[&str], expression: &str) -> String {
    if exchanges.is_empty() || Regex::new(expression).is_err() {
        return expression.into();
    }

    let (earlier, inner) = match split_exclusion(expression) {
        Some(parts) => parts,
        None if expression.is_empty() => (Vec::new(), NO_NAME),
        None => (Vec::new(), expression),
    };
    let mut names = exchanges.to_vec();
    names.extend(earlier.iter().map(String::as_str));
    names.sort_unstable();
    names.dedup();
    excluding(&names, inner)
}

/// Returns the exchanges on which topic permissions allow only some routing keys for `field`, to the
/// user of `permission` in its host.
pub fn limited_exchanges<'a>(topics: &'a [Value], permission: &Value, field: &str) -> Vec<&'a str> {
    let is_limited = |keys: &str| !matches!(keys, ".*" | "^.*" | ".*$" | "^.*$");
    topics
        .iter()
        .filter(|topic| topic["user"] == permission["user"] && host(topic) == host(permission))
        .filter(|topic| topic[field].as_str().is_some_and(is_limited))
        .map(|topic| text(&topic["exchange"]))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn withheld_exchanges_add_up_and_can_be_read_back() {
        let odd = r"b|\)$).*?(?:";
        let expression = withhold(&["a.b", odd], &withhold(&[odd, "c"], "^x|y"));

        let (names, inner) = split_exclusion(&expression).unwrap();
        assert_eq!(names, ["a.b", odd, "c"]);
        assert_eq!(inner, "^x|y");
        assert_eq!(split_exclusion(&format!("{expression}|(?:c)")), None);
        assert_eq!(split_exclusion("^(?!(?:a.*)$).*?(?:b)"), None);
    }

    #[test]
    fn an_exclusion_changes_only_the_result_for_its_names() {
        for expression in [".*", "^a", "b$", r"^(?!amq\.).*", "^x|(?i)TOPIC"] {
            let original = Regex::new(expression).unwrap();
            let narrowed = Regex::new(&excluding(&["amq.topic", "a.b"], expression)).unwrap();

            for name in ["a", "ab", "a.b.c", "b.a.b", "axb", "amq.topics", "x"] {
                assert_eq!(narrowed.is_match(name), original.is_match(name), "{name}");
            }
            for name in ["amq.topic", "a.b"] {
                assert_eq!(narrowed.is_match(name), Ok(false), "{expression}");
            }
        }
    }
}
