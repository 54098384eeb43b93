//! Hides the types of handlers and blocking tasks from axum and tokio.
//!
//! Both instantiate several layers of generic code for each type that they are given. With one type
//! for all, that code is compiled once. The price is an allocation or two per request.

use crate::problem::Problem;
use axum::extract::Request;
use axum::handler::Handler;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use futures_util::future::BoxFuture;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::task::Poll;
use tokio::sync::oneshot;

/// Any handler with the state `S`.
#[derive(Clone)]
pub(crate) struct AnyHandler<S>(
    Arc<dyn Fn(Request, S) -> BoxFuture<'static, Response> + Send + Sync>,
);

/// Every handler that is given to a router passes through this.
pub(crate) fn erase<T, S>(handler: impl Handler<T, S>) -> AnyHandler<S> {
    AnyHandler(Arc::new(move |request, state| {
        Box::pin(handler.clone().call(request, state))
    }))
}

impl<S: Clone + Send + Sync + 'static> Handler<(), S> for AnyHandler<S> {
    type Future = BoxFuture<'static, Response>;

    fn call(self, request: Request, state: S) -> Self::Future {
        let response = catch_panic(self.0(request, state));
        Box::pin(async move { response.await.into_response() })
    }
}

/// Runs `work`, and turns a panic in it into the status 500.
pub(crate) async fn catch_panic<T>(
    mut work: impl Future<Output = T> + Unpin,
) -> Result<T, Problem> {
    std::future::poll_fn(|cx| {
        match catch_unwind(AssertUnwindSafe(|| std::pin::Pin::new(&mut work).poll(cx))) {
            Ok(poll) => poll.map(Ok),
            Err(_) => Poll::Ready(Err(panicked())),
        }
    })
    .await
}

pub(crate) fn panicked() -> Problem {
    Problem::new(
        StatusCode::INTERNAL_SERVER_ERROR,
        "internal",
        "an internal error ended the request; see the log",
    )
}

/// Runs `work` off the HTTP thread. Returns `None` if it has panicked or the server is stopping.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let (sender, result) = oneshot::channel();
    spawn_blocking(Box::new(move || drop(sender.send(work()))));
    result.await.ok()
}

fn spawn_blocking(work: Box<dyn FnOnce() + Send>) {
    tokio::task::spawn_blocking(work);
}
