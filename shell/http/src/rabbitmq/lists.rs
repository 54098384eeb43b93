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

/// Returns the items whose `field` has this value.
pub(super) fn having(mut items: Vec<Value>, field: &str, value: &str) -> Vec<Value> {
    items.retain(|item| item[field] == value);
    items
}

fn field<'v>(item: &'v Value, path: &str) -> &'v Value {
    path.split('.').fold(item, |value, name| &value[name])
}

/// Filters, sorts and pages a list as the query says.
pub(super) fn select(mut items: Vec<Value>, query: &Parameters) -> Result<Value, Problem> {
    let total = items.len();

    if let Some(name) = query.given("name") {
        filter_by_name(&mut items, name, is_set(query, "use_regex"))?;
    }
    if let Some(path) = query.given("sort") {
        sort_by(&mut items, |a, b| compare(field(a, path), field(b, path)));
    }
    if is_set(query, "sort_reverse") {
        items.reverse();
    }
    if let Some(columns) = query.given("columns") {
        keep_columns(&mut items, columns);
    }

    let Some(page) = query.whole_number("page")? else {
        return Ok(items.into());
    };

    let size = query.whole_number("page_size")?.unwrap_or(100);
    paginate(items, total, page, size)
}

fn is_set(query: &Parameters, key: &str) -> bool {
    query
        .get(key)
        .is_some_and(|value| value.eq_ignore_ascii_case("true"))
}

fn filter_by_name(items: &mut Vec<Value>, name: &str, is_regex: bool) -> Result<(), Problem> {
    let pattern = if is_regex {
        name.to_owned()
    } else {
        regex_lite::escape(name)
    };
    let regex = RegexBuilder::new(&pattern)
        .case_insensitive(true)
        .size_limit(MAX_REGEX_BYTES)
        .build()
        .map_err(|error| {
            invalid_parameter("name", name, &format!("a regular expression ({error})"))
        })?;

    items.retain(|item| {
        item["name"]
            .as_str()
            .is_some_and(|name| regex.is_match(name))
    });
    Ok(())
}

/// Compares two numbers or two strings.
fn compare(a: &Value, b: &Value) -> std::cmp::Ordering {
    let number = |value: &Value| value.as_f64().unwrap_or(0.0);
    let by_number = number(a).total_cmp(&number(b));
    by_number.then(a.as_str().cmp(&b.as_str()))
}

/// Removes the fields that `columns` does not list. A column such as `a.b` keeps all of `a`.
fn keep_columns(items: &mut [Value], columns: &str) {
    let is_wanted = |key: &str| {
        columns
            .split(',')
            .any(|column| column.split('.').next() == Some(key))
    };
    for item in items.iter_mut().filter_map(Value::as_object_mut) {
        item.retain(|key, _| is_wanted(key));
    }
}

/// Returns one page, counted from 1. `total` is the number of items before filtering.
fn paginate(items: Vec<Value>, total: usize, page: u64, size: u64) -> Result<Value, Problem> {
    check_range("page_size", size, MAX_PAGE_SIZE)?;
    let filtered = items.len() as u64;
    let pages = filtered.div_ceil(size);
    check_range("page", page, pages.max(1))?;

    let start = ((page - 1) * size) as usize;
    let items: Vec<_> = items.into_iter().skip(start).take(size as usize).collect();
    Ok(json!({
        "total_count": total,
        "filtered_count": filtered,
        "item_count": items.len(),
        "page": page,
        "page_size": size,
        "page_count": pages,
        "items": items,
    }))
}

fn check_range(key: &str, value: u64, max: u64) -> Result<(), Problem> {
    if !(1..=max).contains(&value) {
        let rule = format!("1 to {max}");
        return Err(invalid_parameter(key, &value.to_string(), &rule));
    }
    Ok(())
}
