//! The fields of a query string or a submitted form, and the URLs that carry them.

use crate::problem::Problem;
use axum::body::Body;
use axum::http::StatusCode;
use packhorse_model::SortedMap;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, PercentEncode, utf8_percent_encode};

#[derive(Clone, Default)]
pub(super) struct Fields(SortedMap<String, String>);

impl Fields {
    pub(super) fn parse(encoded: &[u8]) -> Fields {
        Fields(form_urlencoded::parse(encoded).into_owned().collect())
    }

    pub(super) async fn read(body: Body, limit: usize) -> Result<Fields, Problem> {
        axum::body::to_bytes(body, limit)
            .await
            .map(|bytes| Fields::parse(&bytes))
            .map_err(|error| {
                let detail = format!("cannot read the form: {error}; the limit is {limit} bytes");
                Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "body-too-large", detail)
            })
    }

    /// Returns a field's value. A missing field is empty.
    pub(super) fn get(&self, name: &str) -> &str {
        self.find(name).unwrap_or_default()
    }

    pub(super) fn find(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Returns `path` with the named fields as its query.
    pub(super) fn forward(&self, path: &str, names: &[&str]) -> String {
        url(
            path,
            &Vec::from_iter(names.iter().map(|name| (*name, self.get(name)))),
        )
    }
}

/// Appends the parameters that are not empty.
pub(super) fn url(path: &str, parameters: &[(&str, &str)]) -> String {
    parameters
        .iter()
        .filter(|(_, value)| !value.is_empty())
        .fold(path.into(), |url, (name, value)| {
            format!(
                "{url}{}{name}={}",
                if url.contains('?') { '&' } else { '?' },
                encode(value)
            )
        })
}

/// Encodes a path segment or a parameter.
pub(crate) fn encode(text: &str) -> PercentEncode<'_> {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
    utf8_percent_encode(text, RESERVED)
}
