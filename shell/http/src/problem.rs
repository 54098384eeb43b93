//! Problem documents (RFC 9457): each refusal has a status, a stable `code` and one sentence.

use crate::gateway::NoAnswer;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use packhorse_access::ErrorKind;
use packhorse_broker::{Refusal, RefusalKind};

/// The error of a handler, which is sent as a problem document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Problem {
    pub(crate) status: StatusCode,
    pub(crate) code: &'static str,
    pub(crate) detail: String,
}

impl Problem {
    pub(crate) fn new(
        status: StatusCode,
        code: &'static str,
        detail: impl Into<String>,
    ) -> Problem {
        Problem {
            status,
            code,
            detail: detail.into(),
        }
    }

    pub(crate) fn bad(code: &'static str, detail: impl Into<String>) -> Problem {
        Problem::new(StatusCode::BAD_REQUEST, code, detail)
    }

    pub(crate) fn conflict(code: &'static str, detail: impl Into<String>) -> Problem {
        Problem::new(StatusCode::CONFLICT, code, detail)
    }

    pub(crate) fn not_found(code: &'static str, detail: impl Into<String>) -> Problem {
        Problem::new(StatusCode::NOT_FOUND, code, detail)
    }

    pub(crate) fn unavailable(code: &'static str, detail: impl Into<String>) -> Problem {
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, code, detail)
    }

    pub(crate) fn unexpected_reply() -> Problem {
        Problem::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "internal",
            "the shard sent an unexpected reply; please report this",
        )
    }
}

impl From<Refusal> for Problem {
    fn from(refusal: Refusal) -> Problem {
        let status = match refusal.kind {
            RefusalKind::NotFound => StatusCode::NOT_FOUND,
            RefusalKind::Conflict => StatusCode::CONFLICT,
            RefusalKind::Forbidden => StatusCode::FORBIDDEN,
            RefusalKind::Invalid => StatusCode::BAD_REQUEST,
            RefusalKind::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        };
        Problem::new(status, refusal.code, refusal.detail)
    }
}

impl From<packhorse_access::Error> for Problem {
    fn from(error: packhorse_access::Error) -> Problem {
        let (status, code) = match error.kind {
            ErrorKind::Denied => (StatusCode::FORBIDDEN, "forbidden"),
            ErrorKind::Invalid => (StatusCode::BAD_REQUEST, "invalid-argument"),
            ErrorKind::NotFound => (StatusCode::NOT_FOUND, "not-found"),
            ErrorKind::Conflict | ErrorKind::Limit => (StatusCode::CONFLICT, "conflict"),
            ErrorKind::Storage | ErrorKind::Unavailable => {
                (StatusCode::SERVICE_UNAVAILABLE, "users-unavailable")
            }
        };
        Problem::new(status, code, error.text)
    }
}

impl From<NoAnswer> for Problem {
    fn from(timeout: NoAnswer) -> Problem {
        let detail = format!(
            "the shard did not answer within {} ms and may be waiting for the store; check the \
             alarms in `packhorse status`; the command may still take effect",
            timeout.waited.as_millis()
        );
        Problem::new(StatusCode::GATEWAY_TIMEOUT, "no-answer", detail)
    }
}

impl Problem {
    pub(crate) fn document(self) -> packhorse_api::problem::Problem {
        packhorse_api::problem::Problem {
            r#type: format!("urn:packhorse:problem:{}", self.code),
            title: self.status.canonical_reason().unwrap_or("Refused").into(),
            status: self.status.as_u16(),
            code: self.code.into(),
            detail: self.detail,
        }
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let status = self.status;
        let document = self.document();
        let mut body = serde_json::to_vec(&document).expect("a flat document of texts");
        body.push(b'\n');
        let kind = HeaderValue::from_static("application/problem+json");
        (status, [(header::CONTENT_TYPE, kind)], body).into_response()
    }
}
