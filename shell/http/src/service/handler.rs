//! A handler is an async function whose parameters say what it reads from an invocation.

use super::output::IntoOutput;
use super::{Invocation, Output};
use crate::access::Rule;
use crate::api::Shared;
use crate::arguments::{self, BODY_BYTES};
use crate::problem::Problem;
use crate::request::{ApiRequest, Parameters};
use crate::upload::read_limited;
use axum::body::Body;
use axum::extract::State;
use axum::http::Method;
use futures_util::future::BoxFuture;
use std::mem;
use std::sync::Arc;

/// One line of the table in [`crate::routes`].
pub(crate) struct Route {
    pub(crate) method: Method,
    /// The full path, with placeholders such as `{name}`.
    pub(crate) path: &'static str,
    pub(crate) rule: Rule,
    pub(crate) handler: fn(Invocation) -> BoxFuture<'static, Output>,
}

/// A parameter of a handler.
pub(crate) trait Parameter: Sized + Send {
    fn take(invocation: &mut Invocation) -> impl Future<Output = Result<Self, Problem>> + Send;
}

impl Parameter for Shared {
    async fn take(invocation: &mut Invocation) -> Result<Self, Problem> {
        Ok(State(Arc::clone(invocation.app())))
    }
}

impl Parameter for ApiRequest {
    async fn take(invocation: &mut Invocation) -> Result<Self, Problem> {
        invocation.head()
    }
}

impl Parameter for (Shared, ApiRequest) {
    async fn take(invocation: &mut Invocation) -> Result<Self, Problem> {
        Ok((Shared::take(invocation).await?, invocation.head()?))
    }
}

/// The query alone, for a public route.
impl Parameter for Parameters {
    async fn take(invocation: &mut Invocation) -> Result<Self, Problem> {
        Ok(Parameters::of(&invocation.uri))
    }
}

/// A body of the ordinary size.
impl Parameter for arguments::Body {
    async fn take(invocation: &mut Invocation) -> Result<Self, Problem> {
        let body = mem::take(&mut invocation.body);
        Ok(read_limited(body, BODY_BYTES).await)
    }
}

/// A body that the handler reads with a limit of its own.
impl Parameter for Body {
    async fn take(invocation: &mut Invocation) -> Result<Self, Problem> {
        Ok(mem::take(&mut invocation.body))
    }
}

/// An async function that takes `Parameters`, and returns a `Body`.
pub(crate) trait Handler<Parameters> {
    type Body;

    fn handle(self, invocation: Invocation) -> BoxFuture<'static, Output>;
}

macro_rules! impl_handler {
    ($($parameter:ident),+) => {
        impl<F, Fut, $($parameter: Parameter),+> Handler<($($parameter,)+)> for F
        where
            F: FnOnce($($parameter),+) -> Fut + Send + 'static,
            Fut: Future<Output: IntoOutput> + Send,
        {
            type Body = <Fut::Output as IntoOutput>::Body;

            fn handle(self, mut invocation: Invocation) -> BoxFuture<'static, Output> {
                Box::pin(async move {
                    let work = self($(match $parameter::take(&mut invocation).await {
                        Ok(value) => value,
                        Err(problem) => return problem.into(),
                    }),+);
                    work.await.into_output()
                })
            }
        }
    };
}

impl_handler!(A);
impl_handler!(A, B);
impl_handler!(A, B, C);
