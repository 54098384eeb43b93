//! Takes spans from the shards and exports them with OTLP over HTTP.

mod collector;
mod otlp;

pub use collector::TraceCollector;

use crate::api::{App, ready};
use packhorse_broker::{Command, Reply, Span};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The wait before each repetition of a failed request.
const BACKOFF: [Duration; 3] = [
    Duration::from_millis(500),
    Duration::from_secs(2),
    Duration::from_secs(5),
];
const SPANS_PER_REQUEST: usize = 512;

/// Runs until the server stops. Returns at once if no collector is configured.
pub(crate) async fn export(app: Arc<App>) {
    let Some(collector) = app
        .node
        .monitoring
        .get()
        .and_then(|monitoring| monitoring.collector.as_ref())
    else {
        return;
    };

    let mut losses = Losses {
        total: 0,
        log_at: Instant::now(),
    };

    loop {
        sleep(POLL_INTERVAL).await;
        if ready(&app).is_err() {
            continue;
        }

        let replies = app.gateway.ask_each(Command::TakeSpans).await;
        for reply in replies.unwrap_or_default() {
            let Reply::Spans(taken) = reply else { continue };
            losses.add(
                taken.dropped,
                "the export does not keep up; sample fewer traces",
            );
            for spans in taken.spans.chunks(SPANS_PER_REQUEST) {
                if let Err(cause) = send(collector, &app.node.name, spans).await {
                    losses.add(
                        spans.len() as u64,
                        &format!("{cause}; check traces.endpoint"),
                    );
                }
            }
        }
    }
}

async fn send(collector: &TraceCollector, broker: &str, spans: &[Span]) -> Result<(), String> {
    let body = otlp::encode(broker, spans);
    let mut backoff = BACKOFF.into_iter();
    loop {
        let (cause, is_transient) = match collector.post(body.clone()).await {
            Ok(status) if status.is_success() => return Ok(()),
            Ok(status) => (
                format!("the collector answered {status}"),
                matches!(status.as_u16(), 429 | 502..=504),
            ),
            Err(error) => (format!("cannot reach the collector: {error}"), true),
        };
        match backoff.next() {
            Some(delay) if is_transient => sleep(delay).await,
            _ => return Err(cause),
        }
    }
}

/// Counts dropped spans, and limits how often they are logged.
struct Losses {
    total: u64,
    log_at: Instant,
}

impl Losses {
    fn add(&mut self, count: u64, cause: &str) {
        self.total += count;
        if count > 0 && Instant::now() >= self.log_at {
            self.log_at = Instant::now() + LOG_INTERVAL;
            tracing::warn!("{} spans were dropped so far: {cause}", self.total);
        }
    }
}
