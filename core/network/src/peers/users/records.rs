//! The catalog's records of users (`docs/formats/node-life-cycle.md`).
//!
//! An *account* is a user as it was created, and only its removal changes that record. Every later change is an
//! *amendment* of one field of that account. So no change can undo a concurrent removal of anything else.

use super::fields::{self, Fields, ID, PASSWORD};
use bytes::Bytes;
use packhorse_access::{User, Users};
use packhorse_catalog::{Change, Kind, amendment_prefix, change_of};
use packhorse_engine::context::Context;
use packhorse_lane::wire::{Definition, Wire};
use packhorse_model::{BrokerId, SortedSet};

/// Exists once the cluster requires a login, and is never removed. The value is [`Users::secret`].
pub(super) const LOGIN: &str = ":login";
/// Has a value of each node that came with users of its own.
pub(in crate::peers) const IMPORTERS: &str = ":importers";

pub(in crate::peers) fn accounts(cx: &Context) -> impl Iterator<Item = &Definition> {
    cx.catalog
        .list(Kind::User, "")
        .filter(|record| !record.name.contains(':'))
}

/// Of imported accounts, only that of the node `source` applies.
fn account(record: &Definition, source: BrokerId) -> Option<&Bytes> {
    record
        .values
        .iter()
        .find(|(node, _)| *node == source || change_of(record) != Change::Imported)?
        .1
        .as_ref()
}

fn original(account: &[u8]) -> Fields {
    Vec::<(String, Bytes)>::decode(account)
        .unwrap_or_default()
        .into_iter()
        .collect()
}

fn amended(cx: &Context, name: &str, account: &[u8]) -> Fields {
    let prefix = amendment_prefix(name, account);
    apply_amendments(cx, account, &prefix, cx.catalog.list(Kind::User, &prefix))
}

fn apply_amendments<'a>(
    cx: &Context,
    account: &[u8],
    prefix: &str,
    records: impl Iterator<Item = &'a Definition>,
) -> Fields {
    let mut fields = original(account);
    for record in records {
        let Some(field) = record.name.strip_prefix(prefix) else {
            continue;
        };
        match cx
            .catalog
            .value_of(record)
            .and_then(|value| Option::<Bytes>::decode(value).ok()?)
        {
            Some(value) if !cx.catalog.is_revoked_token(record) => {
                fields.insert(field.into(), value)
            }
            _ => fields.remove(field),
        };
    }
    fields
}

/// Returns whether two accounts of a user give the same access. `records` include the amendments of `theirs`.
pub(in crate::peers) fn is_equivalent<'a>(
    cx: &Context,
    name: &str,
    own: &[u8],
    theirs: &[u8],
    records: impl Iterator<Item = &'a Definition>,
) -> bool {
    let mut own = amended(cx, name, own);
    let mut theirs = apply_amendments(cx, theirs, &amendment_prefix(name, theirs), records);
    own.remove(ID);
    theirs.remove(ID);
    own == theirs
}

/// Returns the users, unless the cluster is open.
pub(super) fn read(cx: &Context, source: BrokerId) -> Option<Users> {
    let mut users =
        Users::new(Wire::decode(cx.catalog.value(Kind::User, LOGIN)?).unwrap_or_default());
    for record in accounts(cx) {
        if let Some(user) =
            account(record, source).and_then(|it| fields::join(&amended(cx, &record.name, it)))
            && let Ok(added) = users.add(&record.name, user.id)
        {
            *added = user;
        }
    }
    Some(users)
}

pub(super) fn create(cx: &mut Context, name: &str, user: &User, change: Change) {
    // The nonce keeps the amendments of an earlier account with the same content from applying.
    let nonce = if change == Change::Explicit {
        cx.random()
    } else {
        0
    };
    cx.define(
        Kind::User,
        name,
        Some((Vec::from_iter(fields::split(user)), nonce).encode()),
        change,
    );
}

/// Gives a field the value that it has in `edited`, unless the user has been removed or replaced meanwhile.
pub(super) fn amend(cx: &mut Context, source: BrokerId, name: &str, edited: &Fields, field: &str) {
    let Some(record) = cx.catalog.get(Kind::User, name) else {
        return;
    };
    let own = account(record, source).map(|account| original(account));
    let Some(own) = own.filter(|own| own.get(ID) == edited.get(ID)) else {
        return;
    };
    let value = edited.get(field).cloned();
    for account in SortedSet::from_iter(
        record
            .values
            .iter()
            .filter_map(|(_, account)| account.clone()),
    ) {
        let other = original(&account);
        // Another node's user of this name may be somebody else, with more rights.
        let is_same_person = [ID, PASSWORD]
            .iter()
            .all(|field| own.get(*field) == other.get(*field));
        if is_same_person || value.is_none() || !fields::is_credential(field) {
            // A tombstone can be forgotten, so it must not be what hides a field of the account.
            let stored = (value.is_some() || other.contains_key(field)).then(|| value.encode());
            cx.define(
                Kind::User,
                &(amendment_prefix(name, &account) + field),
                stored,
                Change::Explicit,
            );
        }
    }
}
