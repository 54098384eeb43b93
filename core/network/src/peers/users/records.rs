//! The catalog's records of users (`docs/formats/node-life-cycle.md`).
//!
//! An *account* records a user as it was created, and changes only when the user is removed. Every
//! other change is an *amendment*: a separate record for one field of that account. So a change on
//! one node cannot bring back a user or a right that another node has removed at the same time.

use super::fields::{self, Fields, ID, PASSWORD};
use bytes::Bytes;
use packhorse_access::{User, Users};
use packhorse_catalog::{Change, Kind, amendment_prefix, change_of};
use packhorse_engine::context::Context;
use packhorse_lane::wire::{Definition, Wire};
use packhorse_model::{BrokerId, SortedSet};

/// The name of a record that exists once the cluster requires a login, and is never removed. Its
/// value is [`Users::secret`].
pub(super) const LOGIN: &str = ":login";
/// The name of a record with one value for each node that joined with users of its own.
pub(in crate::peers) const IMPORTERS: &str = ":importers";

/// Returns the records of all accounts. Every other user record has a colon in its name.
pub(in crate::peers) fn accounts(cx: &Context) -> impl Iterator<Item = &Definition> {
    cx.catalog
        .list(Kind::User, "")
        .filter(|record| !record.name.contains(':'))
}

/// Returns the account in a record. An imported record has one per node, of which only that of
/// `source` applies.
fn account(record: &Definition, source: BrokerId) -> Option<&Bytes> {
    let is_imported = change_of(record) == Change::Imported;
    let (_, account) = record
        .values
        .iter()
        .find(|(node, _)| !is_imported || *node == source)?;
    account.as_ref()
}

/// Returns the fields of an account without its amendments.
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

/// Returns an account's fields as changed by those `records` whose names begin with `prefix`. The
/// rest of such a name is the field. A record without a value removes its field, as does a revoked
/// token.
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

/// Returns whether two accounts of a user give the same access. `records` include the amendments of
/// `theirs`.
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

/// Returns the users in the catalog, or `None` if the cluster requires no login.
pub(super) fn read(cx: &Context, source: BrokerId) -> Option<Users> {
    let mut users =
        Users::new(Wire::decode(cx.catalog.value(Kind::User, LOGIN)?).unwrap_or_default());
    for record in accounts(cx) {
        if let Some(account) = account(record, source)
            && let Some(user) = fields::join(&amended(cx, &record.name, account))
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

/// Gives a field the value that it has in `edited`, unless the user has been removed or replaced
/// meanwhile.
pub(super) fn amend(cx: &mut Context, source: BrokerId, name: &str, edited: &Fields, field: &str) {
    let Some(record) = cx.catalog.get(Kind::User, name) else {
        return;
    };
    let own = account(record, source).map(|account| original(account));
    let Some(own) = own.filter(|own| own.get(ID) == edited.get(ID)) else {
        return;
    };

    // An imported user may have a different account on each node, and each is amended.
    let value = edited.get(field).cloned();
    let accounts = record
        .values
        .iter()
        .filter_map(|(_, account)| account.clone());
    for account in SortedSet::from_iter(accounts) {
        let other = original(&account);
        // Another node's user of this name may be somebody else, with more rights. A new credential
        // must not give access to that account.
        let is_same_person = [ID, PASSWORD]
            .iter()
            .all(|field| own.get(*field) == other.get(*field));
        if is_same_person || value.is_none() || !fields::is_credential(field) {
            // The removal of one of the account's original fields is stored as an encoded `None`. A
            // tombstone would not do: when it is purged, the field would reappear.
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
