//! One message, with its body as text, JSON or hex.

use crate::console::format::{Json, Number, Text, Timestamp, hex_dump, indent_json};
use crate::console::layout::Page;
use crate::console::visit::Visit;
use crate::database::unless_unavailable;
use crate::problem::Problem;
use crate::routes;
use crate::service::{Field, body_field};
use askama::Template;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use packhorse_api::field;
use packhorse_api::messages::{Binary, BulkArguments, Explanation, Message, MessageFields};
use serde_json::{Map, Value};

/// The parameters that select messages, in the console and in the API.
pub(crate) const FILTERS: [Field<BulkArguments>; FILTER_COUNT] = [
    body_field!(BulkArguments.state),
    body_field!(BulkArguments.search),
    body_field!(BulkArguments.selector),
    body_field!(BulkArguments.reason),
    body_field!(BulkArguments.origin),
];
const FILTER_COUNT: usize = 5;
const HEX_BYTES: usize = 64 << 10;

pub(crate) fn filter_names() -> [&'static str; FILTER_COUNT] {
    FILTERS.map(Field::name)
}

/// Gets the message that the query names.
pub(in crate::console) async fn get(visit: &Visit) -> Result<Message, Problem> {
    let route = if visit.query.get("retained").is_empty() {
        routes::get_message
    } else {
        routes::get_retained
    };
    let request = route(visit.query.get("name"), visit.query.get("sequence"));
    unless_unavailable(&visit.console.app.node, visit.get(request)).await
}

/// The body of a message, as JSON and as bytes.
pub(crate) struct Body<'a> {
    pub(crate) value: &'a Value,
    pub(crate) base64: &'a str,
}

impl<'a> Body<'a> {
    pub(crate) fn new(message: &'a Message, fields: &'a MessageFields) -> Body<'a> {
        Body {
            value: fields.body.as_ref().unwrap_or_default(),
            base64: message.body_base64.as_deref().unwrap_or_default(),
        }
    }

    /// Returns whether the body is an AMQP value other than a string or binary.
    pub(crate) fn is_structured(&self) -> bool {
        !(self.value.is_null()
            || self.value.is_string()
            || self.value[field!(Binary.base64)] == self.base64)
    }

    pub(crate) fn raw(&self) -> Vec<u8> {
        STANDARD.decode(self.base64).unwrap_or_default()
    }

    /// Returns the body if it is readable text.
    pub(crate) fn text(&self) -> Option<String> {
        if self.value.is_string() || self.is_structured() {
            return Some(self.value.plain());
        }
        String::from_utf8(self.raw())
            .ok()
            .filter(|text| text.chars().all(|c| c.is_whitespace() || !c.is_control()))
    }
}

/// Returns the fields that have no place of their own on the page: the header and the standard
/// properties.
fn facts(message: &Message) -> Map<String, Value> {
    const SHOWN_ELSEWHERE: [&str; 6] = [
        field!(MessageFields.headers),
        field!(MessageFields.annotations),
        field!(MessageFields.body),
        field!(MessageFields.dead_letter),
        field!(MessageFields.delivery_count),
        field!(MessageFields.properties),
    ];

    let others = message
        .fields
        .iter()
        .filter(|(name, _)| !SHOWN_ELSEWHERE.contains(&name.as_str()));
    let attempts = (field!(Message.attempts).into(), message.attempts.into());
    others
        .map(|(name, value)| (name.clone(), value.clone()))
        .chain([attempts])
        .collect()
}

#[derive(Template)]
#[template(path = "message.html")]
struct Detail<'a> {
    visit: &'a Visit,
    message: &'a Message,
    fields: &'a MessageFields,
    why: Option<Explanation>,
    view: &'a str,
    /// `None` if the body is not JSON but that view was chosen.
    content: Option<String>,
    is_partial: bool,
}

pub(super) async fn page(visit: &Visit) -> Result<Page, Problem> {
    let message = get(visit).await?;
    let mut fields = message.content();
    if let Some(annotations) = &mut fields.annotations {
        annotations.retain(|name, _| !crate::is_opaque_annotation(name));
    }
    let body = Body::new(&message, &fields);
    let request = routes::explain_message(visit.query.get("name"), visit.query.get("sequence"));
    let why = match message.retained {
        Some(_) => None,
        None => visit.find(request).await?,
    };

    let raw = body.raw();
    let text = body.text();
    let json = text.as_deref().and_then(indent_json);
    let (view, content) = match visit.query.get("view") {
        "json" => ("json", json),
        "" if json.is_some() => ("json", json),
        "text" | "" if text.is_some() => ("text", text),
        "text" => ("text", Some(String::from_utf8_lossy(&raw).into())),
        _ => ("hex", Some(hex_dump(&raw[..raw.len().min(HEX_BYTES)]))),
    };

    let is_partial = message.truncated || (view == "hex" && raw.len() > HEX_BYTES);
    let content = Detail {
        visit,
        message: &message,
        fields: &fields,
        why,
        view,
        content,
        is_partial,
    };

    Ok(Page::new(
        &format!("Message {}", message.sequence),
        &content,
    ))
}
