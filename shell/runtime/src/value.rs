//! The types of settings, and the spellings that each accepts in flags, the environment and files.

use crate::endpoint::Endpoint;
use crate::network::node_url;
use crate::secret::{HIDDEN, SecretText};
use packhorse_http::values::{parse_count, parse_flag, parse_millis, parse_size};
use serde_json::json;
use std::fmt;
use toml::de::DeValue;

/// A value of a setting.
#[derive(Clone, Debug, PartialEq, Eq, serde::Deserialize, serde::Serialize)]
pub enum Value {
    /// A count, bytes or milliseconds.
    Number(u64),
    /// Yes or no.
    Flag(bool),
    /// A string, which is empty if the setting is not set.
    Text(String),
    /// A list of strings.
    List(Vec<String>),
    /// A secret that is set. An unset one is an empty [`Value::Text`].
    Secret(SecretText),
}

impl Value {
    pub(crate) fn to_json(&self) -> serde_json::Value {
        match self {
            Value::Number(number) => json!(number),
            Value::Flag(flag) => json!(flag),
            Value::Text(text) => json!(text),
            Value::List(items) => json!(items),
            Value::Secret(_) => json!(HIDDEN),
        }
    }

    pub(crate) fn from_toml(value: &DeValue<'_>) -> Option<Value> {
        Some(match value {
            DeValue::Integer(number) => Value::Number(
                u64::from_str_radix(&number.as_str().replace('_', ""), number.radix()).ok()?,
            ),
            DeValue::Boolean(flag) => Value::Flag(*flag),
            DeValue::String(text) => Value::Text(text.to_string()),
            DeValue::Array(items) => Value::List(
                items
                    .iter()
                    .map(|item| item.get_ref().as_str().map(String::from))
                    .collect::<Option<_>>()?,
            ),
            DeValue::Float(_) | DeValue::Datetime(_) | DeValue::Table(_) => return None,
        })
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Value::Number(number) => write!(f, "{number}"),
            Value::Flag(flag) => write!(f, "{flag}"),
            Value::Text(text) => write!(f, "{text:?}"),
            Value::List(items) => write!(f, "{items:?}"),
            Value::Secret(_) => f.write_str(HIDDEN),
        }
    }
}

/// What kind of value a setting takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A whole number from 0 to this maximum.
    Number(u64),
    /// `true` or `false`.
    Flag,
    /// Any text.
    Text,
    /// One of these words.
    Choice(&'static [&'static str]),
    /// A listen address such as `localhost:5672`.
    Endpoint,
    /// One or more listen addresses.
    Endpoints,
    /// Any number of listen addresses, which may be written as URLs with this scheme.
    Listeners(&'static str),
    /// Any number of words.
    List,
    /// A whole number with a minimum and a maximum.
    Count(u64, u64),
    /// A size with a minimum and a maximum in bytes.
    Bytes(u64, u64),
    /// A duration with a minimum and a maximum in milliseconds.
    Millis(u64, u64),
    /// A text that is never shown.
    Secret,
    /// The address of a cluster node, or nothing.
    Node,
    /// Any number of addresses of cluster nodes.
    Nodes,
}

/// Other common names for the words of a [`Kind::Choice`].
const SYNONYMS: [(&str, &str); 5] = [
    ("warning", "warn"),
    ("err", "error"),
    ("trace", "debug"),
    ("text", "human"),
    ("plain", "human"),
];

impl Kind {
    /// Describes the valid values, for error messages.
    pub fn expected(self) -> String {
        match self {
            Kind::Number(max) => Kind::Count(0, max).expected(),
            Kind::Count(min, max) => format!("a whole number from {min} to {max}"),
            Kind::Bytes(min, max) => {
                format!("a size from {min} to {max} bytes; units such as MB and GiB are allowed")
            }
            Kind::Millis(min, max) => {
                format!("a duration from {min} to {max} ms; units such as s, m and h are allowed")
            }
            Kind::Node => "HOST:PORT of an AMQP listener, without credentials".into(),
            Kind::Nodes => "a list of HOST:PORT of AMQP listeners, without credentials".into(),
            Kind::Flag => "true or false".into(),
            Kind::Text | Kind::Secret => "a string".into(),
            Kind::Choice(words) => format!("one of {}", words.join(", ")),
            Kind::Endpoint => "ADDRESS:PORT such as localhost:8672 or [::1]:8672".into(),
            Kind::List => "a list of strings".into(),
            Kind::Endpoints | Kind::Listeners(_) => {
                "a list of ADDRESS:PORT such as 127.0.0.1:5672, [::1]:5672".into()
            }
        }
    }

    /// Returns the minimum and maximum of a numeric kind.
    pub fn range(self) -> Option<(u64, u64)> {
        match self {
            Kind::Number(max) => Some((0, max)),
            Kind::Count(min, max) | Kind::Bytes(min, max) | Kind::Millis(min, max) => {
                Some((min, max))
            }
            _ => None,
        }
    }

    /// Returns whether `value` has this type and is within range.
    pub fn admits(self, value: &Value) -> bool {
        let endpoint = |text: &String| Endpoint::parse(text).is_some();
        match (self, value) {
            (_, Value::Number(number)) => self
                .range()
                .is_some_and(|(min, max)| (min..=max).contains(number)),
            (Kind::Flag, Value::Flag(_)) | (Kind::Text, Value::Text(_)) => true,
            (Kind::Node, Value::Text(text)) => text.is_empty() || node_url(text).is_some(),
            (Kind::Nodes, Value::List(items)) => items.iter().all(|item| node_url(item).is_some()),
            (Kind::Secret, Value::Secret(_)) => true,
            (Kind::Secret, Value::Text(text)) => text.is_empty(),
            (Kind::Choice(words), Value::Text(text)) => words.contains(&text.as_str()),
            (Kind::Endpoint, Value::Text(text)) => endpoint(text),
            (Kind::Listeners(_), Value::List(items)) => items.iter().all(endpoint),
            (Kind::List, Value::List(_)) => true,
            (Kind::Endpoints, Value::List(items)) => {
                !items.is_empty() && items.iter().all(endpoint)
            }
            _ => false,
        }
    }

    /// Parses plain text, as in the environment. Returns `None` unless the result is valid.
    pub fn read(self, text: &str) -> Option<Value> {
        self.convert(&Value::Text(text.into()))
            .filter(|value| self.admits(value))
    }

    /// Converts a value to this type. The range is not checked, because another source may still
    /// override the value.
    pub(crate) fn convert(self, value: &Value) -> Option<Value> {
        let verbatim = matches!(self, Kind::Text | Kind::Secret);
        // Env files keep their quotes, and `config show` prints lists in TOML syntax.
        let unquoted = match value {
            Value::Text(text) if !verbatim && text.contains(['"', '\'']) => {
                Value::from_toml(DeValue::parse(text.trim()).ok()?.get_ref())?
            }
            _ => value.clone(),
        };

        let value = match unquoted {
            Value::Text(text) => self.parse(&text)?,
            Value::List(items)
                if matches!(
                    self,
                    Kind::Endpoint | Kind::Endpoints | Kind::Nodes | Kind::Listeners(_)
                ) =>
            {
                self.parse(&items.join(","))?
            }
            Value::Number(number) if !verbatim => self.parse(&number.to_string())?,
            other => other,
        };

        let is_number = self.range().is_some() && matches!(value, Value::Number(_));
        if is_number || self.admits(&value) {
            Some(value)
        } else {
            None
        }
    }

    fn parse(self, text: &str) -> Option<Value> {
        let word = text.trim().to_ascii_lowercase();
        Some(match self {
            Kind::Number(_) | Kind::Count(..) => Value::Number(parse_count(text)?),
            Kind::Bytes(..) => Value::Number(parse_size(text).ok()?),
            Kind::Millis(..) => Value::Number(parse_millis(text).ok()?),
            Kind::Flag => Value::Flag(parse_flag(text)?),

            // A variable that is filled from a file often ends in a newline.
            Kind::Secret if !text.is_empty() => {
                Value::Secret(SecretText(text.trim_end_matches(['\r', '\n']).into()))
            }
            Kind::Text | Kind::Secret => Value::Text(text.into()),
            Kind::Choice(words) => {
                let matches = |choice: &&&str| {
                    choice.eq_ignore_ascii_case(&word) || SYNONYMS.contains(&(&word, choice))
                };
                Value::Text(words.iter().find(matches)?.to_string())
            }

            Kind::Endpoint | Kind::Node => Value::Text(text.trim().into()),
            Kind::Endpoints | Kind::Nodes | Kind::List => {
                Value::List(items(text).map(String::from).collect())
            }
            Kind::Listeners(scheme) => {
                let prefix = format!("{scheme}://");
                Value::List(
                    items(&word)
                        .map(|item| {
                            item.trim_start_matches(&prefix)
                                .trim_end_matches('/')
                                .into()
                        })
                        .collect(),
                )
            }
        })
    }
}

/// Splits a list at commas and spaces. `config show` prints an empty list as `[]`.
fn items(text: &str) -> impl Iterator<Item = &str> {
    text.split(',')
        .flat_map(str::split_whitespace)
        .filter(|item| *item != "[]")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_read_by_kind() {
        assert_eq!(Kind::Number(10).read("10"), Some(Value::Number(10)));
        assert_eq!(Kind::Number(10).read("11"), None);
        assert_eq!(Kind::Number(10).read("-1"), None);
        assert_eq!(Kind::Flag.read("true"), Some(Value::Flag(true)));
        assert_eq!(Kind::Flag.read("yes"), Some(Value::Flag(true)));
        assert_eq!(Kind::Flag.read("maybe"), None);
        assert_eq!(Kind::Endpoint.read("localhost:x"), None);
        assert_eq!(
            Kind::Endpoint.read("[::1]:1"),
            Some(Value::Text("[::1]:1".into()))
        );
        assert_eq!(
            Kind::Endpoints
                .read("[::1]:1, 127.0.0.1:2")
                .map(|v| v.to_string()),
            Some(r#"["[::1]:1", "127.0.0.1:2"]"#.into())
        );
        assert_eq!(Kind::Endpoints.read(""), None);
        assert_eq!(Kind::Choice(&["a", "b"]).read("c"), None);
    }
}
