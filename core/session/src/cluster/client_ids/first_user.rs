//! Decides which of the users who are connected under one OpenWire connection id came first.
//!
//! Only that user may reserve the id for temporary destinations. Otherwise, anyone who reads the id
//! in a message could keep its client from creating them.

use super::{Table, claim_name, claimed_id};
use crate::links::Links;
use packhorse_catalog::Kind;
use packhorse_engine::context::Context;
use packhorse_engine::mail::NewTemporary;
use packhorse_engine::queues::connection_id_of;
use std::sync::Arc;

impl Links {
    /// Returns whether another user was first to use the OpenWire connection id in the name that
    /// the client chose for `new`. Only the registry shard knows that.
    pub fn is_contested(&self, cx: &Context, new: &NewTemporary) -> bool {
        let Some(alias) = &new.alias else {
            return false;
        };
        if cx.access.is_open() {
            return false;
        }

        let id = Arc::<str>::from(format!("\0{}", connection_id_of(alias)));
        let own_claim = claim_name(id.clone(), new.user.as_deref());
        let prefix = claim_name(id, None);

        let table = &self.client_ids.table;
        let first = first_in_cluster(cx, &prefix).or_else(|| first_on_node(table, &prefix));
        first.is_some_and(|claim| claim != &*own_claim)
    }
}

/// Returns the log's oldest claim on an id. `prefix` is the name of its claims without the user.
fn first_in_cluster<'a>(cx: &'a Context, prefix: &'a str) -> Option<&'a str> {
    let (name, _) = cx
        .catalog
        .list(Kind::ClientId, prefix)
        .filter(|(name, _)| claimed_id(name) == claimed_id(prefix))
        .min_by_key(|(_, record)| record.revision)?;
    Some(name)
}

/// As [`first_in_cluster`], for a single broker and for claims that have not reached the log.
fn first_on_node<'a>(table: &'a Table, prefix: &Arc<str>) -> Option<&'a str> {
    let (name, _) = table
        .range(prefix.clone()..)
        .take_while(|(name, _)| name.starts_with(&**prefix))
        .filter(|(name, _)| claimed_id(name) == claimed_id(prefix))
        .min_by_key(|(_, rivals)| rivals.serial)?;
    Some(name)
}
