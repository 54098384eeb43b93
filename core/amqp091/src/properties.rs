//! The properties in a content header.

use crate::field::{Field, read_short, write_short};
use crate::{Error, Table};

/// Generates [`Properties`] and its codec from one row per property, in wire order:
/// `BIT name: type = read, write;`.
///
/// On the wire, 16 flag bits say which properties are present, and the values of those follow.
macro_rules! properties {
    ($($bit:literal $name:ident: $type:ty = $read:expr, $write:expr;)*) => {
        /// The properties of a message. Its strings need not be UTF-8, and are cut to 255 bytes.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        #[expect(missing_docs, reason = "the fields have the names of the protocol")]
        pub struct Properties<'a> {
            $(pub $name: Option<$type>,)*
        }

        impl<'a> Properties<'a> {
            /// Reads the flags and the values.
            ///
            /// # Errors
            /// If a value is malformed or missing.
            pub fn decode(input: &mut &'a [u8]) -> Result<Properties<'a>, Error> {
                let flags = u16::read(input)?;
                $(let $name = if flags & (1 << $bit) != 0 { Some($read(input)?) } else { None };)*
                Ok(Properties { $($name,)* })
            }

            /// Appends the flags and the values.
            pub fn encode(&self, out: &mut Vec<u8>) {
                let flags = $(u16::from(self.$name.is_some()) << $bit)|*;
                flags.write(out);

                $(if let Some(value) = &self.$name {
                    $write(value, out);
                })*
            }
        }
    };
}

properties! {
    15 content_type: &'a [u8] = read_short, write_short;
    14 content_encoding: &'a [u8] = read_short, write_short;
    13 headers: Table<'a> = Field::read, Field::write;
    12 delivery_mode: u8 = Field::read, Field::write;
    11 priority: u8 = Field::read, Field::write;
    10 correlation_id: &'a [u8] = read_short, write_short;
    9 reply_to: &'a [u8] = read_short, write_short;
    8 expiration: &'a [u8] = read_short, write_short;
    7 message_id: &'a [u8] = read_short, write_short;
    6 timestamp: u64 = Field::read, Field::write;
    5 message_type: &'a [u8] = read_short, write_short;
    4 user_id: &'a [u8] = read_short, write_short;
    3 app_id: &'a [u8] = read_short, write_short;
    2 cluster_id: &'a [u8] = read_short, write_short;
}
