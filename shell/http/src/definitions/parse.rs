//! Reads and checks a document of definitions. Errors name the line, but never quote it, since it
//! may have a password.

use super::users::DefinedUser;
use super::{Definition, QueueState, sections};
use crate::arguments::Arguments;
use crate::exchanges::DeclarationArguments;
use crate::topics::subscription_definition;
use crate::upload;
use crate::values::{
    find_address_setting, name_caution, parse_flag, parse_setting_value, setting_caution, text_of,
};
use crate::{check_tls_files, exchanges, has_credentials, parse_bridge, vhosts};
use packhorse_api::policies::PolicyArguments;
use packhorse_api::routing::{Binding, ExchangeArguments, ForwardArguments, VhostArguments};
use packhorse_api::topics::SubscriptionArguments;
use packhorse_api::users::UserArguments;
use packhorse_broker::{GlobalParameter, PolicyId, QueueDeclaration, Selector};
use packhorse_model::{Address, Pattern, SettingKind};
use serde::Deserialize;
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use toml::Spanned;

/// The offset in the document, and what is wrong there.
pub(super) type ParseError = (usize, String);
type Fields = BTreeMap<String, Spanned<Value>>;
/// The definitions with their offsets in the document, by the name of their tables.
type ByKind = BTreeMap<String, Vec<(usize, Definition)>>;

const MAX_DEFINITIONS: usize = 500_000;
const REPEATED: &str = "this table already sets it under another name";

/// A checked document.
pub(super) struct Document {
    /// Each definition with its line.
    pub(super) definitions: Vec<(usize, Definition)>,
    pub(super) warnings: Vec<String>,
}

pub(super) fn document(bytes: &[u8]) -> Result<Document, String> {
    let text = upload::decode(bytes)?;
    let bytes = text.as_bytes();
    let mut warnings = Vec::new();
    let tables = tables(&text, &mut warnings).map_err(|(offset, problem)| {
        let newlines = bytes.iter().take(offset).filter(|byte| **byte == b'\n');
        format!("line {}: {problem}", newlines.count() + 1)
    })?;

    let newlines: Vec<_> = (0..bytes.len()).filter(|at| bytes[*at] == b'\n').collect();
    let line = |offset| newlines.partition_point(|newline| *newline < offset) + 1;
    let locate = |(offset, problem): ParseError| format!("line {}: {problem}", line(offset));

    let mut definitions = Vec::new();
    let mut lines = BTreeMap::new();
    for (offset, definition) in tables {
        if let Some(first) = lines.insert(definition.identity(), line(offset)) {
            return Err(format!(
                "line {}: {} is already defined in line {first}",
                line(offset),
                definition.identity()
            ));
        }
        definitions.push((line(offset), definition));
    }

    Ok(Document {
        definitions,
        warnings: warnings.into_iter().map(locate).collect(),
    })
}

/// Checks each table of a document of definitions by itself.
///
/// # Errors
/// The first mistake, without its line.
pub fn check_definitions(document: &str) -> Result<(), String> {
    let tables = tables(document, &mut Vec::new()).map_err(|(_, why)| why)?;
    tables
        .iter()
        .try_for_each(|(_, definition)| definition.check_new_name())
}

/// Returns each definition with its offset in the document.
fn tables(
    text: &str,
    warnings: &mut Vec<ParseError>,
) -> Result<Vec<(usize, Definition)>, ParseError> {
    let mut by_kind = ByKind::new();
    for section in sections::split(text)? {
        let start = section.start;
        let in_document = |(offset, problem): ParseError| (start + offset, problem);

        let mut new_warnings = Vec::new();
        read_section(&text[section], start, &mut by_kind, &mut new_warnings)
            .map_err(in_document)?;
        warnings.extend(new_warnings.into_iter().map(in_document));

        if by_kind.values().map(Vec::len).sum::<usize>() > MAX_DEFINITIONS {
            let problem = format!("a document must have at most {MAX_DEFINITIONS} definitions");
            return Err((start, problem));
        }
    }
    Ok(by_kind.into_values().flatten().collect())
}

/// Adds the definitions of the section at `section_start`. The offsets of mistakes and warnings are
/// within the section.
fn read_section(
    text: &str,
    section_start: usize,
    by_kind: &mut ByKind,
    warnings: &mut Vec<ParseError>,
) -> Result<(), ParseError> {
    const EXPECTED: &str = "expected [[queue]], [[topic]], [[subscription]], [[forward]], \
                            [[bridge]], [[vhost]], [[policy]], [[exchange]], [[binding]], \
                            [[global_parameter]] or [[user]]";
    let offset = |error: &toml::de::Error| error.span().map_or(0, |span| span.start);
    let syntax = toml::Deserializer::parse(text)
        .map_err(|error| (offset(&error), error.message().to_string()))?;
    let kinds: BTreeMap<String, Vec<Spanned<Fields>>> = serde::Deserialize::deserialize(syntax)
        .map_err(|error| (offset(&error), EXPECTED.to_string()))?;

    for (kind, tables) in kinds {
        let definitions = by_kind.entry(kind.clone()).or_default();
        for fields in tables {
            let start = fields.span().start;
            let table = Table::new(start, fields.into_inner())?;
            warnings.extend(table.warnings());

            let definition = match kind.strip_suffix('s').unwrap_or(&kind) {
                "queue" => table.queue(),
                "topic" => table.topic(),
                "subscription" => table.subscription(),
                "forward" => table.forward(),
                "vhost" => table.vhost(),
                "global_parameter" => table.global_parameter(),
                // The plural has lost its last letter.
                "policy" | "policie" => table.policy(),
                "exchange" => table.exchange(),
                "binding" => table.binding(),
                "user" => table.user(),
                "bridge" => table.bridge(),
                _ => Err((start, format!("unknown table {kind}; {EXPECTED}"))),
            };
            definitions.push((section_start + start, definition?));
        }
    }
    Ok(())
}

/// One TOML table, with its offset in the document and the keys that have not been read yet.
struct Table {
    start: usize,
    fields: Fields,
}

impl Table {
    /// As in the configuration file, dashes in keys may stand for underscores.
    fn new(start: usize, written: Fields) -> Result<Table, ParseError> {
        let mut fields = Fields::new();
        for (key, value) in written {
            let at = value.span().start;
            if fields.insert(key.replace('-', "_"), value).is_some() {
                return Err((at, format!("{key}: {REPEATED}")));
            }
        }
        Ok(Table { start, fields })
    }

    fn warnings(&self) -> impl Iterator<Item = ParseError> {
        self.fields.iter().filter_map(|(key, value)| {
            let text = text_of(value.get_ref());
            let caution = match key.as_str() {
                "name" | "topic" | "client_id" => name_caution(&text),
                _ => setting_caution(find_address_setting(key).ok()?, key, &text),
            };
            Some((value.span().start, format!("{key}: {}", caution?)))
        })
    }

    fn queue(mut self) -> Result<Definition, ParseError> {
        let name = self.take("name", queue_name)?;
        let mut declaration = None;
        if let Some(value) = self.fields.remove("declaration") {
            let locate = |why| (value.span().start, format!("declaration: {why}"));
            declaration = Some(read_declaration(&name, value.get_ref()).map_err(locate)?);
        }

        Ok(Definition::Queue(
            name,
            QueueState {
                declaration,
                ..self.state()?
            },
        ))
    }

    /// Returns the string under `key`, and the other keys as the body of a request.
    fn split<T: Arguments>(&mut self, key: &str) -> Result<(String, T), ParseError> {
        let name = self.take(key, |name| Ok(name.into()))?;
        let arguments =
            T::from_object(self.object()).map_err(|problem| self.locate(problem.detail))?;
        Ok((name, arguments))
    }

    fn vhost(mut self) -> Result<Definition, ParseError> {
        let (name, given) = self.split::<VhostArguments>("name")?;
        let host = vhosts::definition(name, &given);
        host.check().map_err(|why| self.locate(why))?;
        Ok(Definition::Vhost(host))
    }

    /// The value is a string of JSON, because TOML has no null.
    fn global_parameter(mut self) -> Result<Definition, ParseError> {
        let name = self.take("name", |name| Ok(name.into()))?;
        let json = self.take("json", |text| match text.parse::<Value>() {
            Ok(value) => Ok(value.to_string()),
            Err(error) => Err(error.to_string()),
        })?;
        if let Some(key) = self.fields.keys().next() {
            return Err(self.locate(format!("unknown key {key}; expected name and json")));
        }

        let parameter = GlobalParameter { name, json };
        parameter.check().map_err(|why| self.locate(why))?;
        Ok(Definition::Parameter(parameter))
    }

    fn policy(mut self) -> Result<Definition, ParseError> {
        let mut vhost = String::from("/");
        if self.fields.contains_key("vhost") {
            vhost = self.take("vhost", |name| Ok(name.into()))?;
        }

        let mut is_operator = false;
        if let Some(value) = self.fields.remove("operator") {
            let invalid = || {
                (
                    value.span().start,
                    "operator: must be true or false".to_owned(),
                )
            };
            is_operator = parse_flag(&text_of(value.get_ref())).ok_or_else(invalid)?;
        }

        let (name, given) = self.split::<PolicyArguments>("name")?;
        let policy = crate::policies::definition(PolicyId::new(&vhost, &name, is_operator), given)
            .map_err(|why| self.locate(why))?;
        Ok(Definition::Policy(Box::new(policy)))
    }

    fn exchange(mut self) -> Result<Definition, ParseError> {
        let (name, given) = self.split::<ExchangeArguments>("name")?;
        exchanges::definition(name, given)
            .map_err(|problem| self.locate(problem.detail))?
            .normalized()
            .map(Definition::Exchange)
            .map_err(|why| self.locate(why))
    }

    fn binding(mut self) -> Result<Definition, ParseError> {
        let (source, given) = self.split::<Binding>("source")?;
        exchanges::binding_definition(source, given)
            .map(Definition::Binding)
            .map_err(|problem| self.locate(problem.detail))
    }

    fn user(mut self) -> Result<Definition, ParseError> {
        let (name, given) = self.split::<UserArguments>("name")?;
        let user = DefinedUser::new(&name, given).map_err(|error| self.locate(error.text))?;
        Ok(Definition::User(name, Box::new(user)))
    }

    fn topic(mut self) -> Result<Definition, ParseError> {
        let name = self.take("name", |text| match topic_pattern(text)? {
            pattern if pattern.has_wildcards() => {
                Err("only a subscription can have wildcards".into())
            }
            pattern => Ok(pattern.to_string()),
        })?;
        match self.fields.pop_first() {
            Some((key, value)) => Err((
                value.span().start,
                format!("unknown key {key}; a topic has only a name"),
            )),
            None => Ok(Definition::Topic(name)),
        }
    }

    fn subscription(mut self) -> Result<Definition, ParseError> {
        let fields = self
            .fields
            .extract_if(.., |key, _| {
                SubscriptionArguments::rule(key).is_some()
                    && packhorse_model::PolicySetting::find(key).is_none()
            })
            .collect();
        let mut own = Table {
            start: self.start,
            fields,
        };
        let parsed =
            SubscriptionArguments::from_object(own.object()).and_then(subscription_definition);
        let mut subscription = parsed.map_err(|problem| own.locate(problem.detail))?;
        subscription.topic = own.take("topic", topic_pattern)?.to_string();
        if subscription.no_local && subscription.client_id.is_none() {
            return Err(own.locate("no_local needs a client_id".into()));
        }

        subscription.shared |= subscription.client_id.is_none();
        subscription.selector.take_if(|text| text.trim().is_empty());
        if subscription.selector.is_some() {
            own.take("selector", |text| {
                Selector::parse(text).map_err(|error| error.to_string())
            })?;
        }
        Ok(Definition::Subscription(subscription, self.state()?))
    }

    fn forward(mut self) -> Result<Definition, ParseError> {
        let (name, arguments) = self.split::<ForwardArguments>("name")?;
        crate::forwards::definition(name, arguments)
            .normalized()
            .map(Definition::Forward)
            .map_err(|why| self.locate(why))
    }

    fn bridge(mut self) -> Result<Definition, ParseError> {
        let name = self.take("name", |name| {
            if has_credentials(name) {
                Err("must not be a URL".into())
            } else {
                Ok(name.to_string())
            }
        })?;
        let bridge = parse_bridge(&name, self.object()).map_err(|problem| self.locate(problem))?;
        if let Some(tls) = &bridge.tls {
            check_tls_files(tls).map_err(|problem| self.locate(problem))?;
        }
        Ok(Definition::Bridge(Box::new(bridge)))
    }

    /// Reads the remaining keys as settings of a queue.
    fn state(self) -> Result<QueueState, ParseError> {
        let mut state = QueueState::default();
        for (key, value) in self.fields {
            state
                .set(&key, value.get_ref())
                .map_err(|problem| (value.span().start, problem))?;
        }
        Ok(state)
    }

    /// Removes and parses a required string.
    fn take<T>(
        &mut self,
        key: &str,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Result<T, ParseError> {
        let value = self
            .fields
            .remove(key)
            .ok_or_else(|| (self.start, format!("{key} is required")))?;
        let parsed = value
            .get_ref()
            .as_str()
            .ok_or_else(|| "must be a string".into())
            .and_then(parse);
        parsed.map_err(|problem| (value.span().start, format!("{key}: {problem}")))
    }

    fn object(&self) -> Map<String, Value> {
        self.fields
            .iter()
            .map(|(key, value)| (key.clone(), value.get_ref().clone()))
            .collect()
    }

    /// Attributes an error to the first key that it mentions, or else to the table.
    fn locate(&self, problem: String) -> ParseError {
        let value = problem
            .split([' ', ':', ';'])
            .find_map(|word| self.fields.get(word));
        (
            value.map_or(self.start, |value| value.span().start),
            problem,
        )
    }
}

impl QueueState {
    fn set(&mut self, key: &str, value: &Value) -> Result<(), String> {
        if key == "paused" {
            self.paused = parse_flag(&text_of(value))
                .ok_or_else(|| format!("paused = {value}: must be true or false"))?;
            return Ok(());
        }

        let setting = find_address_setting(key)
            .map_err(|problem| problem.replacen("address setting", "setting", 1))?;
        if self.own.get(setting.name).is_some() {
            return Err(format!("{key}: {REPEATED}"));
        }

        let invalid = |rule| format!("{key} = {value}: {rule}");
        crate::values::require_unit(setting, key, &text_of(value)).map_err(invalid)?;
        let text = parse_setting_value(setting, value).map_err(invalid)?;
        if setting.kind == SettingKind::Queue && !text.is_empty() {
            queue_name(&text)?;
        }
        self.own.set(setting.name, &text)
    }
}

fn queue_name(text: &str) -> Result<String, String> {
    match Address::parse(text).map_err(|error| error.to_string())? {
        Address::Queue(name) if !name.is_temporary() => Ok(name.to_string()),
        _ => Err(format!("{text:?} must name a queue that is not temporary")),
    }
}

fn read_declaration(queue: &str, value: &Value) -> Result<QueueDeclaration, String> {
    let arguments = DeclarationArguments::deserialize(value).map_err(|error| error.to_string())?;
    let declaration = arguments.read().map_err(|problem| problem.detail)?;
    let (normalized, _) = declaration.normalized(queue)?;
    Ok(normalized)
}

fn topic_pattern(text: &str) -> Result<Pattern, String> {
    let address = Address::parse(text).map_err(|error| error.to_string())?;
    Ok(Pattern::of_topic(address.name()))
}
