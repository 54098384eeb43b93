//! The first command of a connection, in which each side states its version and options.

use crate::wire::{Field, PRESENT, Reader, write_sized};
use crate::{Error, Map, MapWriter, Primitive, Text};

/// The newest version that this codec implements.
pub const VERSION: i32 = 12;
/// The oldest version with the same encoding of all commands.
pub const MIN_VERSION: i32 = 10;

const MAGIC: &[u8] = b"ActiveMQ";
/// The options that this codec does not implement. An option takes effect only if both sides enable
/// it.
const DISABLED_OPTIONS: [&str; 4] = [
    "TightEncodingEnabled",
    "CacheEnabled",
    "StackTraceEnabled",
    "SizePrefixDisabled",
];

/// One side's offer. When encoded, it turns off the options that this codec does not implement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WireFormatInfo<'a> {
    /// The sender's newest version. The lower of the two applies.
    pub version: i32,
    /// Milliseconds of silence after which a connection is dead. The lower value applies, and 0
    /// means never.
    pub max_inactivity_duration: i64,
    /// Milliseconds before the first check for silence.
    pub max_inactivity_initial_delay: i64,
    /// The largest frame in bytes, or 0 if not stated. A Java client applies it to the frames that
    /// it receives.
    pub max_frame_size: i64,
    /// The sender's product.
    pub provider_name: Option<Text<'a>>,
    /// The version of that product.
    pub provider_version: Option<Text<'a>>,
    /// The host that a client has dialed.
    pub host: Option<Text<'a>>,
}

impl<'a> WireFormatInfo<'a> {
    pub(crate) fn read_fields(reader: &mut Reader<'a>) -> Result<Self, Error> {
        if reader.take(MAGIC.len())? != MAGIC {
            return Err(Error::WrongMagic);
        }

        let version = reader.read()?;
        let options: Option<&[u8]> = reader.read()?;
        let options = Map::decode(options.unwrap_or_default())?;

        let number = |name| {
            options
                .get(name)
                .and_then(Primitive::as_integer)
                .unwrap_or(0)
        };
        let text = |name| options.get(name).and_then(Primitive::as_text);

        let max_frame_size = match options.get("MaxFrameSizeEnabled") {
            Some(Primitive::Boolean(false)) => i64::MAX,
            _ => number("MaxFrameSize"),
        };

        Ok(WireFormatInfo {
            version,
            max_inactivity_duration: number("MaxInactivityDuration"),
            // The misspelling is part of the protocol.
            max_inactivity_initial_delay: number("MaxInactivityDurationInitalDelay"),
            max_frame_size,
            provider_name: text("ProviderName"),
            provider_version: text("ProviderVersion"),
            host: text("Host"),
        })
    }

    pub(crate) fn write_fields(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(MAGIC);
        self.version.write(out);

        // The options are a byte array that holds a map.
        out.push(PRESENT);
        write_sized(out, |out| {
            let mut options = MapWriter::new(out);
            for name in DISABLED_OPTIONS {
                options.put(name, Primitive::Boolean(false));
            }
            options.put("TcpNoDelayEnabled", Primitive::Boolean(true));
            options.put(
                "MaxInactivityDuration",
                Primitive::Long(self.max_inactivity_duration),
            );
            options.put(
                "MaxInactivityDurationInitalDelay",
                Primitive::Long(self.max_inactivity_initial_delay),
            );
            options.put("MaxFrameSize", Primitive::Long(self.max_frame_size));
            options.put(
                "ProviderName",
                self.provider_name
                    .map_or(Primitive::Null, Primitive::String),
            );
            options.put(
                "ProviderVersion",
                self.provider_version
                    .map_or(Primitive::Null, Primitive::String),
            );
            if let Some(host) = self.host {
                options.put("Host", Primitive::String(host));
            }
        });
    }
}
