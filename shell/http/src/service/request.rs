//! A request to the service, whose type names the body that its handler returns.

use super::PREFIX;
use crate::problem::Problem;
use axum::Json;
use axum::http::{self, Method, StatusCode, header};
use axum::response::Response;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, PercentEncode, utf8_percent_encode};
use serde::Serialize;
use std::marker::PhantomData;

/// Stands for a response that is a file, or that may have one of several types.
pub(crate) enum Untyped {}

/// A request whose response has a body of type `T`. The functions of [`crate::routes`] begin one.
#[must_use]
pub(crate) struct Request<T> {
    parts: Parts,
    response: PhantomData<fn() -> T>,
}

#[derive(Clone)]
struct Parts {
    method: Method,
    /// The encoded path and query, relative to [`PREFIX`].
    target: String,
    content_type: &'static str,
    body: String,
}

impl<T> Clone for Request<T> {
    fn clone(&self) -> Self {
        Request::from_parts(self.parts.clone())
    }
}

impl<T> Request<T> {
    /// Begins a request for a route. The handler only determines `T`, and is not called here.
    pub(crate) fn new<Extractors>(
        method: Method,
        path: String,
        _handler: impl Handler<Extractors, Body = T>,
    ) -> Self {
        Request::from_parts(Parts {
            method,
            target: path,
            content_type: "application/json",
            body: String::new(),
        })
    }

    fn from_parts(parts: Parts) -> Self {
        Request {
            parts,
            response: PhantomData,
        }
    }

    /// Adds a query parameter that has no value.
    pub(crate) fn flag(mut self, name: &'static str) -> Self {
        let target = &mut self.parts.target;
        let separator = if target.contains('?') { '&' } else { '?' };
        target.push(separator);
        target.push_str(name);
        self
    }

    /// Adds a query parameter.
    pub(crate) fn query(self, name: &'static str, value: &str) -> Self {
        let mut request = self.flag(name);
        request.parts.target.push('=');
        request.parts.target.extend(encode(value));
        request
    }

    /// Adds a query parameter unless its value is empty, as that of an unused form field is.
    pub(crate) fn optional(self, name: &'static str, value: &str) -> Self {
        if value.is_empty() {
            self
        } else {
            self.query(name, value)
        }
    }

    /// Asks for the largest pages that a list offers.
    pub(crate) fn largest_pages(self) -> Self {
        self.query("limit", &crate::request::PAGE_MAX.to_string())
    }

    /// Sets a JSON body, unless `body` is null.
    pub(crate) fn json(mut self, body: &impl Serialize) -> Self {
        let json = packhorse_api::to_json(body);
        if !json.is_null() {
            self.parts.body = json.to_string();
        }
        self
    }

    /// Sets a TOML body.
    pub(crate) fn toml(mut self, document: String) -> Self {
        self.parts.content_type = "application/toml";
        self.parts.body = document;
        self
    }

    /// Forgets the type of the response, for code that handles many routes alike.
    pub(crate) fn untyped(self) -> Request<Untyped> {
        Request::from_parts(self.parts)
    }

    pub(super) fn into_http(self) -> Result<http::Request<String>, Problem> {
        http::Request::builder()
            .method(self.parts.method)
            .uri(format!("{PREFIX}{}", self.parts.target))
            .header(header::CONTENT_TYPE, self.parts.content_type)
            .body(self.parts.body)
            .map_err(|error| Problem::bad("invalid-parameter", error.to_string()))
    }
}

/// Percent-encodes a path segment or the value of a parameter.
pub(crate) fn encode(text: &str) -> PercentEncode<'_> {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
    utf8_percent_encode(text, RESERVED)
}

/// Names the body within the return type of a handler.
pub(crate) trait HasBody {
    type Body;
}

impl<T> HasBody for Json<T> {
    type Body = T;
}

impl<T> HasBody for (StatusCode, Json<T>) {
    type Body = T;
}

impl HasBody for Response {
    type Body = Untyped;
}

impl<R: HasBody> HasBody for Result<R, Problem> {
    type Body = R::Body;
}

/// An async function that takes `Extractors`, and responds with `Body`.
pub(crate) trait Handler<Extractors> {
    type Body;
}

macro_rules! impl_handler {
    ($($extractor:ident),+) => {
        impl<F, Fut, $($extractor),+> Handler<($($extractor,)+)> for F
        where
            F: Fn($($extractor),+) -> Fut,
            Fut: Future<Output: HasBody>,
        {
            type Body = <Fut::Output as HasBody>::Body;
        }
    };
}

impl_handler!(A);
impl_handler!(A, B);
impl_handler!(A, B, C);
