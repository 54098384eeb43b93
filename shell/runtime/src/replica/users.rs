//! Stores the users as a value of the replica set, in the format of the users file.

use super::Membership;
use crate::users_file::format;
use packhorse_access::{Error, ErrorKind, Users};
use packhorse_auth::UserStore;
use packhorse_replica::Key;
use std::any::Any;
use std::sync::Arc;

pub(crate) struct ReplicatedUsers(pub(crate) Arc<Membership>);

impl UserStore for ReplicatedUsers {
    fn lock(&self) -> Result<Box<dyn Any>, Error> {
        // Only the leader writes.
        Ok(Box::new(()))
    }

    fn load(&self) -> Result<Option<Users>, Error> {
        let Some(content) = self.0.member.users() else {
            return Ok(None);
        };

        // A converted broker's users file is here byte for byte.
        let invalid =
            |why: String| ErrorKind::Invalid.error(format!("the users of the replica set: {why}"));
        let text = crate::decode_text(&content).map_err(|error| invalid(error.to_string()))?;
        format::decode(&text).map(Some).map_err(invalid)
    }

    fn save(&self, users: &Users) -> Result<(), Error> {
        let Some(tenure) = self.0.tenure.get() else {
            let text = "this member does not lead its replica set; try again";
            return Err(ErrorKind::Unavailable.error(text));
        };

        let content = format::encode(users).into();
        tenure.set(Key::Users, Some(content)).map_err(|error| {
            ErrorKind::Unavailable.error(format!(
                "{}; the change may have taken effect nevertheless",
                error.text
            ))
        })
    }
}
