//! Keeps a token revoked after its tombstone is dropped, even if a node that was restored from a
//! backup brings the token's record back.
//!
//! An account's *seal* is a record that lists the account's valid tokens. A token that is no newer
//! than the seal and is not listed counts as revoked. Unlike tombstones, a seal does not grow with
//! the number of revocations.
//!
//! These records are all of [`Kind::User`], and differ in their names:
//!
//! - `USER` is an account. A user's name contains no colon.
//! - `USER:HASH:token:NAME` is a token. `HASH` identifies the account that it was issued for.
//! - `USER:HASH:tokens` is that account's seal.

use crate::{Catalog, Kind, is_tombstone, stable_hash};
use packhorse_lane::wire::{Definition, Wire};
use packhorse_model::{SortedMap, SortedSet};
use packhorse_store::Batch;

/// Follows the [`amendment_prefix`] in the name of a token's record.
const TOKEN: &str = "token:";
/// Follows the [`amendment_prefix`] in the name of a seal's record.
const SEAL: &str = "tokens";

/// Returns the prefix of the names of an account's *amendments*: the separate records, such as
/// tokens, that add to the account or change it.
pub fn amendment_prefix(user: &str, account: &[u8]) -> String {
    format!("{user}:{:016x}:", stable_hash(account))
}

/// Returns the [`amendment_prefix`] of a token's record, or `None` for any other record.
pub(super) fn account_of_token(kind: u8, name: &str) -> Option<&str> {
    if kind != Kind::User as u8 {
        return None;
    }
    // A token's name is `USER:HASH:token:NAME`, so its prefix ends with the second colon.
    let (second_colon, _) = name.match_indices(':').nth(1)?;
    let (prefix, field) = name.split_at(second_colon + 1);
    field.starts_with(TOKEN).then_some(prefix)
}

/// Returns whether a user record is an account. All other user records have a colon in their name.
fn is_account(record: &Definition) -> bool {
    !record.name.contains(':')
}

/// Returns the name of the seal of the account with this [`amendment_prefix`].
fn seal_name(prefix: &str) -> String {
    [prefix, SEAL].concat()
}

/// Returns the hash by which a seal lists one version of a token.
fn fingerprint(token: &Definition) -> u64 {
    stable_hash(&(token.name.as_str(), token.version).encode())
}

impl Catalog {
    /// Returns the seal of a token's account. Returns `None` if the record is not a token or the
    /// account has no seal.
    pub(super) fn seal_of(&self, kind: u8, name: &str) -> Option<&Definition> {
        self.get(Kind::User, &seal_name(account_of_token(kind, name)?))
    }

    /// Returns whether a record is a token that its account's seal marks as revoked.
    pub fn is_revoked_token(&self, record: &Definition) -> bool {
        let Some(seal) = self.seal_of(record.kind, &record.name) else {
            return false;
        };
        let valid = self
            .value_of(seal)
            .and_then(|value| Vec::<u64>::decode(value).ok())
            .unwrap_or_default();
        record.version <= seal.version && !valid.contains(&fingerprint(record))
    }

    /// Renews the seal of each account that has a token among `tombstones`, so that those
    /// tombstones can be dropped.
    pub(super) fn seal_revoked_tokens(
        &mut self,
        batch: &mut Batch,
        wall_ms: u64,
        tombstones: &[Definition],
    ) {
        let mut latest = SortedMap::<&str, u64>::new();
        for tombstone in tombstones {
            if let Some(prefix) = account_of_token(tombstone.kind, &tombstone.name) {
                let version = latest.entry(prefix).or_default();
                *version = tombstone.version.max(*version);
            }
        }

        for (prefix, version) in latest {
            self.seal(batch, wall_ms, prefix, version);
        }
    }

    /// Seals the accounts that have no seal, because an earlier release may have dropped their
    /// tombstones.
    pub(super) fn seal_accounts(&mut self, batch: &mut Batch, wall_ms: u64, version: u64) {
        // An account is identified by the name prefix that its tokens and its seal share.
        let mut prefixes = SortedSet::new();
        for record in self.list(Kind::User, "") {
            if !is_account(record) {
                continue;
            }

            // An imported user may have a different account on each node, and each needs a seal.
            let accounts = record
                .values
                .iter()
                .filter_map(|(_, account)| account.as_ref());
            prefixes.extend(accounts.map(|account| amendment_prefix(&record.name, account)));
        }

        for prefix in prefixes {
            let has_seal = self.get(Kind::User, &seal_name(&prefix)).is_some();
            if !has_seal {
                self.seal(batch, wall_ms, &prefix, version);
            }
        }
    }

    /// Writes a new seal for the account with this prefix, with a version of `at_least` or higher.
    fn seal(&mut self, batch: &mut Batch, wall_ms: u64, prefix: &str, at_least: u64) {
        let name = seal_name(prefix);
        let next = self
            .get(Kind::User, &name)
            .map_or(0, |old| old.version.saturating_add(1));
        let version = next.max(at_least);

        let tokens = [prefix, TOKEN].concat();
        let covered = self
            .list(Kind::User, &tokens)
            .filter(|token| token.version <= version);
        let valid = covered.filter(|token| !is_tombstone(token) && !self.is_revoked_token(token));
        let value = Vec::from_iter(valid.map(fingerprint)).encode();

        let seal = Definition {
            kind: Kind::User as u8,
            name,
            version,
            values: vec![(self.own, Some(value.into()))],
        };
        self.merge(batch, wall_ms, seal, None);
    }
}
