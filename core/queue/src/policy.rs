//! The settings in force, which the broker derives from its address settings and the queue's own.

use crate::entries::Setting;
use crate::queue::Queue;
use alloc::sync::Arc;
use packhorse_model::Policy;

impl Queue {
    /// Replaces the settings in force, without writing a record. Messages keep the times that they have.
    pub fn set_policy(&mut self, policy: Arc<Policy>) {
        self.configure(Setting::Policy(policy));
    }

    /// Returns whether the queue has no messages, consumers, browsers, transactions or running operations.
    pub fn is_unused(&self) -> bool {
        self.entries.counts().live().0 == 0
            && self.entries.consumers().len() + self.browsers.len() == 0
            && self.transactions().next().is_none()
            && self.commands.is_empty()
    }
}
