//! The fields of a query string or a submitted form, and the URLs that carry them.

use crate::problem::Problem;
use crate::service::{Request, encode};
use axum::body::Body;
use axum::http::StatusCode;
use packhorse_model::SortedMap;

/// Maximum fields of a form. A field takes far more memory than the shortest text for one.
const MAX_FIELDS: usize = 10_000;

#[derive(Clone, Default)]
pub(super) struct Fields(SortedMap<String, String>);

impl Fields {
    pub(super) fn parse(encoded: &[u8]) -> Fields {
        Fields(form_urlencoded::parse(encoded).into_owned().collect())
    }

    pub(super) async fn read(body: Body, limit: usize) -> Result<Fields, Problem> {
        let bytes = axum::body::to_bytes(body, limit).await.map_err(|error| {
            let detail = format!("cannot read the form: {error}; the limit is {limit} bytes");
            Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "body-too-large", detail)
        })?;

        let count = form_urlencoded::parse(&bytes).count();
        if count > MAX_FIELDS {
            let detail = format!("a form must have at most {MAX_FIELDS} fields, got {count}");
            return Err(Problem::bad("invalid-body", detail));
        }
        Ok(Fields::parse(&bytes))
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

    /// Adds those of the named fields that are not empty to the query of a request.
    pub(super) fn add_to<T>(&self, mut request: Request<T>, names: &[&'static str]) -> Request<T> {
        for name in names {
            request = request.optional(name, self.get(name));
        }
        request
    }
}

/// Appends the parameters that are not empty.
pub(super) fn url(path: &str, parameters: &[(&str, &str)]) -> String {
    let mut url = path.to_owned();
    for (name, value) in parameters {
        if !value.is_empty() {
            let separator = if url.contains('?') { '&' } else { '?' };
            url += &format!("{separator}{name}={}", encode(value));
        }
    }
    url
}
