//! Combines the old records of each user into one.
//!
//! - `USER` has the account's fields as it was created.
//! - `USER:HASH:FIELD` updates one field of the account with that hash.
//! - `USER:HASH:tokens` lists the account's valid tokens. A token that is no newer
//!   than that list and is not in it was revoked, although its tombstone may be gone.

use super::{IMPORTED, OldCatalog};
use crate::{Kind, stable_hash};
use bytes::Bytes;
use packhorse_lane::wire::{Definition, Wire};
use packhorse_model::{BrokerId, SortedMap};

/// The record that makes the cluster require a login. It keeps its name and value.
const LOGIN: &str = ":login";
/// The record with one value for each node that joined with users of its own.
const IMPORTERS: &str = ":importers";
const TOKEN_LIST: &str = "tokens";
const TOKEN: &str = "token:";

impl OldCatalog {
    /// Returns the users as records of the present catalog.
    ///
    /// Of the imported accounts, only those of one node apply: of `source` if this node has chosen
    /// one, and otherwise of the first that imported any.
    pub fn users(&self, source: Option<BrokerId>) -> SortedMap<String, Bytes> {
        let importers = self.get(Kind::User, IMPORTERS);
        let first_importer = importers
            .and_then(|record| record.values.first())
            .map(|(node, _)| *node);
        let source = source.or(first_importer).unwrap_or(self.own);

        let mut users = SortedMap::new();
        if let Some(secret) = self.value(Kind::User, LOGIN) {
            users.insert(LOGIN.to_owned(), secret.clone());
        }

        for record in self
            .list(Kind::User, "")
            .filter(|record| !record.name.contains(':'))
        {
            let applies = |node| record.version != IMPORTED || node == source;
            if let Some((_, Some(account))) = record.values.iter().find(|(node, _)| applies(*node))
            {
                users.insert(record.name.clone(), self.amended(&record.name, account));
            }
        }
        users
    }

    /// Returns the encoded fields of an account after its updates.
    fn amended(&self, user: &str, account: &[u8]) -> Bytes {
        let prefix = format!("{user}:{:016x}:", stable_hash(account));
        let token_list = self.get(Kind::User, &format!("{prefix}{TOKEN_LIST}"));
        let mut fields =
            SortedMap::from_iter(Vec::<(String, Bytes)>::decode(account).unwrap_or_default());

        for field_update in self.list(Kind::User, &prefix) {
            let field = &field_update.name[prefix.len()..];
            let is_revoked = field.starts_with(TOKEN)
                && token_list.is_some_and(|token_list| self.revokes(token_list, field_update));
            let value = self
                .value_of(field_update)
                .and_then(|value| Option::<Bytes>::decode(value).ok()?);

            match value {
                Some(value) if !is_revoked && field != TOKEN_LIST => {
                    fields.insert(field.into(), value)
                }
                _ => fields.remove(field),
            };
        }
        Vec::from_iter(fields).encode().into()
    }

    fn revokes(&self, token_list: &Definition, token: &Definition) -> bool {
        let valid = self
            .value_of(token_list)
            .and_then(|value| Vec::<u64>::decode(value).ok());
        let fingerprint = stable_hash(&(token.name.as_str(), token.version).encode());
        token.version <= token_list.version && !valid.unwrap_or_default().contains(&fingerprint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use packhorse_store::Batch;

    const A: BrokerId = BrokerId([1; 16]);
    const B: BrokerId = BrokerId([2; 16]);

    fn add(catalog: &mut OldCatalog, node: BrokerId, name: &str, version: u64, value: Vec<u8>) {
        let record = Definition {
            kind: Kind::User as u8,
            name: name.into(),
            version,
            values: vec![(node, Some(value.into()))],
        };
        catalog.merge(&mut Batch::default(), 0, &record);
    }

    fn fields(names: &[&str]) -> Vec<u8> {
        Vec::from_iter(names.iter().map(|name| (*name, Bytes::new()))).encode()
    }

    #[test]
    fn a_token_that_the_token_list_omits_stays_revoked() {
        let mut catalog = OldCatalog::new(A);
        let account = fields(&["id"]);
        let prefix = format!("ann:{:016x}:", stable_hash(&account));
        add(&mut catalog, A, "ann", 1, account);
        for (label, version) in [("kept", 5), ("stolen", 5), ("later", 9)] {
            add(
                &mut catalog,
                A,
                &format!("{prefix}token:{label}"),
                version,
                Some(Bytes::new()).encode(),
            );
        }

        let kept = stable_hash(&(format!("{prefix}token:kept"), 5u64).encode());
        add(
            &mut catalog,
            A,
            &format!("{prefix}tokens"),
            7,
            vec![kept].encode(),
        );
        assert_eq!(
            catalog.users(None)["ann"],
            fields(&["id", "token:kept", "token:later"])
        );
    }

    #[test]
    fn only_the_imported_accounts_of_one_node_apply() {
        let mut catalog = OldCatalog::new(B);
        add(&mut catalog, A, IMPORTERS, IMPORTED, Vec::new());
        add(&mut catalog, A, "ann", IMPORTED, fields(&["of a"]));
        add(&mut catalog, B, "ann", IMPORTED, fields(&["of b"]));
        add(&mut catalog, A, "bob", IMPORTED, fields(&[]));

        assert_eq!(catalog.users(None)["ann"], fields(&["of a"]));
        assert_eq!(catalog.users(Some(B))["ann"], fields(&["of b"]));
        assert!(!catalog.users(Some(B)).contains_key("bob"));
    }
}
