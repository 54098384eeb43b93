//! Checks the rights for a client's request. A node that is not current may lack a grant, so its
//! denials are temporary.

use super::Context;
use crate::error::{Error, ErrorKind};
use packhorse_access::{Principal, Right};

impl Context {
    /// Checks a user's right on a name.
    #[inline]
    pub fn authorize(&self, user: &Principal, right: Right, name: &str) -> Result<(), Error> {
        self.access
            .authorize(user, right, name)
            .map_err(|denial| self.denied(denial))
    }

    /// Checks a user's right on an exchange, whose name is never a pattern.
    pub fn authorize_exchange(
        &self,
        user: &Principal,
        right: Right,
        name: &str,
    ) -> Result<(), Error> {
        self.access
            .authorize_literal(user, right, name)
            .map_err(|denial| self.denied(denial))
    }

    /// Checks that a user may route messages to a name.
    #[inline]
    pub fn authorize_route(&self, user: &Principal, name: &str) -> Result<(), Error> {
        self.access
            .authorize_route(user, name)
            .map_err(|denial| self.denied(denial))
    }

    /// Returns the error for a right that the user lacks on this node.
    #[cold]
    pub fn denied(&self, denial: packhorse_access::Error) -> Error {
        if self.is_current() {
            return denial.into();
        }

        let text = format!(
            "this node has not caught up with its cluster, so try again later; as far as it knows, {}",
            denial.text
        );
        Error::new(ErrorKind::NotJoined, text)
    }
}
