//! Packhorse's own composite types. Made by `cargo xtask codegen` from
//! `extension.toml`: change that, not this.

use crate::codec::cursor::{Bounds, Cursor};
use crate::codec::encode::{self, FieldsWriter};
use crate::codec::fields::{Fields, at, composite_items, described, required};
use crate::codec::{DecodeError, Fault, List};
use alloc::vec::Vec;

/// The outcome of a commit.
//= amqp-xa 3
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum TxOutcome {
    /// The transaction is committed.
    Committed,
    /// The transaction is not committed, and never will be.
    RolledBack,
    /// The commit was sent to another broker.
    NotMine,
    /// The broker no longer remembers the client session, or a commit this old.
    #[default]
    Expired,
}

impl TxOutcome {
    /// The value on the wire.
    #[must_use]
    pub fn wire(self) -> &'static str {
        match self {
            Self::Committed => "committed",
            Self::RolledBack => "rolled-back",
            Self::NotMine => "not-mine",
            Self::Expired => "expired",
        }
    }

    #[inline]
    pub(super) fn read(fields: &mut Fields<'_>) -> Result<Option<Self>, Fault> {
        Ok(match fields.symbol()? {
            None => None,
            Some("committed") => Some(Self::Committed),
            Some("rolled-back") => Some(Self::RolledBack),
            Some("not-mine") => Some(Self::NotMine),
            Some("expired") => Some(Self::Expired),
            Some(_) => return Err(Fault::BadChoice { expected: "tx-outcome" }),
        })
    }

    #[inline]
    pub(super) fn encode(self, out: &mut Vec<u8>) {
        encode::put_symbol(out, self.wire())
    }
}

/// The xid of a branch.
//= amqp-xa 2.1
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct XaXid<'a> {
    /// The format id, which must not be -1.
    pub format_id: i32,
    /// The global transaction, at most 64 bytes.
    pub global_id: &'a [u8],
    /// The branch, at most 64 bytes.
    pub branch_qualifier: &'a [u8],
}

impl<'a> XaXid<'a> {
    composite_items!("xa-xid", 0x5048_5253_0000_0001, "packhorse:xa-xid:list", 'a);

    /// Reads it as a field of another composite.
    pub(crate) fn read(cursor: &mut Cursor<'a>, bounds: Bounds) -> Result<Self, DecodeError> {
        described(cursor, Self::CODE, Self::SYMBOL, Self::NAME)?;
        Self::read_fields(cursor, bounds)
    }

    /// Reads the list that follows the descriptor.
    pub(crate) fn read_fields(cursor: &mut Cursor<'a>, bounds: Bounds) -> Result<Self, DecodeError> {
        let mut fields = Fields::open(cursor, bounds, Self::NAME)?;
        let value = Self {
            format_id: fields.int().and_then(required).map_err(at("xa-xid", "format-id"))?,
            global_id: fields.binary().and_then(required).map_err(at("xa-xid", "global-id"))?,
            branch_qualifier: fields.binary().and_then(required).map_err(at("xa-xid", "branch-qualifier"))?,
        };
        fields.finish(Self::NAME)?;
        Ok(value)
    }

    /// Appends it to `out`, in its shortest form.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut w = FieldsWriter::begin_wide(out, 0x5048_5253_0000_0001);
        encode::put_int(w.field(), self.format_id);
        encode::put_binary(w.field(), self.global_id);
        encode::put_binary(w.field(), self.branch_qualifier);
        w.finish();
    }
}

/// The global-id of a declare that starts, joins or resumes a branch.
//= amqp-xa 2.2
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct XaStart<'a> {
    /// The format id of the xid.
    pub format_id: i32,
    /// The global transaction id of the xid.
    pub global_id: &'a [u8],
    /// The branch qualifier of the xid.
    pub branch_qualifier: &'a [u8],
    /// 0 start, 0x00200000 join, 0x08000000 resume.
    pub flags: u32,
    /// The timeout of a new branch in milliseconds; 0 means the broker's default.
    pub timeout: u64,
}

impl<'a> XaStart<'a> {
    composite_items!("xa-start", 0x5048_5253_0000_0002, "packhorse:xa-start:list", 'a);

    /// Reads the list that follows the descriptor.
    pub(crate) fn read_fields(cursor: &mut Cursor<'a>, bounds: Bounds) -> Result<Self, DecodeError> {
        let mut fields = Fields::open(cursor, bounds, Self::NAME)?;
        let value = Self {
            format_id: fields.int().and_then(required).map_err(at("xa-start", "format-id"))?,
            global_id: fields.binary().and_then(required).map_err(at("xa-start", "global-id"))?,
            branch_qualifier: fields.binary().and_then(required).map_err(at("xa-start", "branch-qualifier"))?,
            flags: fields.uint().map_err(at("xa-start", "flags"))?.unwrap_or(0),
            timeout: fields.ulong().map_err(at("xa-start", "timeout"))?.unwrap_or(0),
        };
        fields.finish(Self::NAME)?;
        Ok(value)
    }

    /// Appends it to `out`, in its shortest form.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut w = FieldsWriter::begin_wide(out, 0x5048_5253_0000_0002);
        encode::put_int(w.field(), self.format_id);
        encode::put_binary(w.field(), self.global_id);
        encode::put_binary(w.field(), self.branch_qualifier);
        w.unless(self.flags, 0, encode::put_uint);
        w.unless(self.timeout, 0, encode::put_ulong);
        w.finish();
    }
}

/// Ends, suspends or fails the work of this link in a branch.
//= amqp-xa 2.3
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct XaEnd<'a> {
    /// The format id of the xid.
    pub format_id: i32,
    /// The global transaction id of the xid.
    pub global_id: &'a [u8],
    /// The branch qualifier of the xid.
    pub branch_qualifier: &'a [u8],
    /// 0x04000000 success, 0x02000000 suspend, 0x20000000 fail.
    pub flags: u32,
}

impl<'a> XaEnd<'a> {
    composite_items!("xa-end", 0x5048_5253_0000_0003, "packhorse:xa-end:list", 'a);

    /// Reads the list that follows the descriptor.
    pub(crate) fn read_fields(cursor: &mut Cursor<'a>, bounds: Bounds) -> Result<Self, DecodeError> {
        let mut fields = Fields::open(cursor, bounds, Self::NAME)?;
        let value = Self {
            format_id: fields.int().and_then(required).map_err(at("xa-end", "format-id"))?,
            global_id: fields.binary().and_then(required).map_err(at("xa-end", "global-id"))?,
            branch_qualifier: fields.binary().and_then(required).map_err(at("xa-end", "branch-qualifier"))?,
            flags: fields.uint().and_then(required).map_err(at("xa-end", "flags"))?,
        };
        fields.finish(Self::NAME)?;
        Ok(value)
    }

    /// Appends it to `out`, in its shortest form.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut w = FieldsWriter::begin_wide(out, 0x5048_5253_0000_0003);
        encode::put_int(w.field(), self.format_id);
        encode::put_binary(w.field(), self.global_id);
        encode::put_binary(w.field(), self.branch_qualifier);
        encode::put_uint(w.field(), self.flags);
        w.finish();
    }
}

/// Prepares a branch.
//= amqp-xa 2.3
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct XaPrepare<'a> {
    /// The format id of the xid.
    pub format_id: i32,
    /// The global transaction id of the xid.
    pub global_id: &'a [u8],
    /// The branch qualifier of the xid.
    pub branch_qualifier: &'a [u8],
}

impl<'a> XaPrepare<'a> {
    composite_items!("xa-prepare", 0x5048_5253_0000_0004, "packhorse:xa-prepare:list", 'a);

    /// Reads the list that follows the descriptor.
    pub(crate) fn read_fields(cursor: &mut Cursor<'a>, bounds: Bounds) -> Result<Self, DecodeError> {
        let mut fields = Fields::open(cursor, bounds, Self::NAME)?;
        let value = Self {
            format_id: fields.int().and_then(required).map_err(at("xa-prepare", "format-id"))?,
            global_id: fields.binary().and_then(required).map_err(at("xa-prepare", "global-id"))?,
            branch_qualifier: fields.binary().and_then(required).map_err(at("xa-prepare", "branch-qualifier"))?,
        };
        fields.finish(Self::NAME)?;
        Ok(value)
    }

    /// Appends it to `out`, in its shortest form.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut w = FieldsWriter::begin_wide(out, 0x5048_5253_0000_0004);
        encode::put_int(w.field(), self.format_id);
        encode::put_binary(w.field(), self.global_id);
        encode::put_binary(w.field(), self.branch_qualifier);
        w.finish();
    }
}

/// Commits a branch.
//= amqp-xa 2.3
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct XaCommit<'a> {
    /// The format id of the xid.
    pub format_id: i32,
    /// The global transaction id of the xid.
    pub global_id: &'a [u8],
    /// The branch qualifier of the xid.
    pub branch_qualifier: &'a [u8],
    /// Commit without a prepare.
    pub one_phase: bool,
}

impl<'a> XaCommit<'a> {
    composite_items!("xa-commit", 0x5048_5253_0000_0005, "packhorse:xa-commit:list", 'a);

    /// Reads the list that follows the descriptor.
    pub(crate) fn read_fields(cursor: &mut Cursor<'a>, bounds: Bounds) -> Result<Self, DecodeError> {
        let mut fields = Fields::open(cursor, bounds, Self::NAME)?;
        let value = Self {
            format_id: fields.int().and_then(required).map_err(at("xa-commit", "format-id"))?,
            global_id: fields.binary().and_then(required).map_err(at("xa-commit", "global-id"))?,
            branch_qualifier: fields.binary().and_then(required).map_err(at("xa-commit", "branch-qualifier"))?,
            one_phase: fields.boolean().map_err(at("xa-commit", "one-phase"))?.unwrap_or(false),
        };
        fields.finish(Self::NAME)?;
        Ok(value)
    }

    /// Appends it to `out`, in its shortest form.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut w = FieldsWriter::begin_wide(out, 0x5048_5253_0000_0005);
        encode::put_int(w.field(), self.format_id);
        encode::put_binary(w.field(), self.global_id);
        encode::put_binary(w.field(), self.branch_qualifier);
        w.unless(self.one_phase, false, encode::put_boolean);
        w.finish();
    }
}

/// Rolls a branch back.
//= amqp-xa 2.3
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct XaRollback<'a> {
    /// The format id of the xid.
    pub format_id: i32,
    /// The global transaction id of the xid.
    pub global_id: &'a [u8],
    /// The branch qualifier of the xid.
    pub branch_qualifier: &'a [u8],
}

impl<'a> XaRollback<'a> {
    composite_items!("xa-rollback", 0x5048_5253_0000_0006, "packhorse:xa-rollback:list", 'a);

    /// Reads the list that follows the descriptor.
    pub(crate) fn read_fields(cursor: &mut Cursor<'a>, bounds: Bounds) -> Result<Self, DecodeError> {
        let mut fields = Fields::open(cursor, bounds, Self::NAME)?;
        let value = Self {
            format_id: fields.int().and_then(required).map_err(at("xa-rollback", "format-id"))?,
            global_id: fields.binary().and_then(required).map_err(at("xa-rollback", "global-id"))?,
            branch_qualifier: fields.binary().and_then(required).map_err(at("xa-rollback", "branch-qualifier"))?,
        };
        fields.finish(Self::NAME)?;
        Ok(value)
    }

    /// Appends it to `out`, in its shortest form.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut w = FieldsWriter::begin_wide(out, 0x5048_5253_0000_0006);
        encode::put_int(w.field(), self.format_id);
        encode::put_binary(w.field(), self.global_id);
        encode::put_binary(w.field(), self.branch_qualifier);
        w.finish();
    }
}

/// Forgets how a branch was decided heuristically.
//= amqp-xa 2.3
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct XaForget<'a> {
    /// The format id of the xid.
    pub format_id: i32,
    /// The global transaction id of the xid.
    pub global_id: &'a [u8],
    /// The branch qualifier of the xid.
    pub branch_qualifier: &'a [u8],
}

impl<'a> XaForget<'a> {
    composite_items!("xa-forget", 0x5048_5253_0000_0007, "packhorse:xa-forget:list", 'a);

    /// Reads the list that follows the descriptor.
    pub(crate) fn read_fields(cursor: &mut Cursor<'a>, bounds: Bounds) -> Result<Self, DecodeError> {
        let mut fields = Fields::open(cursor, bounds, Self::NAME)?;
        let value = Self {
            format_id: fields.int().and_then(required).map_err(at("xa-forget", "format-id"))?,
            global_id: fields.binary().and_then(required).map_err(at("xa-forget", "global-id"))?,
            branch_qualifier: fields.binary().and_then(required).map_err(at("xa-forget", "branch-qualifier"))?,
        };
        fields.finish(Self::NAME)?;
        Ok(value)
    }

    /// Appends it to `out`, in its shortest form.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut w = FieldsWriter::begin_wide(out, 0x5048_5253_0000_0007);
        encode::put_int(w.field(), self.format_id);
        encode::put_binary(w.field(), self.global_id);
        encode::put_binary(w.field(), self.branch_qualifier);
        w.finish();
    }
}

/// Asks for branches that are prepared or heuristically decided.
//= amqp-xa 2.4
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct XaRecover<'a> {
    /// The last xid of the previous page; null for the first page.
    pub after: Option<XaXid<'a>>,
    /// The maximum number of xids in the response, at least 1.
    pub max: u32,
}

impl Default for XaRecover<'_> {
    fn default() -> Self {
        Self { after: None, max: 100 }
    }
}

impl<'a> XaRecover<'a> {
    composite_items!("xa-recover", 0x5048_5253_0000_0008, "packhorse:xa-recover:list", 'a);

    /// Reads the list that follows the descriptor.
    pub(crate) fn read_fields(cursor: &mut Cursor<'a>, bounds: Bounds) -> Result<Self, DecodeError> {
        let mut fields = Fields::open(cursor, bounds, Self::NAME)?;
        let value = Self {
            after: match fields.composite().map_err(at("xa-recover", "after"))? {
                Some(cursor) => Some(XaXid::read(cursor, bounds)?),
                None => None,
            },
            max: fields.uint().map_err(at("xa-recover", "max"))?.unwrap_or(100),
        };
        fields.finish(Self::NAME)?;
        Ok(value)
    }

    /// Appends it to `out`, in its shortest form.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut w = FieldsWriter::begin_wide(out, 0x5048_5253_0000_0008);
        w.option(self.after, |out, value| value.encode(out));
        w.unless(self.max, 100, encode::put_uint);
        w.finish();
    }
}

/// Outcome of a request: an XA return code, and any requested data.
//= amqp-xa 2.5
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct XaResult<'a> {
    /// The XA return code.
    pub code: i32,
    /// For a recover: the branches, each an xa-xid.
    pub xids: Option<List<'a>>,
    /// For a recover: more branches follow the last one listed.
    pub more: bool,
    /// The reason, for people.
    pub description: Option<&'a str>,
}

impl<'a> XaResult<'a> {
    composite_items!("xa-result", 0x5048_5253_0000_0009, "packhorse:xa-result:list", 'a);

    /// Reads the list that follows the descriptor.
    pub(crate) fn read_fields(cursor: &mut Cursor<'a>, bounds: Bounds) -> Result<Self, DecodeError> {
        let mut fields = Fields::open(cursor, bounds, Self::NAME)?;
        let value = Self {
            code: fields.int().and_then(required).map_err(at("xa-result", "code"))?,
            xids: fields.list().map_err(at("xa-result", "xids"))?,
            more: fields.boolean().map_err(at("xa-result", "more"))?.unwrap_or(false),
            description: fields.string().map_err(at("xa-result", "description"))?,
        };
        fields.finish(Self::NAME)?;
        Ok(value)
    }

    /// Appends it to `out`, in its shortest form.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut w = FieldsWriter::begin_wide(out, 0x5048_5253_0000_0009);
        encode::put_int(w.field(), self.code);
        w.option(self.xids, |out, list| encode::put_list(out, &list));
        w.unless(self.more, false, encode::put_boolean);
        w.option(self.description, encode::put_string);
        w.finish();
    }
}

/// A discharge that commits a local transaction under a token, so that its outcome can be queried.
//= amqp-xa 3
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TxCommit<'a> {
    /// The transaction.
    pub txn_id: &'a [u8],
    /// The broker that it is sent to.
    pub broker: [u8; 16],
    /// The client session.
    pub session: [u8; 16],
    /// The number of the commit in that session.
    pub counter: u64,
}

impl<'a> TxCommit<'a> {
    composite_items!("tx-commit", 0x5048_5253_0000_0010, "packhorse:tx-commit:list", 'a);

    /// Reads the list that follows the descriptor.
    pub(crate) fn read_fields(cursor: &mut Cursor<'a>, bounds: Bounds) -> Result<Self, DecodeError> {
        let mut fields = Fields::open(cursor, bounds, Self::NAME)?;
        let value = Self {
            txn_id: fields.binary().and_then(required).map_err(at("tx-commit", "txn-id"))?,
            broker: fields.uuid().and_then(required).map_err(at("tx-commit", "broker"))?,
            session: fields.uuid().and_then(required).map_err(at("tx-commit", "session"))?,
            counter: fields.ulong().and_then(required).map_err(at("tx-commit", "counter"))?,
        };
        fields.finish(Self::NAME)?;
        Ok(value)
    }

    /// Appends it to `out`, in its shortest form.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut w = FieldsWriter::begin_wide(out, 0x5048_5253_0000_0010);
        encode::put_binary(w.field(), self.txn_id);
        encode::put_uuid(w.field(), self.broker);
        encode::put_uuid(w.field(), self.session);
        encode::put_ulong(w.field(), self.counter);
        w.finish();
    }
}

/// Asks for the outcome of a commit, and makes that outcome final.
//= amqp-xa 3
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TxStatus {
    /// The broker that it was sent to.
    pub broker: [u8; 16],
    /// The client session.
    pub session: [u8; 16],
    /// The number of the commit in that session.
    pub counter: u64,
}

impl TxStatus {
    composite_items!("tx-status", 0x5048_5253_0000_0011, "packhorse:tx-status:list");

    /// Reads the list that follows the descriptor.
    pub(crate) fn read_fields(cursor: &mut Cursor<'_>, bounds: Bounds) -> Result<Self, DecodeError> {
        let mut fields = Fields::open(cursor, bounds, Self::NAME)?;
        let value = Self {
            broker: fields.uuid().and_then(required).map_err(at("tx-status", "broker"))?,
            session: fields.uuid().and_then(required).map_err(at("tx-status", "session"))?,
            counter: fields.ulong().and_then(required).map_err(at("tx-status", "counter"))?,
        };
        fields.finish(Self::NAME)?;
        Ok(value)
    }

    /// Appends it to `out`, in its shortest form.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut w = FieldsWriter::begin_wide(out, 0x5048_5253_0000_0011);
        encode::put_uuid(w.field(), self.broker);
        encode::put_uuid(w.field(), self.session);
        encode::put_ulong(w.field(), self.counter);
        w.finish();
    }
}

/// Outcome of a tx-status.
//= amqp-xa 3
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TxStatusResult {
    /// The outcome of the commit.
    pub outcome: TxOutcome,
}

impl TxStatusResult {
    composite_items!("tx-status-result", 0x5048_5253_0000_0012, "packhorse:tx-status-result:list");

    /// Reads the list that follows the descriptor.
    pub(crate) fn read_fields(cursor: &mut Cursor<'_>, bounds: Bounds) -> Result<Self, DecodeError> {
        let mut fields = Fields::open(cursor, bounds, Self::NAME)?;
        let value = Self {
            outcome: TxOutcome::read(&mut fields).and_then(required).map_err(at("tx-status-result", "outcome"))?,
        };
        fields.finish(Self::NAME)?;
        Ok(value)
    }

    /// Appends it to `out`, in its shortest form.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut w = FieldsWriter::begin_wide(out, 0x5048_5253_0000_0012);
        self.outcome.encode(w.field());
        w.finish();
    }
}
