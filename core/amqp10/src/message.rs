//! A view of a delivery's message: the locations of its sections, and access to those before the
//! body.
//!
//! Parsing takes one pass and copies nothing, so the bare message and the footer are forwarded byte
//! for byte. It also works on a prefix, because a large message is routed long before its last byte
//! arrives; [`BodyScan`] checks the rest as it streams in. This module does not decide what a value
//! means to a queue.

mod annotations;
mod body;
mod data;
mod keys;

use alloc::vec::Vec;
use core::ops::Range;

use crate::codec::cursor::{self, Bounds, Cursor, Descriptor};
use crate::codec::{DecodeError, Fault, Map, Properties, Value};
use crate::limits::Limits;

pub use crate::codec::{Header, MessageId};
pub use annotations::{merge_annotations, write_annotations};
pub use body::{BodyScan, BodySection, write_data, write_sequence, write_value};
pub use data::DataDecoder;
use keys::Keys;

/// A section of a message.
//= amqp10 3.2
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Section {
    /// Delivery instructions for intermediaries.
    Header,
    /// Annotations for the next hop only.
    DeliveryAnnotations,
    /// Annotations that travel all the way to the receiver.
    MessageAnnotations,
    /// The standard properties, with which the bare message begins.
    Properties,
    /// The application's properties.
    ApplicationProperties,
    /// A body of bytes; may repeat.
    Data,
    /// A body of lists; may repeat.
    Sequence,
    /// A body of one value.
    Value,
    /// Data that can be computed only from the complete bare message.
    Footer,
}

impl Section {
    /// Its name in the standard.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Header => "header",
            Self::DeliveryAnnotations => "delivery-annotations",
            Self::MessageAnnotations => "message-annotations",
            Self::Properties => "properties",
            Self::ApplicationProperties => "application-properties",
            Self::Data => "data",
            Self::Sequence => "amqp-sequence",
            Self::Value => "amqp-value",
            Self::Footer => "footer",
        }
    }

    /// Its numeric descriptor.
    #[must_use]
    pub fn code(self) -> u8 {
        // The variants are in the order of their descriptors.
        0x70 + self as u8
    }

    /// Recognizes the usual encoding of a section's descriptor: `0x00 0x53 code`.
    #[inline]
    fn of_short(bytes: &[u8]) -> Option<Self> {
        let &[cursor::DESCRIBED, cursor::ULONG8, code, ..] = bytes else {
            return None;
        };
        Some(match code {
            0x70 => Self::Header,
            0x71 => Self::DeliveryAnnotations,
            0x72 => Self::MessageAnnotations,
            0x73 => Self::Properties,
            0x74 => Self::ApplicationProperties,
            0x75 => Self::Data,
            0x76 => Self::Sequence,
            0x77 => Self::Value,
            0x78 => Self::Footer,
            _ => return None,
        })
    }

    /// The section of any descriptor.
    #[inline]
    fn of(descriptor: Descriptor<'_>) -> Result<Self, DecodeError> {
        Ok(match descriptor {
            Descriptor::Code(0x70) | Descriptor::Symbol("amqp:header:list") => Self::Header,
            Descriptor::Code(0x71) | Descriptor::Symbol("amqp:delivery-annotations:map") => {
                Self::DeliveryAnnotations
            }
            Descriptor::Code(0x72) | Descriptor::Symbol("amqp:message-annotations:map") => {
                Self::MessageAnnotations
            }
            Descriptor::Code(0x73) | Descriptor::Symbol("amqp:properties:list") => Self::Properties,
            Descriptor::Code(0x74) | Descriptor::Symbol("amqp:application-properties:map") => {
                Self::ApplicationProperties
            }
            Descriptor::Code(0x75) | Descriptor::Symbol("amqp:data:binary") => Self::Data,
            Descriptor::Code(0x76) | Descriptor::Symbol("amqp:amqp-sequence:list") => {
                Self::Sequence
            }
            Descriptor::Code(0x77) | Descriptor::Symbol("amqp:amqp-value:*") => Self::Value,
            Descriptor::Code(0x78) | Descriptor::Symbol("amqp:footer:map") => Self::Footer,
            _ => {
                return Err(DecodeError::UnknownSection {
                    code: descriptor.code(),
                });
            }
        })
    }

    /// Whether it belongs to the body.
    #[must_use]
    pub fn is_body(self) -> bool {
        matches!(self, Self::Data | Self::Sequence | Self::Value)
    }

    /// Checks that the section may follow `last`.
    fn follows(self, last: Option<Section>) -> Result<(), DecodeError> {
        let Some(last) = last else { return Ok(()) };
        let fits = match (last, self) {
            (Self::Data, Self::Data) | (Self::Sequence, Self::Sequence) => true,
            _ => last < self && !(last.is_body() && self.is_body()),
        };
        if fits {
            Ok(())
        } else {
            Err(DecodeError::SectionOrder {
                section: self.name(),
                after: last.name(),
            })
        }
    }
}

/// The byte range of a section, including its descriptor.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Span {
    start: u32,
    end: u32,
    /// The start of the list or map that follows the descriptor.
    value: u32,
}

impl Span {
    fn range(self) -> Range<usize> {
        self.start as usize..self.end as usize
    }

    #[inline]
    fn is_present(self) -> bool {
        self.end > 0
    }

    fn value(self) -> Range<usize> {
        self.value as usize..self.end as usize
    }
}

/// The section offsets and the header of a message: a [`MessageView`] without the bytes. It can be
/// stored and later combined with the same bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Layout {
    /// The header, every field as sent; all `None` without a header section.
    pub header: Header,
    /// Whether there is a header section.
    pub has_header: bool,
    has_group: bool,
    delivery_annotations: Span,
    message_annotations: Span,
    properties: Span,
    has_expiry_time: bool,
    application_properties: Span,
    /// Where properties, application-properties, body or footer begin, whichever comes first.
    bare: u32,
    /// Where the body, or the footer, begins.
    body: u32,
    /// The kind of the first body section, once its first bytes have arrived.
    body_kind: Option<Section>,
    /// Where a trailing footer begins (the end, if there is none), once all bytes were seen.
    footer: Option<u64>,
}

impl Layout {
    /// The view of the bytes that this layout was made from.
    #[must_use]
    pub fn view<'a>(&self, bytes: &'a [u8]) -> MessageView<'a> {
        MessageView {
            bytes,
            layout: *self,
        }
    }

    /// Returns the offset at which the forwarded part begins: the message-annotations, or whatever
    /// follows them. The header and the delivery-annotations apply to one hop only.
    #[must_use]
    pub fn content_start(&self) -> usize {
        let annotations = self.message_annotations();
        if annotations.is_empty() {
            self.bare as usize
        } else {
            annotations.start
        }
    }

    /// Where the bare message begins: offset from the start of the message.
    #[must_use]
    pub fn bare_start(&self) -> usize {
        self.bare as usize
    }

    /// Where the body begins: offset from the start of the message.
    #[must_use]
    pub fn body_start(&self) -> usize {
        self.body as usize
    }

    /// Returns the range of the message-annotations section with its descriptor, which is empty if
    /// there is none.
    #[must_use]
    pub fn message_annotations(&self) -> Range<usize> {
        self.message_annotations.range()
    }

    /// Returns the range of the application-properties section with its descriptor, which is empty
    /// if there is none.
    #[must_use]
    pub fn application_properties(&self) -> Range<usize> {
        self.application_properties.range()
    }

    /// Whether the properties were checked and have a `group-id`.
    #[must_use]
    pub fn has_group(&self) -> bool {
        self.has_group
    }

    /// Returns the kind of the body, or `None` if there is no body or its first bytes have not
    /// arrived.
    #[must_use]
    pub fn body_kind(&self) -> Option<Section> {
        self.body_kind
    }

    /// Whether the properties were checked and have an `absolute-expiry-time`.
    #[must_use]
    pub fn has_expiry_time(&self) -> bool {
        self.has_expiry_time
    }

    /// Whether the message was seen, and checked, to its end.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.footer.is_some()
    }
}

/// A message, or the first part of one that holds all sections before the body.
#[derive(Clone, Copy, Debug)]
pub struct MessageView<'a> {
    bytes: &'a [u8],
    layout: Layout,
}

/// The next section of a message.
struct Next {
    section: Section,
    /// The offset of the value that follows the descriptor.
    value: usize,
}

impl<'a> MessageView<'a> {
    /// Reads a whole message.
    ///
    /// # Errors
    /// What is wrong with it: [`DecodeError::condition`] is `amqp:decode-error`, or
    /// `amqp:resource-limit-exceeded` when what stands before the body is larger than
    /// [`Limits::message_head_bytes`].
    //= amqp10 3.2
    #[inline]
    pub fn parse(bytes: &'a [u8], limits: &Limits) -> Result<Self, DecodeError> {
        match Self::parse_prefix(bytes, Some(bytes.len() as u64), limits)? {
            Some(view) => Ok(view),
            // The message is complete, so truncation is an error and not a reason to wait.
            None => Err(DecodeError::Value {
                what: "message",
                fault: Fault::Truncated { needed: 1, left: 0 },
            }),
        }
    }

    /// Parses the start of a message. `total` is its length, if the delivery's last frame has
    /// arrived. Returns `None` if the sections before the body are incomplete; call it again with
    /// more bytes. The body is checked only if the whole message is present. Otherwise pass all
    /// bytes from [`Layout::body_start`] on to [`MessageView::body_scan`].
    ///
    /// # Errors
    /// As [`MessageView::parse`].
    pub fn parse_prefix(
        bytes: &'a [u8],
        total: Option<u64>,
        limits: &Limits,
    ) -> Result<Option<Self>, DecodeError> {
        let whole = total.is_some_and(|total| total <= bytes.len() as u64);
        if whole && bytes.is_empty() {
            return Err(DecodeError::EmptyMessage);
        }

        let mut layout = Layout::default();
        let mut last = None;
        let mut at = 0usize;
        let mut bare = None;
        loop {
            if at == bytes.len() {
                if whole {
                    break;
                }
                return Self::need_more(bytes, limits);
            }
            let Some(next) = Self::next_section(bytes, at, whole)? else {
                return Self::need_more(bytes, limits);
            };

            next.section.follows(last)?;
            // Sections compare in the order in which a message must have them.
            let is_past_annotations = next.section >= Section::Properties;
            if is_past_annotations && bare.is_none() {
                bare = Some(at);
            }
            let is_body_or_footer = next.section >= Section::Data;
            if is_body_or_footer {
                layout.body_kind = match next.section {
                    Section::Footer => {
                        body::kind_after_footer(bytes.get(at..).unwrap_or_default(), limits)
                    }
                    section => Some(section),
                };
                break;
            }

            let Some(end) = Self::section_end(bytes, &next, whole, limits)? else {
                return Self::need_more(bytes, limits);
            };
            let span = Span {
                start: at as u32,
                end: end as u32,
                value: next.value as u32,
            };
            let value = bytes.get(span.value()).unwrap_or_default();
            layout.check_head_section(next.section, span, value, limits)?;

            last = Some(next.section);
            at = end;
        }

        if at > limits.message_head_bytes as usize {
            return Err(DecodeError::HeadTooLarge {
                limit: limits.message_head_bytes,
            });
        }

        layout.body = at as u32;
        layout.bare = bare.unwrap_or(at) as u32;
        if whole {
            layout.footer = Some(body::check(bytes, at, last, limits)? as u64);
        }
        Ok(Some(Self { bytes, layout }))
    }

    /// As [`MessageView::stored`], for a whole message whose body is needed too. Only that is
    /// checked again.
    ///
    /// # Errors
    /// As [`MessageView::parse`].
    #[inline]
    pub fn stored_whole(bytes: &'a [u8], limits: &Limits) -> Result<Self, DecodeError> {
        let mut view = Self::stored(bytes);
        if view.layout.body_kind.is_none() {
            return Self::parse(bytes, limits);
        }

        let footer = body::check(bytes, view.layout.body as usize, None, limits)?;
        view.layout.footer = Some(footer as u64);
        Ok(view)
    }

    /// Locates the annotations and properties of a message that was checked before, without
    /// checking them again. A section that is cut short is left out, with all that follows it. The
    /// header is not read.
    #[must_use]
    pub fn stored(bytes: &'a [u8]) -> Self {
        let mut layout = Layout::default();
        let limits = Limits {
            message_head_bytes: u32::MAX,
            ..Limits::default()
        };

        // `layout.body` advances past each section, and so ends up at the start of the body.
        while let Ok(Some(next)) = Self::next_section(bytes, layout.body as usize, false) {
            let span = match next.section {
                Section::Header => &mut Span::default(),
                Section::DeliveryAnnotations => &mut layout.delivery_annotations,
                Section::MessageAnnotations => &mut layout.message_annotations,
                Section::Properties => &mut layout.properties,
                Section::ApplicationProperties => &mut layout.application_properties,
                section => {
                    layout.body_kind = section.is_body().then_some(section);
                    break;
                }
            };

            let Ok(Some(end)) = Self::section_end(bytes, &next, false, &limits) else {
                break;
            };
            *span = Span {
                start: layout.body,
                end: end as u32,
                value: next.value as u32,
            };
            layout.body = end as u32;
            if next.section < Section::Properties {
                layout.bare = layout.body;
            }
        }
        Self { bytes, layout }
    }

    /// Asks for more bytes, or fails if the size limit for the sections before the body is already
    /// reached.
    fn need_more(bytes: &[u8], limits: &Limits) -> Result<Option<Self>, DecodeError> {
        if bytes.len() > limits.message_head_bytes as usize {
            return Err(DecodeError::HeadTooLarge {
                limit: limits.message_head_bytes,
            });
        }
        Ok(None)
    }

    /// Reads a section's descriptor. Returns `None` if it is incomplete.
    #[inline(always)]
    fn next_section(bytes: &[u8], at: usize, whole: bool) -> Result<Option<Next>, DecodeError> {
        let rest = bytes.get(at..).unwrap_or_default();
        if let Some(section) = Section::of_short(rest) {
            return Ok(Some(Next {
                section,
                value: at + 3,
            }));
        }
        Self::next_section_long(bytes, at, whole)
    }

    /// As [`Self::next_section`], for a descriptor that is not in its shortest form.
    #[cold]
    fn next_section_long(
        bytes: &[u8],
        at: usize,
        whole: bool,
    ) -> Result<Option<Next>, DecodeError> {
        let to_error = |fault| DecodeError::Value {
            what: "message section",
            fault,
        };

        let mut cursor = Cursor::new(bytes.get(at..).unwrap_or_default());
        let descriptor = match section_descriptor(&mut cursor) {
            Ok(descriptor) => descriptor,
            Err(Fault::Truncated { .. }) if !whole => return Ok(None),
            Err(fault) => return Err(to_error(fault)),
        };
        Ok(Some(Next {
            section: Section::of(descriptor)?,
            value: bytes.len() - cursor.rest().len(),
        }))
    }

    /// Returns the end of a list or map section, from its size field alone, or `None` if that end
    /// has not arrived.
    #[inline(always)]
    fn section_end(
        bytes: &[u8],
        next: &Next,
        whole: bool,
        limits: &Limits,
    ) -> Result<Option<usize>, DecodeError> {
        let to_error = |fault| DecodeError::Value {
            what: next.section.name(),
            fault,
        };

        let mut cursor = Cursor::new(bytes.get(next.value..).unwrap_or_default());
        let size = match list_or_map_size(&mut cursor) {
            Ok(size) => size,
            Err(Fault::Truncated { .. }) if !whole => return Ok(None),
            Err(fault) => return Err(to_error(fault)),
        };

        let start = (bytes.len() - cursor.rest().len()) as u64;
        let end = start + size;
        if end > u64::from(limits.message_head_bytes) {
            return Err(DecodeError::HeadTooLarge {
                limit: limits.message_head_bytes,
            });
        }

        if end <= bytes.len() as u64 {
            Ok(Some(end as usize))
        } else if whole {
            Err(to_error(Fault::Truncated {
                needed: size,
                left: bytes.len() as u64 - start,
            }))
        } else {
            Ok(None)
        }
    }

    /// All bytes: of the message, or of the prefix that was given.
    #[must_use]
    pub fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// Where the sections are.
    #[must_use]
    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// The header, every field as sent; all `None` without a header section.
    #[must_use]
    pub fn header(&self) -> &Header {
        &self.layout.header
    }

    /// The delivery-annotations, if there are any.
    #[must_use]
    #[inline]
    pub fn delivery_annotations(&self) -> Option<Map<'a>> {
        self.map(self.layout.delivery_annotations)
    }

    /// The message-annotations, if there are any.
    #[must_use]
    #[inline]
    pub fn message_annotations(&self) -> Option<Map<'a>> {
        self.map(self.layout.message_annotations)
    }

    /// The application-properties, if there are any.
    #[must_use]
    #[inline]
    pub fn application_properties(&self) -> Option<Map<'a>> {
        self.map(self.layout.application_properties)
    }

    /// The footer, if there is one and the message is whole.
    #[must_use]
    pub fn footer(&self) -> Option<Map<'a>> {
        // Some clients send the footer before the body.
        self.footer_at(self.layout.footer? as usize)
            .or_else(|| self.footer_at(self.layout.body as usize))
    }

    fn footer_at(&self, start: usize) -> Option<Map<'a>> {
        let mut cursor = Cursor::new(self.bytes.get(start..)?);
        let descriptor = section_descriptor(&mut cursor).ok()?;
        if Section::of(descriptor).ok()? != Section::Footer {
            return None;
        }
        trusted(cursor.rest())?.as_map()
    }

    /// Decodes the properties, again on each call. All fields are `None` if there is no such
    /// section.
    #[must_use]
    pub fn properties(&self) -> Properties<'a> {
        self.bytes
            .get(self.layout.properties.value())
            .filter(|bytes| !bytes.is_empty())
            .and_then(|bytes| {
                Properties::read_fields(&mut Cursor::new(bytes), Bounds::TRUSTED).ok()
            })
            .unwrap_or_default()
    }

    /// The message-annotation under the symbol `key`.
    #[must_use]
    pub fn message_annotation(&self, key: &str) -> Option<Value<'a>> {
        self.message_annotations()?.get(key)
    }

    /// The application-property of name `key`.
    #[must_use]
    pub fn application_property(&self, key: &str) -> Option<Value<'a>> {
        self.application_properties()?.get(key)
    }

    /// Returns the encoded message-annotations section with its descriptor, which is empty if there
    /// is none.
    #[must_use]
    pub fn message_annotations_bytes(&self) -> &'a [u8] {
        self.bytes
            .get(self.layout.message_annotations.range())
            .unwrap_or_default()
    }

    /// Returns the bare message, from the properties to the body. For a prefix, that is the part
    /// which has arrived, and may include part of the footer. A footer that was sent before the
    /// body is included.
    #[must_use]
    pub fn bare(&self) -> &'a [u8] {
        let end = self
            .layout
            .footer
            .map_or(self.bytes.len(), |footer| footer as usize);
        self.bytes
            .get(self.layout.bare as usize..end)
            .unwrap_or_default()
    }

    /// Returns the bare message and the footer, which are forwarded unchanged.
    #[must_use]
    pub fn bare_and_footer(&self) -> &'a [u8] {
        self.bytes
            .get(self.layout.bare as usize..)
            .unwrap_or_default()
    }

    /// Returns the body sections in order. For a prefix, these are the complete ones.
    pub fn body(&self) -> impl Iterator<Item = BodySection<'a>> + use<'a> {
        body::sections(
            self.bytes
                .get(self.layout.body as usize..)
                .unwrap_or_default(),
        )
    }

    /// Returns a scanner that checks the body of an incomplete message as it streams in.
    #[must_use]
    pub fn body_scan(&self, limits: &Limits) -> BodyScan {
        let last = self.layout.last_head_section();
        BodyScan::after(u64::from(self.layout.body), last, limits)
    }

    #[inline]
    fn map(&self, span: Span) -> Option<Map<'a>> {
        if !span.is_present() {
            return None;
        }
        trusted(self.bytes.get(span.value())?)?.as_map()
    }
}

impl Layout {
    /// Returns the last section before the body.
    fn last_head_section(&self) -> Option<Section> {
        if self.application_properties.is_present() {
            Some(Section::ApplicationProperties)
        } else if self.properties.is_present() {
            Some(Section::Properties)
        } else if self.message_annotations.is_present() {
            Some(Section::MessageAnnotations)
        } else if self.delivery_annotations.is_present() {
            Some(Section::DeliveryAnnotations)
        } else if self.has_header {
            Some(Section::Header)
        } else {
            None
        }
    }

    /// Checks one section before the body, and records its location.
    fn check_head_section(
        &mut self,
        section: Section,
        span: Span,
        value: &[u8],
        limits: &Limits,
    ) -> Result<(), DecodeError> {
        let parsed = Bounds::parsed(limits);
        match section {
            Section::Header => {
                self.header =
                    exactly(value, section, |cursor| Header::read_fields(cursor, parsed))?;
                self.has_header = true;
            }

            Section::DeliveryAnnotations => {
                keys::check(value, section, Keys::Annotations, Bounds::skipped(limits))?;
                self.delivery_annotations = span;
            }
            Section::MessageAnnotations => {
                keys::check(value, section, Keys::Annotations, parsed)?;
                self.message_annotations = span;
            }

            // Some clients always send the section, even without any field.
            Section::Properties if value == [cursor::LIST0] => self.properties = span,
            Section::Properties => {
                let properties = exactly(value, section, |cursor| {
                    Properties::read_fields(cursor, parsed)
                })?;
                self.has_expiry_time = properties.absolute_expiry_time.is_some();
                self.has_group = properties.group_id.is_some();
                self.properties = span;
            }

            _ => {
                keys::check(value, section, Keys::Properties, parsed)?;
                self.application_properties = span;
            }
        }

        Ok(())
    }
}

/// Reads a section that must fill its bytes.
fn exactly<'a, T>(
    value: &'a [u8],
    section: Section,
    read: impl FnOnce(&mut Cursor<'a>) -> Result<T, DecodeError>,
) -> Result<T, DecodeError> {
    let mut cursor = Cursor::new(value);
    let read = read(&mut cursor)?;
    if cursor.is_empty() {
        Ok(read)
    } else {
        Err(DecodeError::Value {
            what: section.name(),
            fault: Fault::SizeMismatch,
        })
    }
}

/// Reads the constructor and the size field of a list or map.
#[inline]
fn list_or_map_size(cursor: &mut Cursor<'_>) -> Result<u64, Fault> {
    match cursor.u8()? {
        cursor::LIST0 => Ok(0),
        code @ (cursor::LIST8 | cursor::MAP8 | cursor::LIST32 | cursor::MAP32) => {
            cursor.length(cursor::is_wide(code)).map(u64::from)
        }
        constructor => Err(Fault::WrongType {
            expected: "list or map",
            constructor,
        }),
    }
}

/// Reads the descriptor that each section begins with.
fn section_descriptor<'a>(cursor: &mut Cursor<'a>) -> Result<Descriptor<'a>, Fault> {
    match cursor.u8()? {
        cursor::DESCRIBED => cursor.descriptor(),
        constructor => Err(Fault::WrongType {
            expected: "described",
            constructor,
        }),
    }
}

/// A view of bytes that were checked before.
fn trusted(bytes: &[u8]) -> Option<Value<'_>> {
    if bytes.is_empty() {
        return None;
    }
    Value::read(&mut Cursor::new(bytes), Bounds::TRUSTED).ok()
}

/// Writes a header section in its shortest form; nothing at all when every field is `None`.
//= amqp10 3.2.1
#[inline]
pub fn write_header(
    out: &mut Vec<u8>,
    durable: Option<bool>,
    priority: Option<u8>,
    ttl: Option<u32>,
    first_acquirer: Option<bool>,
    delivery_count: Option<u32>,
) {
    let header = Header {
        durable,
        priority,
        ttl,
        first_acquirer,
        delivery_count,
    };
    if header != Header::default() {
        header.encode(out);
    }
}

#[cfg(test)]
mod footer_tests;
#[cfg(test)]
mod tests;
