//! How the shell keeps a node's stored users in step with the cluster's catalog.

use packhorse_access::Users;

/// A step in sharing users; see [`crate::options::NetworkOptions::shares_users`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UserCommand {
    /// Proposes the edits of the stored users to the cluster, without waiting for its decision.
    /// `None` means that no users are stored.
    /// Answered by [`crate::command::NetworkReply::Users`], or by `Done` if there is nothing to
    /// share.
    Exchange(Option<Box<StoredUsers>>),
    /// As `Exchange`, for a node that cannot read its stored users. The result must not be stored.
    /// The node of a database sends this before it reads its table, and gets `Done`.
    Read,
    /// Reports that the users from the last exchange have been applied, and waits for changes.
    /// Answered by `Done` when another exchange is needed, or when a new `Watch` replaces this one.
    Watch,
    /// Answered by `Done` when the catalog is in force on all reachable nodes.
    AwaitReplication,
    /// Checks whether a client without a login may make a change. Answered by `Done`, or refused if
    /// the cluster may have users that this node has not learned of yet.
    CheckGuest {
        /// Whether the guest's change would give lasting access, as a user or a bridge does.
        grants_access: bool,
    },
    /// Replaces the cluster's users. Answered by [`crate::command::NetworkReply::Acknowledged`], or
    /// by `Done` if this broker keeps its own users, so that the shell must store the change. It is
    /// refused as a conflict if the users are no longer `before`.
    Replace {
        /// The users that the change was made to, or `None` if no login was required.
        before: Option<Box<Users>>,
        /// The changed users.
        after: Box<Users>,
    },
    /// Makes the nodes of a database read its users again. Answered by
    /// [`crate::command::NetworkReply::Acknowledged`] when every current node has done so, or by
    /// `Done` if this node follows no log.
    Barrier,
    /// Answered by `Done` if this node knows of every acknowledged revocation. If the refusal has
    /// the code [`UserCommand::CATCHING_UP`], a login should wait and ask again.
    CheckCurrent,
    /// Answered by `Done` if the user with this name and id was added to the users file while this
    /// node was not current. No other node can have revoked such a user.
    CheckLocalUser {
        /// The user's name.
        name: String,
        /// [`packhorse_access::User::id`].
        id: u32,
    },
}

impl UserCommand {
    /// The code of a node that is not current, and may be so again after an election.
    pub const CATCHING_UP: &str = "catching-up";
    /// The code of a node that has not been current for longer than requests wait.
    pub const NOT_CURRENT: &str = "not-current";
}

/// Users, as a node stores them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredUsers {
    /// The users.
    pub users: Users,
    /// Identifies the exchange with the catalog that these users came from. It is stored with the
    /// users, and local edits do not change it.
    pub revision: Option<u64>,
}

impl StoredUsers {
    /// The id of an administrator from the settings, who is added only to a cluster that has none.
    pub const FIRST_ADMIN_ID: u32 = 0xF125_7AD0;
}
