//! The frame around every page, and the error page.

use super::Console;
use super::actions::Notice;
use super::format::Text;
use super::visit::Visit;
use crate::problem::Problem;
use askama::Template;
use axum::http::StatusCode;
use axum::response::{Html, IntoResponse, Response};
use packhorse_api::escape::{escape_where, reorders};

/// Label, path, and the other pages of the section.
const SECTIONS: &[(&str, &str, &[&str])] = &[
    ("Overview", "/", &[]),
    (
        "Queues",
        "/console/queues",
        &[
            "/console/queue",
            "/console/message",
            "/console/retained",
            "/console/restorable",
        ],
    ),
    ("Topics", "/console/topics", &["/console/topic"]),
    ("Exchanges", "/console/exchanges", &["/console/exchange"]),
    ("Forwarding", "/console/forwards", &[]),
    ("Policies", "/console/policies", &[]),
    ("Dead letters", "/console/dead-letters", &[]),
    ("Trace", "/console/trace", &[]),
    ("Transactions", "/console/transactions", &[]),
    ("Network", "/console/network", &[]),
    (
        "Connections",
        "/console/connections",
        &["/console/connection"],
    ),
    ("Operations", "/console/operations", &[]),
    ("Users", "/console/users", &[]),
    ("Settings", "/console/settings", &[]),
];

#[derive(Template)]
#[template(path = "layout.html")]
struct Layout<'a> {
    broker: &'a str,
    page: &'a Page,
    visit: Option<&'a Visit>,
    notice: Option<Notice>,
}

#[derive(Template)]
#[template(path = "error.html")]
struct Failure<'a> {
    title: &'a str,
    problem: &'a Problem,
}

/// The rendered content of a page.
pub(super) struct Page {
    title: String,
    /// Only templates produce this, so the layout need not escape it.
    html: String,
    status: StatusCode,
}

impl Page {
    pub(super) fn new(title: &str, content: &impl Template) -> Page {
        Page {
            title: title.into(),
            html: content.to_string(),
            status: StatusCode::OK,
        }
    }

    pub(super) fn with_status(self, status: StatusCode) -> Page {
        Page { status, ..self }
    }

    fn failure(problem: &Problem) -> Page {
        let title = problem.status.canonical_reason().unwrap_or("Error");
        Page::new(title, &Failure { title, problem }).with_status(problem.status)
    }

    /// Renders the page without navigation.
    pub(super) fn for_anyone(&self, console: &Console) -> Response {
        self.frame(&console.app.node.name, None)
    }

    /// Renders the page for the broker with this name, with navigation if there is a visit.
    pub(super) fn frame(&self, broker: &str, visit: Option<&Visit>) -> Response {
        let notice = visit.and_then(|visit| visit.console.notices.take(visit.query.get("notice")));
        let layout = Layout {
            broker,
            page: self,
            visit,
            notice,
        };

        // Templates have no reordering characters of their own, so the whole page can be escaped.
        let html = escape_where(&layout.to_string(), reorders).into_owned();
        (self.status, Html(html)).into_response()
    }
}

/// Explains a failure to someone who is not logged in.
pub(super) fn refusal(console: &Console, problem: &Problem) -> Response {
    Page::failure(problem).for_anyone(console)
}

impl Visit {
    pub(super) fn respond(&self, page: Result<Page, Problem>) -> Response {
        page.unwrap_or_else(|problem| Page::failure(&problem))
            .frame(&self.console.app.node.name, Some(self))
    }

    /// Returns the label and path of each section, and whether this page belongs to it.
    fn sections(&self) -> impl Iterator<Item = (&'static str, &'static str, bool)> {
        let here = self.uri.path();
        let visible = SECTIONS
            .iter()
            .filter(|(_, path, _)| self.is_admin || *path != "/console/users");
        visible
            .map(move |&(label, path, pages)| (label, path, path == here || pages.contains(&here)))
    }
}
