//! Keeps one user from creating temporary destinations under the names of another.

use crate::error::{Error, ErrorKind};
use crate::storage::Storage;
use packhorse_lane::wire::Wire;
use packhorse_model::{DuplicateId, SortedMap};
use packhorse_store::{Meta, MetaKind};
use std::sync::Arc;

/// How many connection ids stay reserved for each user. The limit is per user, so that nobody can
/// displace another's.
const RESERVED_PER_USER: usize = 1024;
/// Maximum reserved ids of all users together. At this limit, the user with the most ids loses the
/// oldest one.
const RESERVED_IN_ALL: usize = 1 << 17;

/// Registry only: the user of each connection id under which temporary destinations were created.
///
/// A client names a temporary destination after its connection id, which others can read in its
/// message ids. Without this table, another user could connect under that id while the client is
/// disconnected, create the same destination and receive the client's replies. The table is stored,
/// because a restart disconnects all clients.
#[derive(Debug, Default)]
pub(super) struct ReservedIds {
    users: SortedMap<DuplicateId, Arc<str>>,
    /// Each user's ids by their serial numbers, and so oldest first.
    by_user: SortedMap<Arc<str>, SortedMap<u64, DuplicateId>>,
    next_serial: u64,
}

/// A new reservation, and the id that it displaces.
#[derive(Debug)]
pub(super) struct Reservation {
    id: DuplicateId,
    serial: u64,
    user: Arc<str>,
    displaced: Option<DuplicateId>,
}

impl Reservation {
    pub(super) fn store(&self, storage: &mut Storage) {
        if let Some(displaced) = self.displaced {
            storage.set_meta(MetaKind::ReservedId, displaced.0.encode(), None);
        }
        storage.set_meta(
            MetaKind::ReservedId,
            self.id.0.encode(),
            Some((self.serial, &*self.user).encode()),
        );
    }
}

/// Returns the connection id in the name that a client has chosen for a temporary destination.
pub fn connection_id_of(alias: &str) -> &str {
    alias.rsplit_once(':').map_or(alias, |(id, _)| id)
}

impl ReservedIds {
    /// Returns whether the connection id in `alias` is reserved for any user.
    pub(super) fn contains(&self, alias: &str) -> bool {
        let id = DuplicateId::of(connection_id_of(alias).as_bytes());
        self.users.contains_key(&id)
    }

    /// Reserves the connection id in `alias` for `user`. Returns the reservation if it is new, so
    /// that the caller can store it. Fails if the id belongs to another user.
    pub(super) fn reserve(
        &mut self,
        alias: &str,
        user: Option<&Arc<str>>,
    ) -> Result<Option<Reservation>, Error> {
        let id = DuplicateId::of(connection_id_of(alias).as_bytes());

        match (self.users.get(&id), user) {
            (Some(holder), _) if Some(holder) != user => {
                let text = "another user has created temporary destinations under this connection id; use another id";
                Err(Error::new(ErrorKind::Unauthorized, text))
            }

            (None, Some(user)) => {
                let displaced = self.make_room(user);
                let serial = self.next_serial;
                self.insert(id, serial, user.clone());
                Ok(Some(Reservation {
                    id,
                    serial,
                    user: user.clone(),
                    displaced,
                }))
            }
            _ => Ok(None),
        }
    }

    pub(super) fn recover(&mut self, meta: &Meta) {
        if let Ok(id) = <[u8; 16]>::decode(&meta.key)
            && let Ok((serial, user)) =
                <(u64, &str)>::decode(meta.value.as_deref().unwrap_or_default())
        {
            self.insert(DuplicateId(id), serial, user.into());
        }
    }

    fn insert(&mut self, id: DuplicateId, serial: u64, user: Arc<str>) {
        self.by_user
            .entry(user.clone())
            .or_default()
            .insert(serial, id);
        self.users.insert(id, user);
        self.next_serial = self.next_serial.max(serial.saturating_add(1));
    }

    /// Ends a reservation if one more for `user` would exceed a limit, and returns its id.
    fn make_room(&mut self, user: &Arc<str>) -> Option<DuplicateId> {
        let own_ids = self.by_user.get(user);
        let loser = if own_ids.is_some_and(|ids| ids.len() >= RESERVED_PER_USER) {
            user.clone()
        } else if self.users.len() >= RESERVED_IN_ALL {
            let (with_most_ids, _) = self.by_user.iter().max_by_key(|(_, ids)| ids.len())?;
            with_most_ids.clone()
        } else {
            return None;
        };

        let ids = self.by_user.get_mut(&loser)?;
        let (_, oldest) = ids.pop_first()?;
        if ids.is_empty() {
            self.by_user.remove(&loser);
        }
        self.users.remove(&oldest);
        Some(oldest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_displaces_only_its_own_ids() {
        let mut ids = ReservedIds::default();
        let ann = Arc::<str>::from("ann");
        let eve = Arc::<str>::from("eve");
        assert!(ids.reserve("ID:ann:1", Some(&ann)).is_ok());
        for number in 0..2 * RESERVED_PER_USER {
            assert!(
                ids.reserve(&format!("ID:eve-{number}:1"), Some(&eve))
                    .is_ok()
            );
        }
        assert_eq!(ids.users.len(), 1 + RESERVED_PER_USER);
        assert!(
            ids.reserve("ID:ann:2", Some(&eve)).is_err() && ids.reserve("ID:ann:2", None).is_err()
        );
        assert!(ids.reserve("ID:eve-0:1", Some(&ann)).is_ok());
    }
}
