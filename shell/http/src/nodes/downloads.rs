//! Backups and exports of other nodes.

use super::answers::NodeAnswer;
use super::calls::{Call, Nodes};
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
use packhorse_api::nodes::CLUSTER;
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
    if scope.remote.is_none() && !scope.needs_all {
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
            return Err(invalid_parameter(
                CLUSTER,
                "true",
                "omitted; ask for each node's backup with node=NAME",
            ));
        };
        return Ok(match backup(nodes, node, &call).await {
            Ok(response) => response.into(),
            Err(refusal) => refusal.into(),
        });
    }

    if scope.needs_all
        && let Some(after) = query.given("after")
    {
        return Err(invalid_parameter(
            "after",
            after,
            "omitted for a cluster, because each node numbers its own messages",
        ));
    }
    let pending = match &scope.remote {
        Some(node) => [node.clone()].into(),
        None => [&nodes.app.node.name]
            .into_iter()
            .chain(&nodes.others)
            .cloned()
            .collect(),
    };
    let mut export = Export {
        nodes: nodes.clone(),
        call,
        pending,
        reader: None,
        remaining: query.whole_number("limit")?.unwrap_or(u64::MAX),
        errors: Vec::new(),
        hold: None,
    };

    // Retained messages do not travel to consumers, so they need no hold.
    if scope.needs_all
        && !is_retained_export(&download.route, query)
        && let Some((_, queue)) = segment(&download.route, &download.uri, "{name}")
    {
        export.hold = Some(ClusterHold::begin(nodes.clone(), Some(queue)).await);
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
