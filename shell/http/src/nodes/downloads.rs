//! Backups and exports of other nodes.

use super::answers::NodeAnswer;
use super::calls::{Call, Nodes};
use super::gathering::{self, Location};
use super::reach::is_retained_export;
use super::streams::Reader;
use super::{ClusterHold, ClusterRequest, segment, with_parameter};
use crate::arguments::BODY_BYTES;
use crate::messages::transfer::error_line;
use crate::problem::Problem;
use crate::request::invalid_parameter;
use crate::service::{Invocation, Output};
use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use futures_util::stream;
use packhorse_api::messages::ExportError;
use std::collections::VecDeque;
use std::convert::Infallible;

pub(super) async fn run(
    download: &ClusterRequest,
    invocation: Invocation,
) -> Result<Output, Problem> {
    let ClusterRequest {
        nodes,
        scope,
        query,
        ..
    } = download;
    let is_retained = is_retained_export(&download.route, query);
    let is_for_here = scope.is_for_one || (is_retained && !scope.needs_all);
    if scope.remote.is_none() && is_for_here {
        return Ok(invocation.run_handler().await);
    }

    let call = Call {
        method: invocation.method.clone(),
        ..Call::get(&download.uri)
    };
    // Closing a connection with unread input would discard the end of the response.
    crate::upload::read_limited(invocation.body, BODY_BYTES).await?;

    if download.route.ends_with("/backup") {
        let Some(node) = &scope.remote else {
            let detail = format!(
                "a response holds the backup of one node, so the parameter node must be {}; \
                 `packhorse backup` copies all of them",
                nodes.choices()
            );
            return Err(Problem::bad("invalid-parameter", detail));
        };
        return Ok(match backup(nodes, node, &call).await {
            Ok(response) => response.into(),
            Err(refusal) => refusal.into(),
        });
    }

    let remaining = query.whole_number("limit")?.unwrap_or(u64::MAX);
    let (_, queue) = segment(&download.route, &download.uri, "{name}").unwrap_or_default();
    let mut export = Export {
        nodes: nodes.clone(),
        call,
        pending: nodes.all().into(),
        reader: None,
        remaining,
        errors: Vec::new(),
        hold: None,
    };
    if let Some(node) = &scope.remote {
        export.pending = [node.clone()].into();
        return Ok(export.respond().await);
    }

    // Retained messages stay where they were consumed, so they need no gathering and no hold.
    let location = if is_retained {
        Location::Spread
    } else {
        gathering::locate(nodes, &queue).await?
    };
    match (&location, query.given("after")) {
        (Location::Spread, Some(after)) => {
            let rule = "given with node, because each node numbers its own messages";
            return Err(invalid_parameter("after", after, rule));
        }
        (Location::Homeless, Some(_)) => export.pending.truncate(1),
        (Location::Home(gathering), Some(_)) => export.pending = [gathering.home.clone()].into(),
        (_, None) if is_retained => {}
        (_, None) => export.hold_queue(queue, &location).await,
    }
    Ok(export.respond().await)
}

async fn backup(nodes: &Nodes, node: &str, call: &Call) -> Result<Response, NodeAnswer> {
    let reader = Reader::open(nodes, node, call).await?;
    let pieces = stream::try_unfold(reader, |reader| async move {
        let piece = reader.read().await.map_err(|failure| failure.error())?;
        Ok::<_, String>(piece.map(|piece| (piece, reader)))
    });
    Ok((
        [(header::CONTENT_TYPE, "application/octet-stream")],
        Body::from_stream(pieces),
    )
        .into_response())
}

/// Joins the exports of several nodes. Its last line names every node whose part is incomplete.
struct Export {
    nodes: Nodes,
    call: Call,
    /// The nodes that have not been asked yet.
    pending: VecDeque<String>,
    reader: Option<Reader>,
    /// How many more messages the request's limit allows.
    remaining: u64,
    errors: Vec<String>,
    /// Renewed only while the client reads.
    hold: Option<ClusterHold>,
}

/// Releases the queue at once if the export is refused or the client leaves.
impl Drop for Export {
    fn drop(&mut self) {
        if let Some(hold) = self.hold.take()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(hold.end());
        }
    }
}

impl Export {
    /// Chooses the nodes to export, and keeps messages from moving between them. The home comes
    /// last, because the messages that it has lent are the oldest.
    async fn hold_queue(&mut self, queue: String, location: &Location) {
        if !matches!(location, Location::Spread) {
            (self.nodes, _) = gathering::roll_call(&self.nodes, &queue).await;
        }

        let mut order = self.nodes.all();
        if let Location::Home(gathering) = location {
            order.retain(|node| *node != gathering.home);
            order.push(gathering.home.clone());
        }
        self.pending = order.into();
        self.hold = Some(ClusterHold::begin(self.nodes.clone(), Some(queue)).await);
    }

    async fn respond(mut self) -> Output {
        if let Some(refusal) = self.open_next().await {
            return refusal.into();
        }

        let lines = stream::unfold(self, |mut export| async move {
            let lines = export.next_lines().await?;
            Some((Ok::<_, Infallible>(lines), export))
        });
        let kind = [(header::CONTENT_TYPE, "application/x-ndjson")];
        (kind, Body::from_stream(lines)).into_response().into()
    }

    /// Begins the export of the next node that has the queue. If none does, returns a refusal.
    async fn open_next(&mut self) -> Option<NodeAnswer> {
        self.reader = None;
        self.call.uri = with_parameter(&self.call.uri, "limit", Some(&self.remaining.to_string()));

        let mut refusal: Option<NodeAnswer> = None;
        while let Some(node) = self.pending.pop_front() {
            match Reader::open(&self.nodes, &node, &self.call).await {
                Ok(reader) => {
                    self.reader = Some(reader);
                    return None;
                }
                Err(answer) => {
                    if answer.is_unknown() {
                        self.errors.push(answer.error());
                    }
                    if !refusal.as_ref().is_some_and(NodeAnswer::is_unknown) {
                        refusal = Some(answer);
                    }
                }
            }
        }
        refusal
    }

    async fn next_lines(&mut self) -> Option<String> {
        while let Some(reader) = &self.reader {
            if let Some(hold) = &mut self.hold {
                hold.renew().await;
            }

            match read_lines(reader).await {
                Ok(Some(mut lines)) => {
                    let last = lines.trim_end().rfind('\n').map_or(0, |end| end + 1);
                    if let Some(ExportError { export_error }) = ExportError::parse(&lines[last..]) {
                        self.errors
                            .push(format!("node {}: {export_error}", reader.node));
                        lines.truncate(last);
                    }
                    self.remaining = self.remaining.saturating_sub(lines.lines().count() as u64);
                    return Some(lines);
                }
                Ok(None) => {}
                Err(failure) => self.errors.push(failure.error()),
            }

            if self.remaining == 0 {
                self.pending.clear();
            }
            self.open_next().await;
        }

        if let Some(hold) = self.hold.take() {
            let mut errors = hold.end().await;
            errors.retain(|error| !self.errors.contains(error));
            self.errors.append(&mut errors);
        }

        if self.errors.is_empty() {
            return None;
        }
        Some(error_line(&std::mem::take(&mut self.errors).join("; ")))
    }
}

/// Reads whole lines, so that a node that fails leaves no half message in the export.
async fn read_lines(reader: &Reader) -> Result<Option<String>, NodeAnswer> {
    let mut lines = Vec::new();
    while let Some(piece) = reader.read().await? {
        lines.extend_from_slice(&piece);
        if lines.last().is_none_or(|byte| *byte == b'\n') {
            return Ok(Some(String::from_utf8_lossy(&lines).into()));
        }

        if lines.len() > 2 * crate::MAX_IMPORT_BYTES {
            let detail = format!(
                "node {} sent a line of over {} bytes",
                reader.node,
                lines.len()
            );
            return Err(NodeAnswer::unavailable(&reader.node, detail));
        }
    }
    Ok(None)
}
