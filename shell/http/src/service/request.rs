//! A request to the service, whose type names the bodies that its handler takes and returns.

use super::invocation::Arguments;
use super::{Draft, Handler, Invocation, PREFIX, Route, Untyped};
use crate::api::{App, unknown_path};
use crate::problem::Problem;
use axum::http::Uri;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, PercentEncode, utf8_percent_encode};
use serde::Serialize;
use std::marker::PhantomData;
use std::sync::Arc;

/// A request whose response has a body of type `T`. The functions of [`crate::routes`] begin one.
///
/// `B` is the JSON body that the request still needs. A client accepts it once that is set.
#[must_use]
pub(crate) struct Request<T, B = Untyped> {
    parts: Parts,
    bodies: PhantomData<fn(B) -> T>,
}

#[derive(Clone)]
struct Parts {
    route: &'static Route,
    /// The values for the placeholders of the route's path.
    names: Vec<String>,
    /// The encoded path and query, relative to [`PREFIX`].
    target: String,
    content_type: &'static str,
    body: String,
}

impl<T, B> Clone for Request<T, B> {
    fn clone(&self) -> Self {
        Request::from_parts(self.parts.clone())
    }
}

impl<T, B> Request<T, B> {
    /// Begins a request for a route. `_handler` is that of the route, and determines `T`.
    pub(crate) fn new<Parameters>(
        route: &'static Route,
        names: &[&str],
        path: String,
        _handler: impl Handler<Parameters, Body = T>,
    ) -> Self {
        Request::from_parts(Parts {
            route,
            names: names.iter().map(|&name| name.into()).collect(),
            target: path,
            content_type: "application/json",
            body: String::new(),
        })
    }

    fn from_parts(parts: Parts) -> Self {
        Request {
            parts,
            bodies: PhantomData,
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

    /// Sets the JSON body.
    pub(crate) fn json(self, body: &B) -> Request<T>
    where
        B: Serialize,
    {
        self.draft(&Draft::of(body))
    }

    /// Sets a JSON body that was built field by field.
    pub(crate) fn draft(mut self, body: &Draft<B>) -> Request<T> {
        self.parts.body = body.encode();
        Request::from_parts(self.parts)
    }

    /// Sets a TOML body.
    pub(crate) fn toml(mut self, document: String) -> Self {
        self.parts.content_type = "application/toml";
        self.parts.body = document;
        self
    }

    /// Forgets the type of the response, and keeps that of the request's body.
    pub(crate) fn any_response(self) -> Request<Untyped, B> {
        Request::from_parts(self.parts)
    }

    /// Forgets both types, for code that handles many routes alike.
    pub(crate) fn untyped(self) -> Request<Untyped> {
        Request::from_parts(self.parts)
    }

    pub(super) fn into_invocation(self, app: Arc<App>) -> Result<Invocation, Problem> {
        let parts = self.parts;
        let uri = Uri::try_from(format!("{PREFIX}{}", parts.target))
            .map_err(|error| Problem::bad("invalid-parameter", error.to_string()))?;

        // As for a request from the network, a path whose last name is empty has no route.
        if uri.path().ends_with('/') {
            return Err(unknown_path(&uri));
        }

        let arguments = Arguments {
            method: parts.route.method.clone(),
            uri,
            names: Ok(parts.names),
            content_type: parts.content_type.into(),
            is_forwarded: false,
            bounds: Default::default(),
        };
        Ok(Invocation::new(
            app,
            parts.route,
            arguments,
            parts.body.into(),
        ))
    }
}

/// Percent-encodes a path segment or the value of a parameter.
pub(crate) fn encode(text: &str) -> PercentEncode<'_> {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
    utf8_percent_encode(text, RESERVED)
}
