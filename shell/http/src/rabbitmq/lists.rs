//! The parameters that filter, sort and page every list.

use crate::problem::Problem;
use crate::request::{Parameters, invalid_parameter};
use packhorse_model::sort_by;
use regex_lite::RegexBuilder;
use serde_json::{Value, json};

const MAX_PAGE_SIZE: u64 = 500;
/// Bounds the time for matching one name.
const MAX_REGEX_BYTES: usize = 64 << 10;

pub(super) fn find(items: Vec<Value>, field: &str, name: &str) -> Result<Value, Problem> {
    let missing = || Problem::not_found("not-found", format!("nothing has the {field} {name:?}"));
    items
        .into_iter()
        .find(|item| item[field] == name)
        .ok_or_else(missing)
}

fn field<'v>(item: &'v Value, path: &str) -> &'v Value {
    path.split('.').fold(item, |value, name| &value[name])
}

pub(super) fn select(mut items: Vec<Value>, query: &Parameters) -> Result<Value, Problem> {
    let (total, is_set) = (items.len(), |key| {
        query
            .get(key)
            .is_some_and(|it| it.eq_ignore_ascii_case("true"))
    });
    if let Some(name) = query.given("name") {
        let pattern = if is_set("use_regex") {
            name.clone()
        } else {
            regex_lite::escape(name)
        };
        let regex = RegexBuilder::new(&pattern)
            .case_insensitive(true)
            .size_limit(MAX_REGEX_BYTES)
            .build();
        let regex = regex.map_err(|error| {
            invalid_parameter("name", name, &format!("a regular expression ({error})"))
        })?;
        items.retain(|item| {
            item["name"]
                .as_str()
                .is_some_and(|name| regex.is_match(name))
        });
    }
    if let Some(path) = query.given("sort") {
        sort_by(&mut items, |a, b| {
            let (a, b) = (field(a, path), field(b, path));
            a.as_f64()
                .unwrap_or(0.0)
                .total_cmp(&b.as_f64().unwrap_or(0.0))
                .then(a.as_str().cmp(&b.as_str()))
        });
    }
    if is_set("sort_reverse") {
        items.reverse();
    }
    if let Some(columns) = query.given("columns") {
        let is_wanted = |key: &str| {
            columns
                .split(',')
                .any(|column| column.split('.').next() == Some(key))
        };
        items
            .iter_mut()
            .filter_map(Value::as_object_mut)
            .for_each(|item| item.retain(|key, _| is_wanted(key)));
    }
    let Some(page) = query.whole_number("page")? else {
        return Ok(items.into());
    };
    let (size, filtered) = (
        query.whole_number("page_size")?.unwrap_or(100),
        items.len() as u64,
    );
    let pages = filtered.div_ceil(size.max(1));
    for (key, value, most) in [
        ("page_size", size, MAX_PAGE_SIZE),
        ("page", page, pages.max(1)),
    ] {
        if !(1..=most).contains(&value) {
            return Err(invalid_parameter(
                key,
                &value.to_string(),
                &format!("1 to {most}"),
            ));
        }
    }
    let items = Vec::from_iter(
        items
            .into_iter()
            .skip(((page - 1) * size) as usize)
            .take(size as usize),
    );
    Ok(json!({
        "total_count": total, "filtered_count": filtered, "item_count": items.len(), "page": page, "page_size": size,
        "page_count": pages, "items": items,
    }))
}
