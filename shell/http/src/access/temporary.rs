//! Hides the names of temporary destinations from viewers, because such a name is all that a sender
//! needs.

use crate::service::{Content, Output};
use axum::body::Body;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use packhorse_model::Temporary;

const PREFIX: &str = "$temp.";
/// The length of `$temp.queue.` and of `$temp.topic.`, and that of a whole name.
const KIND_BYTES: usize = 12;
const NAME_BYTES: usize = KIND_BYTES + 32 + 1 + 32;

/// Replaces each temporary name by `$temp.queue.(hidden)` or `$temp.topic.(hidden)`.
pub(crate) fn hide_temporary_names(mut text: &str) -> String {
    let mut hidden = String::with_capacity(text.len());
    while let Some(at) = text.find(PREFIX) {
        let candidate = text.get(at..at + NAME_BYTES);
        if candidate.and_then(Temporary::parse).is_some() {
            hidden.extend([&text[..at + KIND_BYTES], "(hidden)"]);
            text = &text[at + NAME_BYTES..];
        } else {
            hidden += &text[..at + PREFIX.len()];
            text = &text[at + PREFIX.len()..];
        }
    }
    hidden + text
}

/// Applies [`hide_temporary_names`] to an output, whose content must be in memory already.
pub(super) async fn hide_in(output: Output) -> Output {
    // Most bodies have no such name, and keep their type.
    if let Content::Typed(body) = &output.content
        && !body.encode().contains(PREFIX)
    {
        return output;
    }

    let (mut head, body) = output.into_response().into_parts();
    let Ok(bytes) = axum::body::to_bytes(body, usize::MAX).await else {
        return StatusCode::INTERNAL_SERVER_ERROR.into_response().into();
    };
    head.headers.remove(header::CONTENT_LENGTH);
    let text = hide_temporary_names(&String::from_utf8_lossy(&bytes));
    Response::from_parts(head, Body::from(text)).into()
}
