//! What a handler reads from the head of a request: the caller, the names in the path, and the query.

use crate::access::Caller;
use crate::problem::Problem;
use axum::extract::{FromRequestParts, Path};
use axum::http::request::Parts;
use axum::http::{StatusCode, Uri};
use packhorse_model::SortedMap;

/// Default and maximum number of items on a page.
const PAGE: usize = 100;
pub(crate) const PAGE_MAX: usize = 1000;

/// The head of an authorized request.
pub(crate) struct ApiRequest {
    pub(crate) caller: Caller,
    pub(crate) query: Parameters,
    /// The decoded parameters of the route, or why they cannot be decoded.
    path: Result<Vec<String>, String>,
}

impl<S: Send + Sync> FromRequestParts<S> for ApiRequest {
    type Rejection = StatusCode;

    async fn from_request_parts(head: &mut Parts, _: &S) -> Result<ApiRequest, StatusCode> {
        let caller = head
            .extensions
            .get()
            .cloned()
            .ok_or(StatusCode::UNAUTHORIZED)?;
        let path = Path::from_request_parts(head, &())
            .await
            .map(|Path(names)| names);
        Ok(ApiRequest {
            caller,
            query: Parameters::of(&head.uri),
            path: path.map_err(|error| error.body_text()),
        })
    }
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
            Problem::bad(
                problem.code,
                format!("the name in the path: {}", problem.detail),
            )
        };
        self.names().map(|[name]| name).map_err(invalid)
    }
}

/// The query of a request.
pub(crate) struct Parameters(SortedMap<String, String>);

impl Parameters {
    pub(crate) fn of(uri: &Uri) -> Parameters {
        Parameters(
            form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes())
                .into_owned()
                .collect(),
        )
    }

    /// Refuses any other parameter: ignored, it would look like a filter that matches everything.
    pub(crate) fn allow(&self, known: &[&str]) -> Result<(), Problem> {
        let Some(unknown) = self.0.keys().find(|key| !known.contains(&key.as_str())) else {
            return Ok(());
        };
        let known = if known.is_empty() {
            "none".to_string()
        } else {
            known.join(", ")
        };
        Err(Problem::bad(
            "unknown-parameter",
            format!("unknown parameter {unknown}; this resource takes {known}"),
        ))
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
        Parameters(
            self.0
                .remove(key)
                .map(|value| (key.to_owned(), value))
                .into_iter()
                .collect(),
        )
    }

    /// Returns the page size.
    pub(crate) fn limit(&self) -> Result<usize, Problem> {
        let Some(text) = self.get("limit") else {
            return Ok(PAGE);
        };
        let limit = text.parse().ok().filter(|n| (1..=PAGE_MAX).contains(n));
        limit.ok_or_else(|| invalid_parameter("limit", text, &format!("1 to {PAGE_MAX}")))
    }

    pub(crate) fn whole_number(&self, key: &str) -> Result<Option<u64>, Problem> {
        self.given(key)
            .map(|text| {
                text.parse()
                    .map_err(|_| invalid_parameter(key, text, "a whole number"))
            })
            .transpose()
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
    Problem::bad(
        "invalid-parameter",
        format!("{key}={value}: must be {rule}"),
    )
}
