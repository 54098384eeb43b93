//! Calls the management API within the process, as the visiting user.

use super::form::url;
use super::visit::Visit;
use crate::access::login::ConsoleUser;
use crate::problem::Problem;
use axum::http::{Method, Request, StatusCode, header};
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use packhorse_api::{Page, Response, problem};
use serde_json::Value;

/// One page of a list.
pub(super) struct List<T> {
    pub(super) items: Vec<T>,
    /// The `after` value of the next page.
    pub(super) next: Option<String>,
}

impl Visit {
    /// `path` is relative to `/api/v1`. A null `body` is omitted.
    pub(super) async fn call(&self, method: Method, path: &str, body: &Value) -> Result<Value, Problem> {
        let request = Request::builder()
            .method(method)
            .uri(format!("/api/v1{path}"))
            .header(header::CONTENT_TYPE, "application/json")
            .extension(self.peer)
            .extension(ConsoleUser(self.principal.clone()))
            .body(if body.is_null() { String::new() } else { body.to_string() })
            .map_err(|error| Problem::bad("invalid-parameter", error.to_string()))?;
        let Ok(response) = TowerToHyperService::new(self.console.api.clone()).call(request).await;
        let status = response.status();
        let bytes = axum::body::to_bytes(response.into_body(), usize::MAX).await.map_err(unreadable)?;
        let mut answer: Value = serde_json::from_slice(&bytes).unwrap_or_default();
        if !status.is_success() {
            let detail = problem::Problem::from_json(&answer).map(|problem| problem.detail);
            return Err(Problem::new(status, "refused", detail.unwrap_or_else(|_| "the request is invalid".into())));
        }
        self.note_nodes(&answer);
        packhorse_api::nodes::widen(&mut answer);
        Ok(answer)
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
        Ok(List { next: page.next().map(Into::into), items: page.into_items() })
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

fn unreadable(error: impl std::fmt::Display) -> Problem {
    let detail = format!("the console cannot read the API's response: {error}; please report this");
    Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "internal", detail)
}
