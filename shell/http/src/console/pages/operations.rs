//! The progress of bulk moves, retries and deletions.

use crate::console::format::Number;
use crate::console::layout::Page;
use crate::console::visit::Visit;
use crate::problem::Problem;
use askama::Template;
use packhorse_api::operations::{Operation, OperationList, OperationState};

#[derive(Template)]
#[template(path = "operations.html")]
struct Operations<'a> {
    visit: &'a Visit,
    operations: Vec<Operation>,
}

pub(super) async fn page(visit: &Visit) -> Result<Page, Problem> {
    let OperationList { operations } = visit.get("/operations").await?;
    Ok(Page::new("Operations", &Operations { visit, operations }))
}
