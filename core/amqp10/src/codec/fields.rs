//! Reads the fields of a composite type in order, for the derived codecs. It knows the types of
//! fields, but not the composite types that contain them.
//!
//! The common readers are always inlined, and no call gets the address of a [`Fields`] from them, so
//! that its position can stay in registers.

use super::cursor::{self, Bounds, Cursor, Descriptor};
use super::error::{DecodeError, Fault};
use super::union::MessageId;
use super::value::{List, Map, Symbols, Value};

/// A restricted type, whose values are a fixed set of primitives.
pub(crate) trait Choice: Sized {
    fn read(fields: &mut Fields<'_>) -> Result<Option<Self>, Fault>;

    fn encode(self, out: &mut alloc::vec::Vec<u8>);
}

/// The unread fields of one composite value.
pub(crate) struct Fields<'a> {
    cursor: Cursor<'a>,
    left: u32,
    bounds: Bounds,
}

/// Returns a function that adds the composite and field names to an error.
#[inline]
pub(crate) fn at(
    composite: &'static str,
    field: &'static str,
) -> impl FnOnce(Fault) -> DecodeError {
    move |fault| DecodeError::Field {
        composite,
        field,
        fault,
    }
}

/// Requires a mandatory field to be present.
#[inline]
pub(crate) fn required<T>(value: Option<T>) -> Result<T, Fault> {
    value.ok_or(Fault::Missing)
}

/// Requires a mandatory field of symbols to be neither null nor an empty array.
pub(crate) fn required_symbols(symbols: Symbols<'_>) -> Result<Symbols<'_>, Fault> {
    if symbols.is_empty() {
        Err(Fault::Missing)
    } else {
        Ok(symbols)
    }
}

/// Reads and checks the descriptor of a specific composite type.
#[inline]
pub(crate) fn described(
    cursor: &mut Cursor<'_>,
    code: u64,
    symbol: &str,
    composite: &'static str,
) -> Result<(), DecodeError> {
    let to_error = |fault| DecodeError::Value {
        what: composite,
        fault,
    };

    match cursor.u8().map_err(to_error)? {
        cursor::DESCRIBED => {}
        constructor => {
            return Err(to_error(Fault::WrongType {
                expected: composite,
                constructor,
            }));
        }
    }

    let descriptor = cursor.descriptor().map_err(to_error)?;
    if descriptor.is(code, symbol) {
        Ok(())
    } else {
        Err(to_error(Fault::UnknownDescriptor {
            expected: composite,
            code: descriptor.code(),
        }))
    }
}

/// Reads the descriptor of a performative. `code_of` translates symbolic descriptors.
#[inline]
pub(crate) fn performative_code(
    cursor: &mut Cursor<'_>,
    code_of: impl FnOnce(&str) -> Option<u64>,
) -> Result<Option<u64>, DecodeError> {
    let to_error = |fault| DecodeError::Value {
        what: "frame body",
        fault,
    };

    match cursor.u8().map_err(to_error)? {
        cursor::DESCRIBED => {}
        constructor => {
            return Err(to_error(Fault::WrongType {
                expected: "performative",
                constructor,
            }));
        }
    }

    Ok(match cursor.descriptor().map_err(to_error)? {
        Descriptor::Code(code) => Some(code),
        Descriptor::Symbol(symbol) => code_of(symbol),
    })
}

/// Validates `count` fields, which must end where `cursor` does.
#[cold]
fn skip_fields(mut cursor: Cursor<'_>, count: u32, bounds: Bounds) -> Result<(), Fault> {
    for _ in 0..count {
        cursor.value(bounds)?;
    }

    if cursor.is_empty() {
        Ok(())
    } else {
        Err(Fault::SizeMismatch)
    }
}

impl<'a> Fields<'a> {
    /// Opens the list of a composite whose descriptor was read.
    #[inline(always)]
    pub(crate) fn open(
        cursor: &mut Cursor<'a>,
        bounds: Bounds,
        composite: &'static str,
    ) -> Result<Self, DecodeError> {
        let to_error = |fault| DecodeError::Value {
            what: composite,
            fault,
        };

        match cursor.u8().map_err(to_error)? {
            cursor::LIST0 => Ok(Self {
                cursor: Cursor::new(&[]),
                left: 0,
                bounds,
            }),
            code @ (cursor::LIST8 | cursor::LIST32) => {
                let (left, cursor) = cursor.compound(code).map_err(to_error)?;
                Ok(Self {
                    cursor,
                    left,
                    bounds,
                })
            }
            constructor => Err(to_error(Fault::WrongType {
                expected: "list",
                constructor,
            })),
        }
    }

    /// Skips extra fields that we do not know, and checks that they fill the list exactly.
    //= amqp10 1.3.4 (we ignore extra fields)
    #[inline(always)]
    pub(crate) fn finish(self, composite: &'static str) -> Result<(), DecodeError> {
        if self.left == 0 && self.cursor.is_empty() {
            return Ok(());
        }

        skip_fields(self.cursor, self.left, self.bounds).map_err(|fault| DecodeError::Value {
            what: composite,
            fault,
        })
    }

    /// The constructor of the next field; none if it is null or left out.
    #[inline(always)]
    fn next(&mut self) -> Result<Option<u8>, Fault> {
        if self.left == 0 {
            return Ok(None);
        }
        self.left -= 1;
        match self.cursor.u8()? {
            cursor::NULL => Ok(None),
            code => Ok(Some(code)),
        }
    }

    #[inline(always)]
    pub(crate) fn boolean(&mut self) -> Result<Option<bool>, Fault> {
        Ok(match self.next()? {
            None => None,
            Some(cursor::TRUE) => Some(true),
            Some(cursor::FALSE) => Some(false),
            Some(cursor::BOOLEAN) => match self.cursor.u8()? {
                0 => Some(false),
                1 => Some(true),
                byte => return Err(Fault::BadBoolean(byte)),
            },
            Some(constructor) => {
                return Err(Fault::WrongType {
                    expected: "boolean",
                    constructor,
                });
            }
        })
    }

    #[inline(always)]
    pub(crate) fn ubyte(&mut self) -> Result<Option<u8>, Fault> {
        Ok(match self.next()? {
            None => None,
            Some(cursor::UBYTE) => Some(self.cursor.u8()?),
            Some(constructor) => {
                return Err(Fault::WrongType {
                    expected: "ubyte",
                    constructor,
                });
            }
        })
    }

    #[inline]
    pub(crate) fn ushort(&mut self) -> Result<Option<u16>, Fault> {
        Ok(match self.next()? {
            None => None,
            Some(cursor::USHORT) => Some(self.cursor.u16()?),
            Some(constructor) => {
                return Err(Fault::WrongType {
                    expected: "ushort",
                    constructor,
                });
            }
        })
    }

    #[inline(always)]
    pub(crate) fn uint(&mut self) -> Result<Option<u32>, Fault> {
        Ok(match self.next()? {
            None => None,
            Some(cursor::UINT0) => Some(0),
            Some(cursor::UINT8) => Some(self.cursor.u8()?.into()),
            Some(cursor::UINT) => Some(self.cursor.u32()?),
            Some(constructor) => {
                return Err(Fault::WrongType {
                    expected: "uint",
                    constructor,
                });
            }
        })
    }

    #[inline]
    pub(crate) fn ulong(&mut self) -> Result<Option<u64>, Fault> {
        Ok(match self.next()? {
            None => None,
            Some(cursor::ULONG0) => Some(0),
            Some(cursor::ULONG8) => Some(self.cursor.u8()?.into()),
            Some(cursor::ULONG) => Some(self.cursor.u64()?),
            Some(constructor) => {
                return Err(Fault::WrongType {
                    expected: "ulong",
                    constructor,
                });
            }
        })
    }

    pub(crate) fn int(&mut self) -> Result<Option<i32>, Fault> {
        Ok(match self.next()? {
            None => None,
            Some(cursor::INT8) => Some(i8::from_be_bytes(self.cursor.array()?).into()),
            Some(cursor::INT) => Some(i32::from_be_bytes(self.cursor.array()?)),
            Some(constructor) => {
                return Err(Fault::WrongType {
                    expected: "int",
                    constructor,
                });
            }
        })
    }

    pub(crate) fn uuid(&mut self) -> Result<Option<[u8; 16]>, Fault> {
        Ok(match self.next()? {
            None => None,
            Some(cursor::UUID) => Some(self.cursor.array()?),
            Some(constructor) => {
                return Err(Fault::WrongType {
                    expected: "uuid",
                    constructor,
                });
            }
        })
    }

    #[inline(always)]
    pub(crate) fn binary(&mut self) -> Result<Option<&'a [u8]>, Fault> {
        Ok(match self.next()? {
            None => None,
            Some(code @ (cursor::BINARY8 | cursor::BINARY32)) => {
                Some(self.cursor.variable(code == cursor::BINARY32)?)
            }
            Some(constructor) => {
                return Err(Fault::WrongType {
                    expected: "binary",
                    constructor,
                });
            }
        })
    }

    #[inline]
    pub(crate) fn string(&mut self) -> Result<Option<&'a str>, Fault> {
        Ok(match self.next()? {
            None => None,
            Some(code @ (cursor::STRING8 | cursor::STRING32)) => Some(cursor::utf8(
                self.cursor.variable(code == cursor::STRING32)?,
            )?),
            Some(constructor) => {
                return Err(Fault::WrongType {
                    expected: "string",
                    constructor,
                });
            }
        })
    }

    #[inline]
    pub(crate) fn symbol(&mut self) -> Result<Option<&'a str>, Fault> {
        Ok(match self.next()? {
            None => None,
            Some(code @ (cursor::SYMBOL8 | cursor::SYMBOL32)) => Some(cursor::ascii(
                self.cursor.variable(code == cursor::SYMBOL32)?,
            )?),
            Some(constructor) => {
                return Err(Fault::WrongType {
                    expected: "symbol",
                    constructor,
                });
            }
        })
    }

    #[inline]
    pub(crate) fn timestamp(&mut self) -> Result<Option<i64>, Fault> {
        Ok(match self.next()? {
            None => None,
            Some(cursor::TIMESTAMP) => Some(i64::from_be_bytes(self.cursor.array()?)),
            Some(constructor) => {
                return Err(Fault::WrongType {
                    expected: "timestamp",
                    constructor,
                });
            }
        })
    }

    /// A message id: one of four types.
    #[inline]
    pub(crate) fn message_id(&mut self) -> Result<Option<MessageId<'a>>, Fault> {
        let Some(constructor) = self.next()? else {
            return Ok(None);
        };
        Ok(Some(match constructor {
            cursor::STRING8 | cursor::STRING32 => MessageId::String(cursor::utf8(
                self.cursor.variable(constructor == cursor::STRING32)?,
            )?),
            cursor::ULONG => MessageId::Ulong(self.cursor.u64()?),
            cursor::ULONG8 => MessageId::Ulong(self.cursor.u8()?.into()),
            cursor::ULONG0 => MessageId::Ulong(0),
            cursor::UUID => MessageId::Uuid(self.cursor.array()?),
            cursor::BINARY8 | cursor::BINARY32 => {
                MessageId::Binary(self.cursor.variable(constructor == cursor::BINARY32)?)
            }
            _ => {
                return Err(Fault::WrongType {
                    expected: "message-id (ulong, uuid, binary, string)",
                    constructor,
                });
            }
        }))
    }

    #[inline(always)]
    pub(crate) fn choice<T: Choice>(&mut self) -> Result<Option<T>, Fault> {
        T::read(self)
    }

    /// A value of any type, validated.
    pub(crate) fn value(&mut self) -> Result<Option<Value<'a>>, Fault> {
        if self.left == 0 {
            return Ok(None);
        }

        self.left -= 1;
        let value = Value::read(&mut self.cursor, self.bounds)?;
        Ok(if value.is_null() { None } else { Some(value) })
    }

    /// Reads and validates a map. Keys may have any type, because real peers are not strict here; a
    /// look-up never matches a key of another type.
    pub(crate) fn map(&mut self) -> Result<Option<Map<'a>>, Fault> {
        let Some(value) = self.value()? else {
            return Ok(None);
        };
        value.as_map().map(Some).ok_or(Fault::WrongType {
            expected: "map",
            constructor: value.constructor(),
        })
    }

    /// A list, validated.
    pub(crate) fn list(&mut self) -> Result<Option<List<'a>>, Fault> {
        let Some(value) = self.value()? else {
            return Ok(None);
        };
        value.as_list().map(Some).ok_or(Fault::WrongType {
            expected: "list",
            constructor: value.constructor(),
        })
    }

    /// One symbol or an array of them.
    pub(crate) fn symbols(&mut self) -> Result<Symbols<'a>, Fault> {
        match self.value()? {
            None => Ok(Symbols::EMPTY),
            Some(value) => Symbols::from_value(value),
        }
    }

    /// Returns a cursor at the next field, a composite, or `None` if it is null or omitted. Reading
    /// from the cursor advances this list.
    #[inline(always)]
    pub(crate) fn composite(&mut self) -> Result<Option<&mut Cursor<'a>>, Fault> {
        if self.left == 0 {
            return Ok(None);
        }

        self.left -= 1;
        if self.cursor.peek() == Some(cursor::NULL) {
            self.cursor.u8()?;
            return Ok(None);
        }
        Ok(Some(&mut self.cursor))
    }
}
