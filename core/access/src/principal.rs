//! The identity behind a request, and how stored state is tied to it.

use crate::ExternalUser;
use packhorse_sasl::scram;
use std::sync::Arc;

/// Encloses the owner in a transaction's client name. No user name contains it.
const OWNER_MARK: char = '\0';
/// Precedes the id of the owner's account, at the end of a transaction's client name.
const ACCOUNT_MARK: &str = "\0account:";

/// Who is acting.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Principal {
    /// The broker itself, or whoever can write its data directory.
    #[default]
    System,
    /// A loopback peer without an account, and the unverified name that it gave.
    Guest(Option<Arc<str>>),
    /// A user who has logged in.
    User {
        /// The user's name.
        name: Arc<str>,
        /// [`crate::User::id`] at the time of the login.
        id: u32,
    },
    /// A user who has logged in through an identity provider.
    External(Arc<ExternalUser>),
}

impl Principal {
    /// Returns a name for logs.
    pub fn name(&self) -> &str {
        match self {
            Principal::System => "system",
            Principal::Guest(name) => name.as_deref().unwrap_or("anonymous"),
            Principal::User { name, .. } => name,
            Principal::External(user) => &user.name,
        }
    }

    /// Returns the verified user name.
    pub fn user(&self) -> Option<&Arc<str>> {
        match self {
            Principal::User { name, .. } => Some(name),
            Principal::External(user) => Some(&user.name),
            _ => None,
        }
    }

    /// Returns the verified user name, and the groups of an external user, for
    /// [`crate::Access::principal_from_node`].
    pub fn for_other_node(&self) -> Option<String> {
        if let Principal::External(user) = self {
            Some(user.with_groups())
        } else {
            self.user().map(Arc::to_string)
        }
    }

    /// Returns when the login ends, in milliseconds since 1970. Whoever keeps a principal must
    /// enforce that.
    pub fn expires_ms(&self) -> Option<i64> {
        if let Principal::External(user) = self {
            user.expires_ms
        } else {
            None
        }
    }

    /// Maps an id that a client chose into its user's namespace, which no other user can reach.
    ///
    /// The result is stored, so the mapping must never change.
    pub fn scope(&self, id: [u8; 16]) -> [u8; 16] {
        let Some(user) = self.user() else { return id };
        let digest = scram::hmac(user.as_bytes(), &id);
        std::array::from_fn(|at| digest[at])
    }

    /// Returns the client name of this principal's transactions. A prepare stores it, and so stores
    /// the owner.
    pub fn client_name(&self, client_id: &Arc<str>) -> Arc<str> {
        let owner = match self.user() {
            Some(user) => &**user,
            // An empty owner keeps a client id that starts with the mark from naming an owner of
            // its choice.
            None if client_id.starts_with(OWNER_MARK) => "",
            None => return client_id.clone(),
        };

        format!("{OWNER_MARK}{owner}{OWNER_MARK}{client_id}").into()
    }

    /// As [`Principal::client_name`], followed by the id of the user's account, if it has one.
    pub fn client_name_with_account(&self, client_id: &Arc<str>) -> Arc<str> {
        let name = self.client_name(client_id);
        match self {
            Principal::User { id, .. } => format!("{name}{ACCOUNT_MARK}{id}").into(),
            _ => name,
        }
    }

    /// Returns whether a transaction's client name has the id of an account other than this one.
    pub fn is_other_account(&self, client_name: &str) -> bool {
        match (self, split_account(client_name)) {
            (Principal::User { id, .. }, Some((_, owner_id))) => *id != owner_id,
            _ => false,
        }
    }
}

/// Splits `text` into its start and the account id at its end.
fn split_account(text: &str) -> Option<(&str, u32)> {
    let (start, id) = text.rsplit_once(ACCOUNT_MARK)?;
    Some((start, id.parse().ok()?))
}

/// Splits a transaction's [client name](Principal::client_name) into the owner and the client id.
pub fn split_client(client_name: &str) -> (Option<&str>, &str) {
    let owner_and_id = client_name
        .strip_prefix(OWNER_MARK)
        .and_then(|rest| rest.split_once(OWNER_MARK));
    match owner_and_id {
        Some(("", client_id)) => (None, client_id),
        Some((owner, rest)) => {
            let client_id = split_account(rest).map_or(rest, |(client_id, _)| client_id);
            (Some(owner), client_id)
        }
        None => (None, client_name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_name_tells_accounts_of_the_same_name_apart() {
        let ann = |id| Principal::User {
            name: "ann".into(),
            id,
        };
        assert_eq!(
            &*ann(1).client_name_with_account(&"app".into()),
            "\0ann\0app\0account:1"
        );

        for client_id in ["app", "", "app\0account:2"] {
            let name = ann(1).client_name_with_account(&client_id.into());
            assert_eq!(split_client(&name), (Some("ann"), client_id));
            assert!(!ann(1).is_other_account(&name));
            assert!(ann(2).is_other_account(&name));
        }

        // Version 0.2.0 stored only the name.
        assert!(!ann(2).is_other_account("\0ann\0app"));
    }

    #[test]
    fn stored_forms_are_stable_and_a_client_id_cannot_forge_an_owner() {
        let ann = Principal::User {
            name: "ann".into(),
            id: 1,
        };
        let guest = Principal::Guest(Some("ann".into()));

        assert_eq!(
            u128::from_be_bytes(ann.scope([7; 16])),
            0xbf50_24bb_8e45_a886_abc4_fb94_0521_f117
        );
        assert_eq!(guest.scope([7; 16]), [7; 16]);
        assert_eq!(&*ann.client_name(&"app".into()), "\0ann\0app");

        for client_id in ["app", "", "\0bob\0app"] {
            assert_eq!(
                split_client(&ann.client_name(&client_id.into())),
                (Some("ann"), client_id)
            );
            assert_eq!(
                split_client(&guest.client_name(&client_id.into())),
                (None, client_id)
            );
        }
    }
}
