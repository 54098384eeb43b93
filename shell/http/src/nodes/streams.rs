//! Carries a response of any size from one node to another, in pieces that the receiver asks for.

use super::answers::NodeAnswer;
use super::calls::{Call, Nodes};
use crate::api::App;
use crate::problem::Problem;
use crate::service::Output;
use axum::Json;
use axum::body::{Body, BodyDataStream};
use axum::http::Method;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::StreamExt;
use packhorse_model::SortedMap;
use serde_json::json;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// The path of a stream, before its id. Only other nodes can request it.
pub(super) const PATH: &str = "/streams/";

const MAX_STREAMS: usize = 16;
const PIECE_BYTES: usize = 1 << 20;
/// A stream that nobody reads for this long is dropped, since it may hold up compaction.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The first byte of a piece. The piece itself may be empty before the end, during a long search.
const MORE: u8 = 1;
const END: u8 = 0;

/// Marks a response that must reach the asking node as a stream.
#[derive(Clone)]
pub(super) struct Streamed;

pub(super) fn mark(output: Output) -> Output {
    let mut response = output.into_response();
    if response.status().is_success() {
        response.extensions_mut().insert(Streamed);
    }
    response.into()
}

struct Source {
    body: BodyDataStream,
    /// What the body has produced and no piece has carried yet.
    unsent: Bytes,
}

struct Offer {
    /// The node and the user that may read the stream.
    owner: String,
    used: Instant,
    /// `None` while a piece is being read.
    source: Option<Source>,
}

/// The responses that other nodes are reading from this one, by id.
#[derive(Default)]
pub(crate) struct Streams(Mutex<SortedMap<String, Offer>>);

/// Keeps a body for its reader, and answers with the id of the stream.
pub(super) fn offer(app: &Arc<App>, owner: String, body: Body) -> Result<Response, Problem> {
    let mut offers = app.node.streams.lock();
    if offers.len() >= MAX_STREAMS {
        let detail = format!("{MAX_STREAMS} downloads are running, which is the limit; try later");
        return Err(Problem::unavailable("too-many-downloads", detail));
    }

    // The id must not recur after a restart, or a reader could continue in another file.
    let id = format!(
        "{}-{}",
        crate::node::wall_ms(),
        app.node.started.elapsed().as_nanos()
    );
    let source = Some(Source {
        body: body.into_data_stream(),
        unsent: Bytes::new(),
    });
    offers.insert(
        id.clone(),
        Offer {
            owner,
            used: Instant::now(),
            source,
        },
    );

    tokio::spawn(expire(Arc::clone(app), id.clone()));
    Ok(Json(json!({ "stream": id })).into_response())
}

async fn expire(app: Arc<App>, id: String) {
    loop {
        tokio::time::sleep(IDLE_TIMEOUT / 10).await;
        let mut offers = app.node.streams.lock();
        if offers
            .get(&id)
            .is_none_or(|offer| offer.used.elapsed() >= IDLE_TIMEOUT)
        {
            offers.remove(&id);
            return;
        }
    }
}

impl Streams {
    fn lock(&self) -> MutexGuard<'_, SortedMap<String, Offer>> {
        self.0.lock().expect("a panic ends the process")
    }

    fn take_source(&self, owner: &str, id: &str) -> Option<Source> {
        let mut offers = self.lock();
        let offer = offers.get_mut(id).filter(|offer| offer.owner == owner)?;
        offer.used = Instant::now();
        offer.source.take()
    }

    /// Answers a request for the next piece. The method `DELETE` ends the stream early.
    pub(super) async fn serve(
        &self,
        owner: &str,
        method: &str,
        id: &str,
    ) -> Result<Response, Problem> {
        if method == Method::DELETE {
            self.lock()
                .retain(|key, offer| key != id || offer.owner != owner);
            return Ok(().into_response());
        }

        let Some(mut source) = self.take_source(owner, id) else {
            let detail = format!(
                "the node has restarted, or the download was not read for {} s",
                IDLE_TIMEOUT.as_secs()
            );
            return Err(Problem::conflict("download-ended", detail));
        };
        if source.unsent.is_empty() {
            let Some(next) = source.body.next().await else {
                self.lock().remove(id);
                return Ok(vec![END].into_response());
            };
            source.unsent = next.map_err(crate::service::unreadable)?;
        }

        let piece = source.unsent.split_to(source.unsent.len().min(PIECE_BYTES));
        if let Some(offer) = self.lock().get_mut(id) {
            offer.source = Some(source);
        }
        Ok([&[MORE][..], &piece].concat().into_response())
    }
}

/// Reads a stream of another node.
pub(super) struct Reader {
    nodes: Nodes,
    pub(super) node: String,
    call: Call,
}

impl Reader {
    pub(super) async fn open(nodes: &Nodes, node: &str, call: &Call) -> Result<Reader, NodeAnswer> {
        let answer = nodes.ask(node, call).await;
        let Some(id) = answer.body["stream"].as_str() else {
            return Err(answer);
        };
        Ok(Reader {
            nodes: nodes.clone(),
            node: node.into(),
            call: Call::get(&format!("{PATH}{id}")),
        })
    }

    /// Returns the next piece, or `None` at the end.
    pub(super) async fn read(&self) -> Result<Option<Bytes>, NodeAnswer> {
        let piece = self.nodes.ask_bytes(&self.node, &self.call).await?;
        Ok(piece.starts_with(&[MORE]).then(|| piece.slice(1..)))
    }
}

/// Frees the other node at once, because it runs only one backup at a time.
impl Drop for Reader {
    fn drop(&mut self) {
        self.call.method = Method::DELETE;
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(self.nodes.ask(&self.node, &self.call));
        }
    }
}
