//! Files for the browser to save.

use super::pages::message::{self, Body};
use super::visit::Visit;
use crate::problem::Problem;
use crate::routes;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use packhorse_api::nodes::split_id;

/// Responds with a file. Its type is always `application/octet-stream`, so that no body runs as a
/// page.
fn attachment(visit: &Visit, name: &str, content: Result<Bytes, Problem>) -> Response {
    let disposition = [(
        header::CONTENT_DISPOSITION,
        format!("attachment; filename=\"{name}\""),
    )];
    match content {
        Ok(content) => (disposition, content).into_response(),
        Err(problem) => visit.respond(Err(problem)),
    }
}

pub(super) async fn definitions(visit: Visit) -> Response {
    let document = visit.client.download(routes::export_definitions()).await;
    attachment(&visit, "definitions.toml", document)
}

pub(super) async fn body(visit: Visit) -> Response {
    let sequence = visit.query.get("sequence");
    let number: String = sequence.chars().take_while(char::is_ascii_digit).collect();

    let content = read_body(&visit).await;
    attachment(&visit, &format!("message-{number}.bin"), content)
}

async fn read_body(visit: &Visit) -> Result<Bytes, Problem> {
    let sequence = visit.query.get("sequence");
    let Some((_, node)) = split_id(sequence) else {
        let request = routes::get_body(visit.query.get("name"), sequence);
        return visit.client.download(request).await;
    };

    let message = message::get(visit).await?;
    if message.truncated {
        let detail = format!(
            "the message has {} bytes, and the limit between nodes is 1 MiB; use the console of \
             node {node}",
            message.bytes
        );
        return Err(Problem::bad("message-too-large", detail));
    }
    Ok(Body::new(&message, &message.content()).raw().into())
}
