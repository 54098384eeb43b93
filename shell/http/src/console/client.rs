//! Calls the management API within the process, as the visiting user.

use super::form::url;
use super::visit::Visit;
use crate::internal::{self, unreadable};
use crate::problem::Problem;
use axum::http::{Method, StatusCode};
use bytes::Bytes;
use packhorse_api::{Page, Response};
use serde_json::Value;

/// One page of a list.
pub(super) struct List<T> {
    pub(super) items: Vec<T>,
    /// The `after` value of the next page.
    pub(super) next: Option<String>,
}

impl Visit {
    /// `path` is relative to `/api/v1`. A null `body` is omitted.
    pub(super) async fn call(
        &self,
        method: Method,
        path: &str,
        body: &Value,
    ) -> Result<Value, Problem> {
        let (_, mut answer) = internal::call(
            &self.console.api,
            (self.peer, &self.principal),
            method,
            path,
            body,
        )
        .await?;
        self.note_nodes(&answer);
        packhorse_api::nodes::widen(&mut answer);
        Ok(answer)
    }

    /// Sends a TOML document, which may be empty, and returns the response as it is.
    pub(super) async fn call_raw(
        &self,
        method: Method,
        path: &str,
        document: &str,
    ) -> Result<Bytes, Problem> {
        let body = ("application/toml", document.into());
        Ok(internal::call_raw(
            &self.console.api,
            (self.peer, &self.principal),
            method,
            path,
            body,
        )
        .await?
        .1)
    }

    pub(super) async fn get<T: Response>(&self, path: &str) -> Result<T, Problem> {
        T::from_json(&self.call(Method::GET, path, &Value::Null).await?).map_err(unreadable)
    }

    /// Gets something that may have disappeared since it was listed.
    pub(super) async fn find<T: Response>(&self, path: &str) -> Result<Option<T>, Problem> {
        match self.get(path).await {
            Err(problem) if problem.status == StatusCode::NOT_FOUND => Ok(None),
            result => result.map(Some),
        }
    }

    /// Gets one page of a list.
    pub(super) async fn list<P: Page>(&self, path: &str) -> Result<List<P::Item>, Problem> {
        let page: P = self.get(path).await?;
        Ok(List {
            next: page.next().map(Into::into),
            items: page.into_items(),
        })
    }

    /// Gets all pages of a list.
    pub(super) async fn list_all<P: Page>(&self, path: &str) -> Result<Vec<P::Item>, Problem> {
        let (mut items, mut next) = (Vec::new(), Some(String::new()));
        while let Some(after) = next {
            let page = self.list::<P>(&url(path, &[("after", &after)])).await?;
            items.extend(page.items);
            next = page.next;
        }
        Ok(items)
    }
}
