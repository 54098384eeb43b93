//! Paths and query strings of the management API.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, PercentEncode, utf8_percent_encode};

/// Percent-encodes a path segment or a query value.
pub(crate) fn encode(text: &str) -> PercentEncode<'_> {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'.')
        .remove(b'_')
        .remove(b'~');
    utf8_percent_encode(text, RESERVED)
}

/// Builds a query string from the parameters that have a value.
pub(crate) fn query(parameters: &[(&str, Option<&str>)]) -> String {
    let mut query = String::new();
    for (key, value) in parameters {
        if let Some(value) = value {
            let separator = if query.is_empty() { '?' } else { '&' };
            query += &format!("{separator}{key}={}", encode(value));
        }
    }
    query
}

pub(crate) fn queue_path(name: &str) -> String {
    format!("/api/v1/queues/{}", encode(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_escaped_for_paths_and_queries() {
        assert_eq!(
            queue_path("a/b ü&c=%"),
            "/api/v1/queues/a%2Fb%20%C3%BC%26c%3D%25"
        );
        assert_eq!(queue_path("plain-1._~"), "/api/v1/queues/plain-1._~");
    }
}
