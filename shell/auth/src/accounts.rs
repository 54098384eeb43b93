//! The live users of a broker. A change is durable before it takes effect.

use crate::secrets::random;
use packhorse_access::{Access, Error, Policy, Users};
use std::any::Any;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

/// Durable storage for users, which other processes may change as well.
pub trait UserStore: Send {
    /// Excludes other writers until the result is dropped.
    fn lock(&self) -> Result<Box<dyn Any>, Error>;

    /// Reads the users. Returns `None` if none were ever stored.
    fn load(&self) -> Result<Option<Users>, Error>;

    /// Replaces the users, atomically and durably.
    fn save(&self, users: &Users) -> Result<(), Error>;
}

/// Connects a [`UserStore`] with those of other nodes.
pub trait Replica: Send + Sync {
    /// Returns whether the broker is in a cluster. Otherwise the other methods are not called.
    fn is_shared(&self) -> bool;

    /// Merges the stored users with the cluster's, and passes the result to `install`, even if
    /// storing it fails.
    fn merge(&self, install: &mut dyn FnMut(Option<Users>)) -> Result<(), Error>;

    /// Waits until what was merged is in force on all reachable nodes.
    fn await_others(&self) -> Result<(), Error>;
}

/// The current [`Access`] snapshot, and the only way to change it.
pub struct Accounts {
    /// Held throughout a change, so that snapshots are published in order.
    store: Mutex<Box<dyn UserStore>>,
    current: Mutex<Arc<Access>>,
    replica: OnceLock<Arc<dyn Replica>>,
    publish: Box<dyn Fn(Arc<Access>) + Send + Sync>,
}

impl Accounts {
    /// Loads the users. `publish` receives every snapshot, beginning with this one.
    pub fn open(
        store: impl UserStore + 'static,
        policy: Policy,
        publish: impl Fn(Arc<Access>) + Send + Sync + 'static,
    ) -> Result<Accounts, Error> {
        let access = Arc::new(Access::default().updated(store.load()?, policy));
        publish(access.clone());

        Ok(Accounts {
            store: Mutex::new(Box::new(store)),
            current: Mutex::new(access),
            replica: OnceLock::new(),
            publish: Box::new(publish),
        })
    }

    /// Shares all later changes with other nodes. Only the first call has an effect.
    pub fn set_replica(&self, replica: Arc<dyn Replica>) {
        self.replica.get_or_init(|| replica);
    }

    /// Returns whether changes are shared through a [`Replica`].
    pub fn is_shared(&self) -> bool {
        self.replica().is_some()
    }

    fn replica(&self) -> Option<&Arc<dyn Replica>> {
        self.replica.get().filter(|replica| replica.is_shared())
    }

    /// Returns the current snapshot without waiting for the store.
    pub fn access(&self) -> Arc<Access> {
        lock(&self.current).clone()
    }

    /// Applies `change` to the stored users, blocking on the store. After an error the old users
    /// stay in force.
    ///
    /// In a cluster it also waits for the other nodes. If only that fails, the change stays and
    /// reaches them later.
    pub fn edit<T>(&self, change: impl FnOnce(&mut Users) -> Result<T, Error>) -> Result<T, Error> {
        let Some(replica) = self.replica() else {
            return self.edit_store(change);
        };

        // The first reload merges the cluster's changes, and the second one passes this change on.
        self.reload(None)?;
        let result = self.edit_store(change)?;
        self.reload(None)?;

        replica.await_others()?;
        Ok(result)
    }

    fn edit_store<T>(
        &self,
        change: impl FnOnce(&mut Users) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let store = lock(&self.store);
        let _exclusive = store.lock()?;

        // Another process may have changed the store.
        self.install(store.load()?, None);

        let mut users = self
            .access()
            .users()
            .cloned()
            .unwrap_or_else(|| Users::new(random()));
        let result = change(&mut users)?;

        store.save(&users)?;
        self.install(Some(users), None);
        Ok(result)
    }

    /// Reads the store again, and replaces the policy if one is given. Returns whether anything has
    /// changed.
    pub fn reload(&self, policy: Option<Policy>) -> Result<bool, Error> {
        let store = lock(&self.store);
        let Some(replica) = self.replica() else {
            return Ok(self.install(store.load()?, policy));
        };

        let mut changed = self.install(None, policy);
        replica.merge(&mut |users| changed |= self.install(users, None))?;
        Ok(changed)
    }

    /// Publishes a snapshot with these users and this policy, if it differs. `None` keeps the
    /// present value.
    fn install(&self, users: Option<Users>, policy: Option<Policy>) -> bool {
        let old = self.access();
        let policy = policy.unwrap_or_else(|| old.policy().clone());
        let new = Arc::new(old.updated(users, policy));

        let changed = new.users() != old.users() || new.policy() != old.policy();
        if changed {
            (self.publish)(new.clone());
            *lock(&self.current) = new;
        }
        changed
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("a panic ends the process")
}
