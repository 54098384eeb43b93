//! Keeps a policymaker's policy from the queues that its rights do not reach.
//!
//! A policymaker has its rights on every name that its pattern matches. That is not enough for a
//! queue that belongs to one user, or that holds the messages of another address.

use super::policy::StoredPolicy;
use crate::mail::QueueDefinition;
use crate::topology::Topology;
use packhorse_model::{QueueKind, QueueName, Temporary};

/// The policymakers whose policies can apply to a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum Authors {
    #[default]
    All,
    Only(Box<str>),
    Nobody,
}

/// What a policymaker's policy needs to apply to a queue, besides matching its name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Restriction {
    authors: Authors,
    /// The address of an anycast queue, which the pattern must match too.
    address: Option<QueueName>,
}

/// Returns the user's name in a stored login. Any further lines are the groups of an external user.
fn user_name(login: &str) -> &str {
    login.lines().next().unwrap_or_default()
}

impl Restriction {
    pub(super) fn allows(&self, policy: &StoredPolicy) -> bool {
        let Some(author) = &policy.author else {
            return true;
        };
        if let Some(address) = &self.address
            && !policy.covers(address.as_str())
        {
            return false;
        }

        match &self.authors {
            Authors::All => true,
            Authors::Only(owner) => &**owner == user_name(&author.login),
            Authors::Nobody => false,
        }
    }
}

impl Topology {
    pub(super) fn restriction_of(&self, queue: &QueueDefinition) -> Restriction {
        let address = match queue.id.kind() {
            QueueKind::Queue => self.forwarding.address_of_queue(queue.name.as_str()),
            _ => None,
        };
        Restriction {
            authors: self.authors_for(queue),
            address: address.cloned(),
        }
    }

    fn authors_for(&self, queue: &QueueDefinition) -> Authors {
        if let Some(declared) = self.declaration_of(queue)
            && declared.owner.is_some()
        {
            return match &declared.creator {
                Some(login) => Authors::Only(user_name(login).into()),
                None => Authors::Nobody,
            };
        }

        if self.was_exclusive(queue.id) || Temporary::parse(queue.address()).is_some() {
            return Authors::Nobody;
        }
        Authors::All
    }
}
