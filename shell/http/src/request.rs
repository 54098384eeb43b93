//! What a handler reads from the head of a request: the caller, the names in the path, and the
//! query.

use crate::access::Caller;
use crate::bounds::Bounds;
use crate::problem::Problem;
use axum::http::Uri;
use packhorse_model::SortedMap;

/// Default and maximum number of items on a page.
const PAGE: usize = 100;
pub(crate) const PAGE_MAX: usize = 1000;

/// The head of an authorized request.
pub(crate) struct ApiRequest {
    pub(crate) caller: Caller,
    pub(crate) query: Parameters,
    /// The decoded parameters of the route, or why they cannot be decoded.
    pub(crate) path: Result<Vec<String>, String>,
    pub(crate) content_type: String,
    /// Another node of the cluster has sent the request.
    pub(crate) is_forwarded: bool,
    pub(crate) bounds: Bounds,
}

impl ApiRequest {
    /// Returns the `N` parameters of the route.
    pub(crate) fn names<const N: usize>(&self) -> Result<[String; N], Problem> {
        let names = self
            .path
            .clone()
            .and_then(|names| names.try_into().map_err(|_| format!("expected {N} names")));
        names.map_err(|why| Problem::bad("invalid-name", why))
    }

    /// Returns the only parameter of the route.
    pub(crate) fn name(&self) -> Result<String, Problem> {
        let invalid = |problem: Problem| {
            let detail = format!("the name in the path: {}", problem.detail);
            Problem::bad(problem.code, detail)
        };
        self.names().map(|[name]| name).map_err(invalid)
    }
}

/// The query of a request.
#[derive(Default)]
pub(crate) struct Parameters(SortedMap<String, String>);

impl Parameters {
    pub(crate) fn of(uri: &Uri) -> Parameters {
        Parameters(
            form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes())
                .into_owned()
                .collect(),
        )
    }

    /// Rejects parameters that are not `known`. An ignored one would look like a filter that
    /// matches everything.
    pub(crate) fn allow(&self, known: &[&str]) -> Result<(), Problem> {
        let Some(unknown) = self.0.keys().find(|key| !known.contains(&key.as_str())) else {
            return Ok(());
        };

        let known = if known.is_empty() {
            "none".to_string()
        } else {
            known.join(", ")
        };
        let detail = format!("unknown parameter {unknown}; this resource takes {known}");
        Err(Problem::bad("unknown-parameter", detail))
    }

    pub(crate) fn get(&self, key: &str) -> Option<&String> {
        self.0.get(key)
    }

    /// Returns a parameter unless it is empty.
    pub(crate) fn given(&self, key: &str) -> Option<&String> {
        self.get(key).filter(|text| !text.is_empty())
    }

    /// Removes a parameter, and returns a query that has only that one.
    pub(crate) fn split_off(&mut self, key: &str) -> Parameters {
        let mut removed = SortedMap::new();
        if let Some(value) = self.0.remove(key) {
            removed.insert(key.to_owned(), value);
        }
        Parameters(removed)
    }

    /// Returns the page size.
    pub(crate) fn limit(&self) -> Result<usize, Problem> {
        let Some(text) = self.get("limit") else {
            return Ok(PAGE);
        };

        match text.parse() {
            Ok(limit @ 1..=PAGE_MAX) => Ok(limit),
            _ => Err(invalid_parameter(
                "limit",
                text,
                &format!("1 to {PAGE_MAX}"),
            )),
        }
    }

    pub(crate) fn whole_number(&self, key: &str) -> Result<Option<u64>, Problem> {
        let Some(text) = self.given(key) else {
            return Ok(None);
        };
        match text.parse() {
            Ok(number) => Ok(Some(number)),
            Err(_) => Err(invalid_parameter(key, text, "a whole number")),
        }
    }

    /// Returns a flag, which is true if it has no value.
    pub(crate) fn flag(&self, key: &str) -> Result<bool, Problem> {
        match self.get(key).map(String::as_str) {
            None | Some("false") => Ok(false),
            Some("" | "true") => Ok(true),
            Some(other) => Err(invalid_parameter(key, other, "true or false")),
        }
    }
}

pub(crate) fn invalid_parameter(key: &str, value: &str, rule: &str) -> Problem {
    let detail = format!("{key}={value}: must be {rule}");
    Problem::bad("invalid-parameter", detail)
}

/// Returns the `after` value for the next page: the key of this page's last item, if more follow.
pub(crate) fn next_cursor<T>(page: &[T], has_more: bool, key: fn(&T) -> &str) -> Option<String> {
    if !has_more {
        return None;
    }
    page.last().map(|last| key(last).to_owned())
}
