//! The result of an invocation. It keeps the handler's type until something needs it as JSON.

use crate::problem::Problem;
use axum::Json;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use serde_json::Value;
use std::any::Any;

/// Stands for a body that is absent, is a file, or may have one of several types.
pub(crate) enum Untyped {}

pub(crate) struct Output {
    pub(crate) status: StatusCode,
    /// Added to the headers that the content has.
    pub(crate) headers: HeaderMap,
    pub(crate) content: Content,
}

pub(crate) enum Content {
    /// What this node's handler has returned.
    Typed(Box<dyn TypedBody>),
    Problem(Problem),
    /// A body or a problem to which other nodes have contributed. It may have fields that this
    /// version does not know.
    Merged(Value),
    /// A file, a stream, or text that is final.
    Encoded(Response),
}

/// A response body of any type.
pub(crate) trait TypedBody: Any + Send {
    fn encode(&self) -> String;

    fn to_json(&self) -> Value;
}

impl<T: Serialize + Send + 'static> TypedBody for T {
    fn encode(&self) -> String {
        serde_json::to_string(self).expect("all keys of a body are strings")
    }

    fn to_json(&self) -> Value {
        packhorse_api::to_json(self)
    }
}

impl Output {
    pub(crate) fn new(status: StatusCode, content: Content) -> Output {
        Output {
            status,
            headers: HeaderMap::new(),
            content,
        }
    }
}

impl Content {
    /// Returns null for content that is not JSON.
    pub(crate) async fn into_json(self) -> Value {
        match self {
            Content::Typed(body) => body.to_json(),
            Content::Problem(problem) => packhorse_api::to_json(&problem.document()),
            Content::Merged(json) => json,
            Content::Encoded(response) => {
                let bytes = axum::body::to_bytes(response.into_body(), usize::MAX).await;
                serde_json::from_slice(&bytes.unwrap_or_default()).unwrap_or_default()
            }
        }
    }
}

impl From<Problem> for Output {
    fn from(problem: Problem) -> Output {
        Output::new(problem.status, Content::Problem(problem))
    }
}

impl From<Response> for Output {
    fn from(response: Response) -> Output {
        Output::new(response.status(), Content::Encoded(response))
    }
}

impl IntoResponse for Output {
    fn into_response(self) -> Response {
        let kind = if self.status.is_success() {
            "application/json"
        } else {
            "application/problem+json"
        };
        let json =
            |text: String| (self.status, [(header::CONTENT_TYPE, kind)], text).into_response();

        let mut response = match self.content {
            Content::Typed(body) => json(body.encode()),
            Content::Merged(body) => json(body.to_string()),
            Content::Problem(problem) => problem.into_response(),
            Content::Encoded(response) => response,
        };
        response.headers_mut().extend(self.headers);
        response
    }
}

/// What a handler may return.
pub(crate) trait IntoOutput {
    /// The type that a [`Client`](super::Client) gets.
    type Body;

    fn into_output(self) -> Output;
}

impl<T: TypedBody> IntoOutput for Json<T> {
    type Body = T;

    fn into_output(self) -> Output {
        (StatusCode::OK, self).into_output()
    }
}

impl<T: TypedBody> IntoOutput for (StatusCode, Json<T>) {
    type Body = T;

    fn into_output(self) -> Output {
        let (status, Json(body)) = self;
        Output::new(status, Content::Typed(Box::new(body)))
    }
}

impl IntoOutput for Response {
    type Body = Untyped;

    fn into_output(self) -> Output {
        self.into()
    }
}

impl<R: IntoOutput> IntoOutput for Result<R, Problem> {
    type Body = R::Body;

    fn into_output(self) -> Output {
        match self {
            Ok(success) => success.into_output(),
            Err(problem) => problem.into(),
        }
    }
}
