//! The effective settings, those that differ from their defaults first.

use super::table::Table;
use crate::console::format::{Json, Number};
use crate::console::layout::Page;
use crate::console::visit::Visit;
use crate::problem::Problem;
use crate::routes;
use crate::service::unreadable;
use askama::Template;
use packhorse_api::Response;
use packhorse_api::config::{Config, Origin, Setting};
use packhorse_model::sort_by_key;

/// Returns a large size or duration with a unit.
fn rounded(setting: &Setting) -> Option<String> {
    match (setting.name.rsplit('_').next()?, setting.value.as_u64()?) {
        ("bytes", bytes @ 1024..) => Some(bytes.as_size()),
        ("ms", ms @ 1000..) => Some(ms.as_age()),
        _ => None,
    }
}

#[derive(Template)]
#[template(path = "settings.html")]
struct Settings<'a> {
    visit: &'a Visit,
    settings: Vec<Setting>,
}

pub(super) async fn page(visit: &Visit) -> Result<Page, Problem> {
    let table = Table::new(visit);

    // The handler returns the configuration as plain JSON, so it is decoded here.
    let reply = visit.call_for_json(routes::config()).await?;
    let Config { mut settings } = Config::from_json(&reply).map_err(unreadable)?;

    settings.retain(|setting| table.matches(&[&setting.name, &setting.help]));
    sort_by_key(&mut settings, |setting| setting.origin == Origin::Default);
    Ok(Page::new("Settings", &Settings { visit, settings }))
}
