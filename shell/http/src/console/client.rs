//! Calls the management service as the visiting user.

use super::visit::Visit;
use crate::problem::Problem;
use crate::service::{Reply, Request};
use axum::http::StatusCode;
use packhorse_api::{Page, Response};
use serde_json::Value;

/// One page of a list.
pub(super) struct List<T> {
    pub(super) items: Vec<T>,
    /// The `after` value of the next page.
    pub(super) next: Option<String>,
}

impl Visit {
    /// Runs a request, and notes for the page which nodes have answered.
    pub(super) async fn call<T: Response + 'static>(
        &self,
        request: Request<T>,
    ) -> Result<Reply<T>, Problem> {
        let reply = self.client.call(request).await?;
        self.note_nodes(&reply.by_node);
        Ok(reply)
    }

    /// As [`Visit::call`], for code that handles the responses of many routes alike.
    pub(super) async fn call_for_json<T>(&self, request: Request<T>) -> Result<Value, Problem> {
        let json = self.client.call_for_json(request).await?;
        self.note_nodes(&json);
        Ok(json)
    }

    pub(super) async fn get<T: Response + 'static>(
        &self,
        request: Request<T>,
    ) -> Result<T, Problem> {
        Ok(self.call(request).await?.body)
    }

    /// Gets something that may have disappeared since it was listed.
    pub(super) async fn find<T: Response + 'static>(
        &self,
        request: Request<T>,
    ) -> Result<Option<T>, Problem> {
        match self.get(request).await {
            Err(problem) if problem.status == StatusCode::NOT_FOUND => Ok(None),
            result => result.map(Some),
        }
    }

    /// Gets one page of a list.
    pub(super) async fn list<P: Page + 'static>(
        &self,
        request: Request<P>,
    ) -> Result<List<P::Item>, Problem> {
        let page = self.get(request).await?;
        Ok(List {
            next: page.next().map(Into::into),
            items: page.into_items(),
        })
    }

    /// Gets all pages of a list.
    pub(super) async fn list_all<P: Page + 'static>(
        &self,
        request: Request<P>,
    ) -> Result<Vec<P::Item>, Problem> {
        let mut items = Vec::new();
        let mut next = Some(String::new());
        while let Some(after) = next {
            let page = self.list(request.clone().optional("after", &after)).await?;
            items.extend(page.items);
            next = page.next;
        }
        Ok(items)
    }
}
