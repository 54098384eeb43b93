//! The body and footer of a message: validated in full if they are in memory, scanned by their
//! sizes if they stream in, and encoded. The contents of binaries and strings are never inspected.

use alloc::vec::Vec;

use super::keys::{self, Keys};
use super::{Section, section_descriptor};
use crate::codec::cursor::{self, Bounds, Cursor, fixed_width};
use crate::codec::{DecodeError, Fault, List, Value, ValueWriter, put_binary, put_descriptor};
use crate::limits::Limits;

/// A section of a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BodySection<'a> {
    /// Bytes.
    Data(&'a [u8]),
    /// A list.
    Sequence(List<'a>),
    /// A value. Invalid text in it is returned as null.
    Value(Value<'a>),
}

/// Checks the order of sections. The footer may come directly before the body, where rhea writes
/// it.
#[derive(Clone, Copy, Debug)]
struct Order {
    last: Option<Section>,
    /// A footer came before any body section.
    early_footer: bool,
}

impl Order {
    fn after(last: Option<Section>) -> Self {
        Self {
            last,
            early_footer: false,
        }
    }

    #[inline(always)]
    fn push(&mut self, section: Section) -> Result<(), DecodeError> {
        let last = self.last.replace(section);
        if self.early_footer || section == Section::Footer {
            self.check_near_footer(section, last)
        } else {
            section.follows(last)
        }
    }

    /// Checks a footer, or a section after an early footer. Only body sections may follow an early
    /// footer.
    #[cold]
    fn check_near_footer(
        &mut self,
        section: Section,
        last: Option<Section>,
    ) -> Result<(), DecodeError> {
        if !self.early_footer {
            self.early_footer = !last.is_some_and(Section::is_body);
            section.follows(last)
        } else if section.is_body() {
            section.follows(last.filter(|last| last.is_body()))
        } else {
            section.follows(Some(Section::Footer))
        }
    }
}

/// Checks everything from `at` on: body sections and footer. Returns where a trailing footer
/// begins, or the end.
#[inline]
pub(super) fn check(
    bytes: &[u8],
    at: usize,
    last: Option<Section>,
    limits: &Limits,
) -> Result<usize, DecodeError> {
    if is_single_binary_or_string(bytes.get(at..).unwrap_or_default()) {
        return Ok(bytes.len());
    }
    check_sections(bytes, at, last, limits)
}

/// Returns whether `body` is exactly one section with a binary or a string, as most bodies are. Such
/// a body is valid after any of the sections that precede a body.
#[inline]
fn is_single_binary_or_string(body: &[u8]) -> bool {
    let Some((&[.., constructor], value)) = body.split_first_chunk::<4>() else {
        return false;
    };
    let is_allowed = matches!(
        (Section::of_short(body), constructor),
        (
            Some(Section::Data | Section::Value),
            cursor::BINARY8 | cursor::BINARY32
        ) | (Some(Section::Value), cursor::STRING8 | cursor::STRING32)
    );

    let mut value = Cursor::new(value);
    is_allowed && value.variable(cursor::is_wide(constructor)).is_ok() && value.is_empty()
}

/// As [`check`], for any body.
fn check_sections(
    bytes: &[u8],
    at: usize,
    last: Option<Section>,
    limits: &Limits,
) -> Result<usize, DecodeError> {
    let bounds = Bounds::skipped(limits);
    let mut order = Order::after(last);
    let mut cursor = Cursor::new(bytes.get(at..).unwrap_or_default());

    while !cursor.is_empty() {
        let start = bytes.len() - cursor.rest().len();
        let descriptor = section_descriptor(&mut cursor).map_err(|fault| DecodeError::Value {
            what: "message section",
            fault,
        })?;
        let section = Section::of(descriptor)?;
        order.push(section)?;

        let to_error = |fault| DecodeError::Value {
            what: section.name(),
            fault,
        };
        constructor_fits(section, cursor.peek()).map_err(to_error)?;
        let value = cursor.value(bounds).map_err(to_error)?;
        if section == Section::Footer {
            keys::check(value, section, Keys::Footer, bounds)?;
            if cursor.is_empty() {
                return Ok(start);
            }
        }
    }
    Ok(bytes.len())
}

/// Returns the kind of the body section that follows the footer at the start of `bytes`.
#[cold]
pub(super) fn kind_after_footer(bytes: &[u8], limits: &Limits) -> Option<Section> {
    let mut cursor = Cursor::new(bytes);
    section_descriptor(&mut cursor).ok()?;
    cursor.value(Bounds::skipped(limits)).ok()?;
    Section::of(section_descriptor(&mut cursor).ok()?)
        .ok()
        .filter(|section| section.is_body())
}

/// Checks that a section's value may begin with this constructor. If there is none, the reader
/// reports that later.
fn constructor_fits(section: Section, constructor: Option<u8>) -> Result<(), Fault> {
    let Some(constructor) = constructor else {
        return Ok(());
    };
    let (expected, fits) = match section {
        Section::Data => (
            "binary",
            matches!(constructor, cursor::BINARY8 | cursor::BINARY32),
        ),
        Section::Value => return Ok(()),
        Section::Header | Section::Properties | Section::Sequence => (
            "list",
            matches!(constructor, cursor::LIST0 | cursor::LIST8 | cursor::LIST32),
        ),
        _ => ("map", matches!(constructor, cursor::MAP8 | cursor::MAP32)),
    };

    if fits {
        Ok(())
    } else {
        Err(Fault::WrongType {
            expected,
            constructor,
        })
    }
}

/// The complete body sections at the start of `bytes`, which were checked before as far as they are
/// complete.
pub(super) fn sections<'a>(bytes: &'a [u8]) -> impl Iterator<Item = BodySection<'a>> + use<'a> {
    let mut cursor = Cursor::new(bytes);
    core::iter::from_fn(move || {
        let mut section = Section::of(section_descriptor(&mut cursor).ok()?).ok()?;
        if section == Section::Footer {
            cursor.value(Bounds::TRUSTED).ok()?;
            section = Section::of(section_descriptor(&mut cursor).ok()?).ok()?;
        }

        let value = Value::read(&mut cursor, Bounds::TRUSTED).ok()?;
        match section {
            Section::Data => value.as_binary().map(BodySection::Data),
            Section::Sequence => value.as_list().map(BodySection::Sequence),
            Section::Value => Some(BodySection::Value(value)),
            _ => None,
        }
    })
}

/// Checks the sections of a message as they stream in: their order, their constructors and that
/// their sizes add up. The contents of a list, map or array are skipped by size. It buffers at most
/// 64 bytes.
///
/// [`MessageView::body_scan`](super::MessageView::body_scan) creates a scan that continues after
/// the sections before the body, which the view has checked more thoroughly. [`BodyScan::new`]
/// creates one that starts at the first byte.
#[derive(Clone, Debug)]
pub struct BodyScan {
    /// Offset in the message of the next byte to come, or of the first byte in `held`.
    offset: u64,
    /// The start of a section whose size cannot be read yet.
    held: [u8; HELD],
    held_len: u8,
    /// Bytes of the current section that remain to be skipped.
    skip: u64,
    order: Order,
    /// The section whose descriptor has been read, but not yet the size of its value.
    inside: Option<Section>,
    /// Descriptors in front of the value.
    depth: u8,
    max_depth: u8,
    footer: Option<u64>,
}

/// Larger than the longest section descriptor, and than the constructor, size and count of any
/// value.
const HELD: usize = 64;

impl BodyScan {
    /// A scan from a message's first byte on.
    #[must_use]
    pub fn new(limits: &Limits) -> Self {
        Self::after(0, None, limits)
    }

    /// Creates a scan that starts at `offset`, after the section `last`.
    pub(super) fn after(offset: u64, last: Option<Section>, limits: &Limits) -> Self {
        Self {
            offset,
            held: [0; HELD],
            held_len: 0,
            skip: 0,
            order: Order::after(last),
            inside: None,
            depth: 0,
            max_depth: Bounds::skipped(limits).depth,
            footer: None,
        }
    }

    /// Takes the next bytes of the message.
    ///
    /// # Errors
    /// What is wrong with the body. The scan is of no use afterwards.
    pub fn push(&mut self, mut chunk: &[u8]) -> Result<(), DecodeError> {
        loop {
            let skipped = self.skip.min(chunk.len() as u64);
            self.skip -= skipped;
            self.offset += skipped;
            chunk = chunk.get(skipped as usize..).unwrap_or_default();
            if chunk.is_empty() {
                return Ok(());
            }

            // The start of a section or value may span chunks, so it is read from a small copy.
            let held = usize::from(self.held_len);
            let more = chunk.len().min(HELD - held);
            if let (Some(to), Some(from)) =
                (self.held.get_mut(held..held + more), chunk.get(..more))
            {
                to.copy_from_slice(from);
            }

            let known = held + more;
            let copy = self.held;
            match self.step(copy.get(..known).unwrap_or_default())? {
                Some(used) => {
                    // The step has used more than the buffered bytes, or it would have succeeded
                    // earlier.
                    self.held_len = 0;
                    self.offset += used as u64;
                    chunk = chunk.get(used.saturating_sub(held)..).unwrap_or_default();
                }
                None if known == HELD => {
                    // No section descriptor is this long, and other descriptors are skipped by
                    // their length.
                    return Err(DecodeError::UnknownSection { code: None });
                }
                None => {
                    self.held_len = known as u8;
                    return Ok(());
                }
            }
        }
    }

    /// Reads one descriptor or the start of one value. Returns the number of bytes read, or `None`
    /// if `bytes` is too short. Sets `skip` to the number of bytes to skip after them.
    fn step(&mut self, bytes: &[u8]) -> Result<Option<usize>, DecodeError> {
        let mut cursor = Cursor::new(bytes);
        let Some(section) = self.inside else {
            let descriptor = match section_descriptor(&mut cursor) {
                Ok(descriptor) => descriptor,
                Err(Fault::Truncated { .. }) => return Ok(None),
                Err(fault) => return Err(self.error(fault)),
            };

            let section = Section::of(descriptor)?;
            self.order.push(section)?;
            self.footer = (section == Section::Footer).then_some(self.offset);
            self.inside = Some(section);
            self.depth = 0;
            return Ok(Some(bytes.len() - cursor.rest().len()));
        };

        constructor_fits(section, cursor.peek()).map_err(|fault| self.error(fault))?;
        let size = match value_start(&mut cursor) {
            Ok(Start::Descriptor(size)) => {
                if self.depth >= self.max_depth {
                    return Err(self.error(Fault::TooDeep {
                        limit: self.max_depth,
                    }));
                }
                self.depth += 1;
                self.skip = size;
                return Ok(Some(bytes.len() - cursor.rest().len()));
            }
            Ok(Start::Value(size)) => size,
            Err(Fault::Truncated { .. }) => return Ok(None),
            Err(fault) => return Err(self.error(fault)),
        };

        self.skip = size;
        self.inside = None;
        Ok(Some(bytes.len() - cursor.rest().len()))
    }

    /// Ends the scan: all bytes of the message were given. Returns where a trailing footer begins,
    /// or the end.
    ///
    /// # Errors
    /// The message ends inside a section, or has none at all.
    pub fn finish(&self) -> Result<u64, DecodeError> {
        if self.skip > 0 || self.held_len > 0 || self.inside.is_some() {
            return Err(self.error(Fault::Truncated {
                needed: self.skip.max(1),
                left: 0,
            }));
        }
        if self.order.last.is_none() {
            return Err(DecodeError::EmptyMessage);
        }
        Ok(self.footer.unwrap_or(self.offset))
    }

    fn error(&self, fault: Fault) -> DecodeError {
        let section = match self.inside {
            None if self.skip > 0 => self.order.last,
            inside => inside,
        };
        let what = section.map_or("message section", Section::name);
        DecodeError::Value { what, fault }
    }
}

/// The bits of a constructor that give its category (amqp10 1.2), and the categories with a size.
const CATEGORY_MASK: u8 = 0xe0;
const VARIABLE: u8 = 0xa0;
const COMPOUND: u8 = 0xc0;
const ARRAY: u8 = 0xe0;

/// What a value starts with.
enum Start {
    /// A descriptor with this many bytes left, followed by the value.
    Descriptor(u64),
    /// A constructor and size, followed by this many bytes.
    Value(u64),
}

/// Reads the start of a value, up to where the rest can be skipped by its size.
fn value_start(cursor: &mut Cursor<'_>) -> Result<Start, Fault> {
    let code = cursor.u8()?;
    if code == cursor::DESCRIBED {
        return Ok(Start::Descriptor(match cursor.u8()? {
            cursor::ULONG0 => 0,
            cursor::ULONG8 => 1,
            cursor::ULONG => 8,
            cursor::SYMBOL8 => cursor.length(false)?.into(),
            cursor::SYMBOL32 => cursor.length(true)?.into(),
            constructor => return Err(Fault::BadDescriptor { constructor }),
        }));
    }
    if let Some(width) = fixed_width(code) {
        return Ok(Start::Value(width.into()));
    }

    let wide = cursor::is_wide(code);
    let category = code & CATEGORY_MASK;
    match category {
        VARIABLE if cursor::is_variable_or_compound(code) => {
            cursor.length(wide).map(|size| Start::Value(size.into()))
        }
        COMPOUND | ARRAY if cursor::is_variable_or_compound(code) => {
            let size = cursor.length(wide)?;
            let count_width = if wide { 4 } else { 1 };
            if size < count_width {
                return Err(Fault::SizeTooSmall { size });
            }

            let count = cursor.length(wide)?;
            let rest = size - count_width;
            if category == COMPOUND && count > rest {
                return Err(Fault::CountTooLarge {
                    count,
                    bytes: rest.into(),
                });
            }
            if matches!(code, cursor::MAP8 | cursor::MAP32) && count % 2 != 0 {
                return Err(Fault::OddMap { count });
            }
            Ok(Start::Value(rest.into()))
        }
        _ => Err(Fault::UnknownConstructor(code)),
    }
}

/// Writes a data section.
//= amqp10 3.2.6
pub fn write_data(out: &mut Vec<u8>, bytes: &[u8]) {
    put_descriptor(out, u64::from(Section::Data.code()));
    put_binary(out, bytes);
}

/// Writes an amqp-sequence section whose elements `fill` writes.
//= amqp10 3.2.7
pub fn write_sequence(out: &mut Vec<u8>, fill: impl FnOnce(&mut ValueWriter<'_>)) {
    put_descriptor(out, u64::from(Section::Sequence.code()));
    ValueWriter::list(out, fill);
}

/// Writes an amqp-value section; `fill` must write exactly one value.
//= amqp10 3.2.8
pub fn write_value(out: &mut Vec<u8>, fill: impl FnOnce(&mut Vec<u8>)) {
    put_descriptor(out, u64::from(Section::Value.code()));
    fill(out);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shortcut_for_one_section_agrees_with_the_full_check() {
        let limits = Limits::default();
        for section in 0x70..=0x79 {
            for constructor in 0..=u8::MAX {
                for value in [&[2, 0xff, 0xff, 0][..], &[0, 0, 0, 1, 0xff, 0]] {
                    let mut bytes = alloc::vec![0x00, 0x53, section, constructor];
                    for byte in value {
                        bytes.push(*byte);
                        let expected = check_sections(&bytes, 0, None, &limits);
                        assert_eq!(check(&bytes, 0, None, &limits), expected);
                    }
                }
            }
        }
    }
}
