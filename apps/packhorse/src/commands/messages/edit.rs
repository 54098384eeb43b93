//! `packhorse message retry`, and the edits that it takes.

use super::arguments::Message;
use crate::client::http::{Answer, Method, body, call, change};
use crate::output::escape;
use crate::{CommandResult, End, input};
use base64::prelude::{BASE64_STANDARD, Engine};
use clap::Args;
use packhorse_api::messages::{self, Binary, Enqueued, MessageFields};
use packhorse_api::{field, to_json};
use serde_json::{Map, Value};
use std::path::PathBuf;

#[derive(Args)]
pub(crate) struct Retry {
    #[command(flatten)]
    message: Message,
    /// Replace the body with this text
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    body: Option<String>,
    /// Replace the body with the content of a file, or of standard input for -
    #[arg(long, value_name = "FILE", conflicts_with = "body")]
    body_file: Option<PathBuf>,
    /// Set an application property; an existing one keeps its type if the value fits; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = pair)]
    property: Vec<(String, String)>,
    /// Remove an application property; may be repeated
    #[arg(long, value_name = "KEY")]
    remove_property: Vec<String>,
    /// Set a standard field such as subject, priority or ttl_ms, or remove it with an empty value; may be repeated
    #[arg(long, value_name = "FIELD=VALUE", value_parser = pair)]
    set: Vec<(String, String)>,
}

fn pair(text: &str) -> Result<(String, String), &'static str> {
    text.split_once('=')
        .map(|(key, value)| (key.into(), value.into()))
        .ok_or("must have the form KEY=VALUE")
}

impl Retry {
    pub(super) fn run(self) -> CommandResult {
        let online = &self.message.queue.online;
        let path = self.message.path();

        let mut changes = Map::new();
        for (field, value) in &self.set {
            let value = if value.is_empty() {
                Value::Null
            } else {
                value.as_str().into()
            };
            changes.insert(field.replace('-', "_"), value);
        }

        if let Some(file) = &self.body_file {
            let body = match String::from_utf8(input::read(file, input::Limit::EDITED_BODY)?) {
                Ok(text) => Value::from(text),
                Err(error) => to_json(&Binary {
                    base64: BASE64_STANDARD.encode(error.as_bytes()),
                }),
            };
            changes.insert(field!(MessageFields.body).into(), body);
        } else if let Some(body) = &self.body {
            changes.insert(field!(MessageFields.body).into(), body.as_str().into());
        }

        if !self.property.is_empty() || !self.remove_property.is_empty() {
            let current = call(online, Method::GET, &path, "")?
                .decode::<messages::Message>()?
                .body
                .content();
            changes.insert(
                field!(MessageFields.properties).into(),
                self.properties(current)?.into(),
            );
        }

        let action = if changes.is_empty() {
            "returned"
        } else {
            "edited and returned"
        };
        change(
            online,
            Method::POST,
            &(path + "/retry"),
            &body(&changes),
            |target: Answer<Enqueued>| {
                outln!("1 message {action} to {}", escape(&target.body.name));
            },
        )
    }

    fn properties(&self, current: MessageFields) -> Result<Map<String, Value>, End> {
        let mut properties = current.properties.unwrap_or_default();
        for key in &self.remove_property {
            properties
                .remove(key)
                .ok_or_else(|| End::Refused(format!("the message has no property {key}")))?;
        }
        properties.extend(
            self.property
                .iter()
                .map(|(key, value)| (key.clone(), value.as_str().into())),
        );
        Ok(properties)
    }
}
