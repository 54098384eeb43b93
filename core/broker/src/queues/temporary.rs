//! Keeps one user from creating temporary destinations under the names of another.

use crate::error::{Error, ErrorKind};
use packhorse_model::{DuplicateId, SortedMap};
use std::collections::VecDeque;
use std::sync::Arc;

/// How many connection ids stay reserved for each user. The limit is per user, so that nobody can displace another's.
const RESERVED_PER_USER: usize = 1024;

/// Registry only: the user of each connection id under which temporary destinations were created.
///
/// A name that a client chooses is its connection id and a number, and message ids reveal the former. Without this table,
/// another user could log in under that id while its client is away, create the destination again and get its replies.
#[derive(Debug, Default)]
pub(super) struct ReservedIds {
    users: SortedMap<DuplicateId, Arc<str>>,
    /// Oldest first.
    by_user: SortedMap<Arc<str>, VecDeque<DuplicateId>>,
}

impl ReservedIds {
    /// Reserves the connection id in `alias` for `user`. Fails if it belongs to another user.
    pub(super) fn reserve(&mut self, alias: &str, user: Option<&Arc<str>>) -> Result<(), Error> {
        let id = DuplicateId::of(alias.rsplit_once(':').map_or(alias, |(id, _)| id).as_bytes());
        match (self.users.get(&id).cloned(), user) {
            (Some(holder), _) if Some(&holder) != user => {
                let text = "another user has created temporary destinations under this connection id; use another id";
                return Err(Error::new(ErrorKind::Unauthorized, text));
            }
            (None, Some(user)) => {
                let ids = self.by_user.entry(user.clone()).or_default();
                if ids.len() == RESERVED_PER_USER
                    && let Some(oldest) = ids.pop_front()
                {
                    self.users.remove(&oldest);
                }
                ids.push_back(id);
                self.users.insert(id, user.clone());
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_displaces_only_its_own_ids() {
        let (mut ids, ann, eve) = (ReservedIds::default(), Arc::<str>::from("ann"), Arc::<str>::from("eve"));
        assert!(ids.reserve("ID:ann:1", Some(&ann)).is_ok());
        for number in 0..2 * RESERVED_PER_USER {
            assert!(ids.reserve(&format!("ID:eve-{number}:1"), Some(&eve)).is_ok());
        }
        assert_eq!(ids.users.len(), 1 + RESERVED_PER_USER);
        assert!(ids.reserve("ID:ann:2", Some(&eve)).is_err() && ids.reserve("ID:ann:2", None).is_err());
        assert!(ids.reserve("ID:eve-0:1", Some(&ann)).is_ok());
    }
}
