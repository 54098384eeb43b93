//! Request bodies that may be large: messages and definitions. They are read after the login, and
//! few at a time.

use crate::api::App;
use crate::json_size;
use crate::problem::Problem;
use axum::body::{Body, Bytes};
use axum::http::StatusCode;
use serde_json::{Map, Value};
use std::borrow::Cow;
use tokio::sync::OwnedSemaphorePermit;

/// Maximum uploads in memory.
pub(crate) const CONCURRENT: usize = 4;
/// Maximum size of a single message as JSON.
const OBJECT_BYTES: usize = 4 << 20;

/// The routes whose handlers read an upload. They check the user's rights again once they have it.
pub(crate) const ROUTES: [&str; 5] = [
    "/api/v1/addresses/{name}/messages",
    "/api/v1/queues/{name}/messages",
    "/api/v1/queues/{name}/messages/import",
    "/api/v1/queues/{name}/messages/{sequence}/retry",
    "/api/v1/definitions",
];

/// Returns whether the handler of a POST request to this route reads an upload.
pub(crate) fn has_route(route: &str) -> bool {
    ROUTES.contains(&route) || crate::rabbitmq::definitions::ROUTES.contains(&route)
}

/// Returns the body, and a permit to keep while its content is in memory.
pub(crate) async fn read(
    app: &App,
    body: Body,
    limit: usize,
) -> Result<(Bytes, OwnedSemaphorePermit), Problem> {
    let permit = app
        .node
        .uploads
        .clone()
        .acquire_owned()
        .await
        .expect("the semaphore is never closed");
    Ok((read_limited(body, limit).await?, permit))
}

/// Reads a body that has at most `limit` bytes.
pub(crate) async fn read_limited(body: Body, limit: usize) -> Result<Bytes, Problem> {
    axum::body::to_bytes(body, limit).await.map_err(|error| {
        let detail = format!("cannot read the body: {error}; the limit is {limit} bytes");
        let status = if error.into_inner().is::<http_body_util::LengthLimitError>() {
            StatusCode::PAYLOAD_TOO_LARGE
        } else {
            StatusCode::BAD_REQUEST
        };
        Problem::new(status, "body-too-large", detail)
    })
}

/// Decodes a document in UTF-8, or in UTF-16 with a byte order mark.
pub(crate) fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, String> {
    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    if is_malformed {
        let before = text
            .chars()
            .take_while(|c| *c != char::REPLACEMENT_CHARACTER);
        let line = before.filter(|c| *c == '\n').count() + 1;
        return Err(format!(
            "line {line}: must be {}, got invalid bytes",
            encoding.name()
        ));
    }
    Ok(text)
}

/// Reads a JSON object. An empty body is an empty object.
pub(crate) async fn object(app: &App, body: Body) -> Result<Map<String, Value>, Problem> {
    let (bytes, _permit) = read(app, body, OBJECT_BYTES).await?;
    let text = decode(&bytes).map_err(|why| Problem::bad("invalid-body", why))?;
    match text.as_bytes().trim_ascii() {
        [] => Ok(Map::new()),
        json => json_size::parse(json, json_size::REQUEST_BYTES).map_err(|error| {
            let detail = format!("the body is not a JSON object: {error}");
            Problem::bad("invalid-body", detail)
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::decode;

    #[test]
    fn a_document_may_have_a_byte_order_mark_but_no_invalid_bytes() {
        assert_eq!(decode(b"\xef\xbb\xbf{}").unwrap(), "{}");
        assert_eq!(decode(b"\xff\xfe{\0}\0").unwrap(), "{}");
        assert_eq!(
            decode(b"{\n\xfc}").unwrap_err(),
            "line 2: must be UTF-8, got invalid bytes"
        );
    }
}
