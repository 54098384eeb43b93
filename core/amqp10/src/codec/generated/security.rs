//! The composite types of part 5 of the standard, security. Made by `cargo xtask codegen` from
//! `standard.toml`: change that, not this.

use super::SaslCode;
use crate::codec::cursor::{Bounds, Cursor};
use crate::codec::encode::{self, FieldsWriter};
use crate::codec::error::DecodeError;
use crate::codec::fields::{Fields, at, composite_items, required, required_symbols};
use crate::codec::value::Symbols;
use alloc::vec::Vec;

/// The server's mechanisms, strongest first.
//= amqp10 5.3.3.1
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SaslMechanisms<'a> {
    /// The mechanisms.
    pub sasl_server_mechanisms: Symbols<'a>,
}

impl<'a> SaslMechanisms<'a> {
    composite_items!("sasl-mechanisms", 0x40, "amqp:sasl-mechanisms:list", 'a);

    /// Reads the list that follows the descriptor.
    pub(crate) fn read_fields(cursor: &mut Cursor<'a>, bounds: Bounds) -> Result<Self, DecodeError> {
        let mut fields = Fields::open(cursor, bounds, Self::NAME)?;
        let value = Self {
            sasl_server_mechanisms: fields
                .symbols()
                .and_then(required_symbols)
                .map_err(at("sasl-mechanisms", "sasl-server-mechanisms"))?,
        };
        fields.finish(Self::NAME)?;
        Ok(value)
    }

    /// Appends it to `out`, in its shortest form.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut w = FieldsWriter::begin(out, 0x40);
        encode::put_symbols(w.field(), &self.sasl_server_mechanisms);
        w.finish();
    }
}

/// The client's choice of a mechanism.
//= amqp10 5.3.3.2
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SaslInit<'a> {
    /// The mechanism.
    pub mechanism: &'a str,
    /// First response.
    pub initial_response: Option<&'a [u8]>,
    /// The virtual host to connect to.
    pub hostname: Option<&'a str>,
}

impl<'a> SaslInit<'a> {
    composite_items!("sasl-init", 0x41, "amqp:sasl-init:list", 'a);

    /// Reads the list that follows the descriptor.
    pub(crate) fn read_fields(cursor: &mut Cursor<'a>, bounds: Bounds) -> Result<Self, DecodeError> {
        let mut fields = Fields::open(cursor, bounds, Self::NAME)?;
        let value = Self {
            mechanism: fields.symbol().and_then(required).map_err(at("sasl-init", "mechanism"))?,
            initial_response: fields.binary().map_err(at("sasl-init", "initial-response"))?,
            hostname: fields.string().map_err(at("sasl-init", "hostname"))?,
        };
        fields.finish(Self::NAME)?;
        Ok(value)
    }

    /// Appends it to `out`, in its shortest form.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut w = FieldsWriter::begin(out, 0x41);
        encode::put_symbol(w.field(), self.mechanism);
        w.option(self.initial_response, encode::put_binary);
        w.option(self.hostname, encode::put_string);
        w.finish();
    }
}

/// A challenge of the server.
//= amqp10 5.3.3.3
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SaslChallenge<'a> {
    /// The challenge, opaque here.
    pub challenge: &'a [u8],
}

impl<'a> SaslChallenge<'a> {
    composite_items!("sasl-challenge", 0x42, "amqp:sasl-challenge:list", 'a);

    /// Reads the list that follows the descriptor.
    pub(crate) fn read_fields(cursor: &mut Cursor<'a>, bounds: Bounds) -> Result<Self, DecodeError> {
        let mut fields = Fields::open(cursor, bounds, Self::NAME)?;
        let value = Self { challenge: fields.binary().and_then(required).map_err(at("sasl-challenge", "challenge"))? };
        fields.finish(Self::NAME)?;
        Ok(value)
    }

    /// Appends it to `out`, in its shortest form.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut w = FieldsWriter::begin(out, 0x42);
        encode::put_binary(w.field(), self.challenge);
        w.finish();
    }
}

/// A response of the client.
//= amqp10 5.3.3.4
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SaslResponse<'a> {
    /// The response, opaque here.
    pub response: &'a [u8],
}

impl<'a> SaslResponse<'a> {
    composite_items!("sasl-response", 0x43, "amqp:sasl-response:list", 'a);

    /// Reads the list that follows the descriptor.
    pub(crate) fn read_fields(cursor: &mut Cursor<'a>, bounds: Bounds) -> Result<Self, DecodeError> {
        let mut fields = Fields::open(cursor, bounds, Self::NAME)?;
        let value = Self { response: fields.binary().and_then(required).map_err(at("sasl-response", "response"))? };
        fields.finish(Self::NAME)?;
        Ok(value)
    }

    /// Appends it to `out`, in its shortest form.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut w = FieldsWriter::begin(out, 0x43);
        encode::put_binary(w.field(), self.response);
        w.finish();
    }
}

/// The end of the SASL exchange.
//= amqp10 5.3.3.5
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SaslOutcome<'a> {
    /// How it ended.
    pub code: SaslCode,
    /// Further data of the mechanism.
    pub additional_data: Option<&'a [u8]>,
}

impl<'a> SaslOutcome<'a> {
    composite_items!("sasl-outcome", 0x44, "amqp:sasl-outcome:list", 'a);

    /// Reads the list that follows the descriptor.
    pub(crate) fn read_fields(cursor: &mut Cursor<'a>, bounds: Bounds) -> Result<Self, DecodeError> {
        let mut fields = Fields::open(cursor, bounds, Self::NAME)?;
        let value = Self {
            code: SaslCode::read(&mut fields).and_then(required).map_err(at("sasl-outcome", "code"))?,
            additional_data: fields.binary().map_err(at("sasl-outcome", "additional-data"))?,
        };
        fields.finish(Self::NAME)?;
        Ok(value)
    }

    /// Appends it to `out`, in its shortest form.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut w = FieldsWriter::begin(out, 0x44);
        self.code.encode(w.field());
        w.option(self.additional_data, encode::put_binary);
        w.finish();
    }
}
