//! Builds a message from JSON (`docs/reference/message-json.md`).
//!
//! JSON has fewer types than AMQP. If there is an original, whatever still reads the same is copied
//! from it.

use super::{DEFAULT_PRIORITY, Object, body_json, head_json, key_text, value_json};
use crate::json_size;
use crate::values::{ambiguity, parse_field_duration};
use base64::prelude::{BASE64_STANDARD, Engine};
use packhorse_amqp10::codec::{self, Data, Map, MessageId, Properties, Value, ValueWriter};
use packhorse_amqp10::message::{
    BodySection, Header, MessageView, Section, write_data, write_sequence, write_value,
};
use packhorse_content::{NewMessage, Original, StoredMessage, lenient_limits};
use packhorse_model::{DeadLetter, QueueName, Reason, SortedMap};
use serde_json::Value as Json;

/// The fields of an export, apart from those of [`Original::ALL`].
const FIELDS: [&str; 22] = [
    "body",
    "properties",
    "annotations",
    "durable",
    "priority",
    "ttl_ms",
    "delay_ms",
    "message_id",
    "correlation_id",
    "to",
    "reply_to",
    "subject",
    "content_type",
    "content_encoding",
    "group_id",
    "user_id",
    "creation_time",
    "absolute_expiry_time",
    "delivery_count",
    "dead_letter",
    "message_format",
    "amqp",
];
/// Fields of a listing that describe a message's place in its queue. They are ignored.
const DESCRIPTIVE: &[&str] = &[
    "headers",
    "sequence",
    "state",
    "bytes",
    "age_ms",
    "attempts",
    "due_in_ms",
    "holder",
    "preview",
    "binary_bytes",
    "truncated",
    "body_base64",
    "retained",
];
/// The original of a message that has none: a header with `durable` set.
const BLANK: &[u8] = b"\x00\x53\x70\xc0\x02\x01\x41";

/// Builds a message from the fields of an export. An error names the field, its value and the rule
/// that it breaks.
pub(crate) fn parse(object: Object) -> Result<NewMessage, String> {
    let mut fields = Fields::new(object)?;
    let base64 = |key| {
        fields.get(key, "base64", None, |json| {
            BASE64_STANDARD.decode(json.as_str()?).ok()
        })
    };
    let amqp = base64("amqp")?;

    let mut originals = Vec::new();
    for original in Original::ALL {
        if let Some(bytes) = base64(original.field)? {
            originals.push((original, bytes));
        }
    }

    let message_format = fields
        .number("message_format", None, u32::MAX)?
        .unwrap_or(0);
    let deliveries = fields
        .number("delivery_count", None, u32::MAX)?
        .unwrap_or(0);
    let mut given = Vec::new();
    if amqp.is_some() {
        given.push("amqp");
    }

    given.extend(originals.iter().map(|(original, _)| original.field));
    if given.len() > 1 {
        return Err(format!(
            "the fields {} exclude each other",
            given.join(" and ")
        ));
    }

    let mut message = match (amqp, originals.pop()) {
        (_, Some((original, bytes))) => fields.apply_to_original((original.import)(bytes)?)?,
        (Some(opaque), _) if message_format != 0 => NewMessage::new(opaque, message_format)?,
        (Some(original), _) => NewMessage::new(fields.apply_to(&original)?, 0)?,
        _ if fields.0.contains_key("body") => {
            NewMessage::new(fields.apply_to(BLANK)?, message_format)?
        }
        _ => return Err("the field body is required".into()),
    };
    message.deliveries = deliveries;
    message.delay_ms = fields.number("delay_ms", None, u64::MAX)?;
    message.dead_letter = fields.get(
        "dead_letter",
        "an object with a known reason and an origin",
        None,
        dead_letter,
    )?;
    Ok(message)
}

/// Returns a copy of a message with other values for some fields. Null removes a field.
pub(crate) fn edit(stored: &StoredMessage<'_>, changes: Object) -> Result<NewMessage, String> {
    let stored = stored.as_amqp10();
    let original = match stored.encoded() {
        Some(encoded) if stored.is_complete() && !stored.head.is_opaque() => encoded,
        _ => {
            let why = "the message is unreadable or has a vendor's format, so it cannot be edited";
            return Err(why.into());
        }
    };

    let mut fields = Fields::new(changes)?;
    let mut message = NewMessage::new(fields.apply_to(&original)?, 0)?;

    // The message has served its original delay.
    message.delay_ms = fields.number("delay_ms", None, u64::MAX)?.or(Some(0));
    Ok(message)
}

/// The JSON fields of a message, all of which have known names.
struct Fields(Object);

impl Fields {
    fn new(object: Object) -> Result<Fields, String> {
        let known = Vec::from_iter(
            FIELDS
                .into_iter()
                .chain(Original::ALL.iter().map(|original| original.field)),
        );
        match object
            .keys()
            .find(|key| !known.contains(&key.as_str()) && !DESCRIPTIVE.contains(&key.as_str()))
        {
            Some(key) => Err(format!(
                "unknown field {key:.100}; expected {}",
                known.join(", ")
            )),
            None => Ok(Fields(object)),
        }
    }

    /// Returns `original` for a missing field, and `None` for null.
    fn get<'a, T>(
        &'a self,
        key: &str,
        rule: &str,
        original: Option<T>,
        parse: impl FnOnce(&'a Json) -> Option<T>,
    ) -> Result<Option<T>, String> {
        match self.0.get(key) {
            None => Ok(original),
            Some(Json::Null) => Ok(None),
            Some(json) => parse(json)
                .map(Some)
                .ok_or_else(|| format!("{key} = {:.100}: must be {rule}", json.to_string())),
        }
    }

    fn number<T: TryFrom<u64> + std::fmt::Display>(
        &self,
        key: &str,
        original: Option<T>,
        max: T,
    ) -> Result<Option<T>, String> {
        if let Some(json) = self.0.get(key)
            && let Some(rule) = ambiguity(key, json)
        {
            return Err(format!("{key} = {:.100}: {rule}", json.to_string()));
        }

        let duration = |json: &Json| {
            if !key.ends_with("_ms") {
                return None;
            }
            parse_field_duration(key, json.as_str()?)
                .ok()?
                .try_into()
                .ok()
        };
        self.get(
            key,
            &format!("a whole number from 0 to {max}"),
            original,
            |json| whole_number(json).or_else(|| duration(json)),
        )
    }

    /// Returns the original if the fields agree with it, and otherwise an edited copy of its AMQP
    /// form.
    fn apply_to_original(&mut self, original: NewMessage) -> Result<NewMessage, String> {
        let Some(converted) = original.to_amqp10() else {
            return Ok(original);
        };
        let edited = self.apply_to(&converted)?;
        if edited == Fields(Object::new()).apply_to(&converted)? {
            Ok(original)
        } else {
            NewMessage::new(edited, 0)
        }
    }

    /// Returns the encoded message `original` with these fields changed.
    fn apply_to(&mut self, original: &[u8]) -> Result<Vec<u8>, String> {
        let view = MessageView::parse(original, &lenient_limits())
            .map_err(|error| format!("amqp is not a message: {error}"))?;

        // Drop the edits that only repeat the original's value. Encoding such a field from JSON
        // could change its AMQP type.
        let original_fields = head_json(&view);
        self.0
            .retain(|key, value| original_fields.get(key) != Some(&*value));

        let layout = view.layout();
        let mut out = Vec::new();
        self.header(view.header())?.encode(&mut out);
        self.put_section(&mut out, Section::MessageAnnotations, &view)?;

        let properties = self.properties(view.properties())?;
        if properties == view.properties() {
            // The bare message has the properties, the application properties and then the body.
            let properties_start = layout.bare_start();
            let properties_end = layout.body_start() - layout.application_properties().len();
            out.extend_from_slice(&original[properties_start..properties_end]);
        } else {
            properties.encode(&mut out);
        }

        self.put_section(&mut out, Section::ApplicationProperties, &view)?;
        match self.0.get("body").filter(|body| **body != body_json(&view)) {
            Some(body) => put_body(&mut out, body, view.body().next())?,
            None => out.extend_from_slice(&original[layout.body_start()..]),
        }
        Ok(out)
    }

    fn header(&self, original: &Header) -> Result<Header, String> {
        let durable = self.get("durable", "true or false", original.durable, Json::as_bool)?;
        Ok(Header {
            durable: durable.or(original.durable),
            priority: self
                .number("priority", original.priority, u8::MAX)?
                .filter(|priority| *priority != DEFAULT_PRIORITY),
            ttl: self.number("ttl_ms", original.ttl, u32::MAX)?,
            ..Header::default()
        })
    }

    fn properties<'a>(&'a self, original: Properties<'a>) -> Result<Properties<'a>, String> {
        let text = |key, original| self.get(key, "a string", original, Json::as_str);
        let symbol = |key, original| {
            self.get(key, "ASCII text", original, |json| {
                json.as_str().filter(|text| text.is_ascii())
            })
        };

        let parse_id = |json: &'a Json| {
            json.as_str()
                .map(MessageId::String)
                .or(json.as_u64().map(MessageId::Ulong))
        };
        let id = |key, original| self.get(key, "a string or a whole number", original, parse_id);
        Ok(Properties {
            message_id: id("message_id", original.message_id)?,
            correlation_id: id("correlation_id", original.correlation_id)?,
            to: text("to", original.to)?,
            reply_to: text("reply_to", original.reply_to)?,
            subject: text("subject", original.subject)?,
            group_id: text("group_id", original.group_id)?,
            user_id: self.get("user_id", "a string", original.user_id, |json| {
                json.as_str().map(str::as_bytes)
            })?,
            content_type: symbol("content_type", original.content_type)?,
            content_encoding: symbol("content_encoding", original.content_encoding)?,
            creation_time: self.number("creation_time", original.creation_time, i64::MAX)?,
            absolute_expiry_time: self.number(
                "absolute_expiry_time",
                original.absolute_expiry_time,
                i64::MAX,
            )?,
            ..original
        })
    }

    /// Writes the message annotations or the application properties.
    fn put_section(
        &self,
        out: &mut Vec<u8>,
        section: Section,
        view: &MessageView<'_>,
    ) -> Result<(), String> {
        let is_annotations = section == Section::MessageAnnotations;
        let (key, original, encoded) = if is_annotations {
            (
                "annotations",
                view.message_annotations(),
                view.message_annotations_bytes(),
            )
        } else {
            (
                "properties",
                view.application_properties(),
                &view.bytes()[view.layout().application_properties()],
            )
        };

        if !self.0.contains_key(key) {
            out.extend_from_slice(encoded);
        } else if let Some(object) = self
            .get(key, "an object", None, Json::as_object)?
            .filter(|map| !map.is_empty())
        {
            codec::put_descriptor(out, section.code().into());
            let put_key = if is_annotations {
                codec::put_symbol
            } else {
                codec::put_string
            };
            put_map(out, object, original, put_key);
        }
        Ok(())
    }
}

fn whole_number<T: TryFrom<u64>>(json: &Json) -> Option<T> {
    // Data frame libraries write a column of integers with gaps as floats.
    let float = json
        .as_f64()
        .filter(|number| *number >= 0.0 && number.fract() == 0.0)
        .map(|number| number as u64);
    json.as_u64()
        .or(float)
        .or_else(|| json.as_str()?.trim().parse().ok())?
        .try_into()
        .ok()
}

fn dead_letter(json: &Json) -> Option<Box<DeadLetter>> {
    Some(Box::new(DeadLetter {
        reason: *Reason::ALL
            .iter()
            .find(|reason| json["reason"] == reason.as_str())?,
        detail: format!("{:.4096}", json["detail"].as_str().unwrap_or_default()),
        address: QueueName::new(json["origin"].as_str()?).ok()?,
        sequence: whole_number(&json["sequence"]).unwrap_or(0),
        deliveries: whole_number(&json["deliveries"]).unwrap_or(0),
        leaving: false,
    }))
}

/// Decodes an object whose only field is `base64`.
fn binary(json: &Json) -> Option<Result<Vec<u8>, base64::DecodeError>> {
    let object = json.as_object()?;
    if object.len() != 1 {
        return None;
    }

    let text = object.get("base64")?.as_str()?;
    Some(BASE64_STANDARD.decode(text))
}

/// Writes the same kind of body as the original, so that its consumer can still read it.
fn put_body(
    out: &mut Vec<u8>,
    body: &Json,
    original: Option<BodySection<'_>>,
) -> Result<(), String> {
    let bytes = binary(body)
        .transpose()
        .map_err(|error| format!("body.base64: {error}"))?;
    let text = || body.as_str().map_or_else(|| body.to_string(), Into::into);

    // Editors show a map or a list as JSON text.
    let structure = || {
        json_size::parse::<Json>(text().as_bytes(), json_size::DOCUMENT_BYTES)
            .map_err(|error| format!("body must be JSON, like the original: {error}"))
    };
    match (original, bytes) {
        (Some(BodySection::Value(value)), None) if value.as_str().is_some() => {
            write_value(out, |out| codec::put_string(out, &text()))
        }
        (Some(BodySection::Value(value)), None)
            if matches!(value.data(), Data::Map(_) | Data::List(_)) =>
        {
            let body = structure()?;
            write_value(out, |out| put_value(out, &body, Some(value)));
        }
        (Some(BodySection::Value(value)), _) => {
            write_value(out, |out| put_value(out, body, Some(value)))
        }
        (_, Some(bytes)) => write_data(out, &bytes),
        (Some(BodySection::Data(_)), None) => write_data(out, text().as_bytes()),
        (Some(BodySection::Sequence(list)), None) => {
            let Json::Array(items) = structure()? else {
                return Err("body must be a list, like the original".into());
            };
            write_sequence(out, |writer| put_items(writer, &items, list.iter()));
        }
        (None, None) => write_value(out, |out| put_value(out, body, None)),
    }
    Ok(())
}

fn put_items<'a>(
    list: &mut ValueWriter<'_>,
    items: &[Json],
    mut originals: impl Iterator<Item = Value<'a>>,
) {
    for item in items.iter() {
        put_value(list.next(), item, originals.next());
    }
}

fn put_map(
    out: &mut Vec<u8>,
    object: &Object,
    original: Option<Map<'_>>,
    put_key: fn(&mut Vec<u8>, &str),
) {
    let originals: SortedMap<_, _> = original
        .unwrap_or_default()
        .iter()
        .map(|pair| (key_text(&pair.0), pair))
        .collect();
    ValueWriter::map(out, |map| {
        for (key, json) in object {
            let original = originals.get(key);
            match original {
                Some((key, _)) => codec::put_value(map.next(), key),
                None => put_key(map.next(), key),
            }
            put_value(map.next(), json, original.map(|(_, value)| *value));
        }
    });
}

/// Writes a value with the type of the original if it fits.
fn put_value(out: &mut Vec<u8>, json: &Json, original: Option<Value<'_>>) {
    if let Some(same) = original.filter(|original| value_json(original) == *json) {
        return codec::put_value(out, &same);
    }
    if let Some(Ok(bytes)) = binary(json) {
        return codec::put_binary(out, &bytes);
    }

    let original = original.unwrap_or(Value::NULL);
    if put_like(out, json, original.data()).is_some() {
        return;
    }

    match json {
        Json::Null => codec::put_null(out),
        Json::Bool(flag) => codec::put_boolean(out, *flag),
        Json::String(text) => codec::put_string(out, text),
        Json::Number(_) => {
            let narrowest = [
                Data::Int(0),
                Data::Long(0),
                Data::Ulong(0),
                Data::Double(0.0),
            ];
            narrowest
                .into_iter()
                .find_map(|kind| put_like(out, json, kind))
                .expect("every JSON number is a double");
        }
        Json::Array(items) => ValueWriter::list(out, |list| {
            put_items(
                list,
                items,
                original.as_list().into_iter().flat_map(|list| list.iter()),
            )
        }),
        Json::Object(object) => put_map(out, object, original.as_map(), codec::put_string),
    }
}

/// Writes a scalar with the type of `model`, unless it does not fit. A number may be given as a
/// string.
fn put_like(out: &mut Vec<u8>, json: &Json, model: Data<'_>) -> Option<()> {
    let text = match json {
        Json::String(text) => text,
        Json::Number(number) => &number.to_string(),
        _ => return None,
    };

    match model {
        Data::Boolean(_) => codec::put_boolean(out, text.parse().ok()?),
        Data::Ubyte(_) => codec::put_ubyte(out, text.parse().ok()?),
        Data::Ushort(_) => codec::put_ushort(out, text.parse().ok()?),
        Data::Uint(_) => codec::put_uint(out, text.parse().ok()?),
        Data::Ulong(_) => codec::put_ulong(out, text.parse().ok()?),
        Data::Byte(_) => codec::put_byte(out, text.parse().ok()?),
        Data::Short(_) => codec::put_short(out, text.parse().ok()?),
        Data::Int(_) => codec::put_int(out, text.parse().ok()?),
        Data::Long(_) => codec::put_long(out, text.parse().ok()?),
        Data::Float(_) => codec::put_float(out, text.parse().ok()?),
        Data::Double(_) => codec::put_double(out, text.parse().ok()?),
        Data::Timestamp(_) => codec::put_timestamp(out, text.parse().ok()?),
        Data::Binary(_) => codec::put_binary(out, json.as_str()?.as_bytes()),
        Data::Symbol(_) if text.is_ascii() => codec::put_symbol(out, json.as_str()?),
        _ => return None,
    }
    Some(())
}
