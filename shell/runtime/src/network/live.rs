//! The network options of the running broker. Reloads and the database's members both change them.

use super::{Reachable, options};
use crate::load::{Effective, Mistake};
use crate::reload::{Commit, Reloadable};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use packhorse_broker::{Command, Mail, NetworkCommand, NetworkOptions, Secret};
use packhorse_net::{Mailbox, Post};
use packhorse_tls::peers::{KEY_ITERATIONS, derive_key};
use std::sync::{Arc, Mutex, MutexGuard};

const KEY_SALT: &[u8] = b"packhorse cluster";

pub(crate) struct Network {
    pub(crate) listeners: Reachable,
    is_replicated: bool,
    state: Mutex<State>,
}

struct State {
    configured: NetworkOptions,
    /// Applies what the database knows about the cluster, on top of the configuration.
    amendment: Box<dyn Fn(&mut NetworkOptions) + Send>,
    /// The shard that takes changes, once it has its first options.
    shard: Option<Arc<Mailbox>>,
    /// Mail that arrived before that shard started.
    unposted: Vec<Post>,
    is_draining: bool,
    backup: Option<String>,
    database: Option<String>,
    /// Kept because the derivation is slow.
    login_key: Option<LoginKey>,
}

struct LoginKey {
    secret: Secret,
    key: Secret,
}

impl State {
    fn options(&mut self) -> NetworkOptions {
        let mut options = self.configured.clone();
        options.restore.backup.clone_from(&self.backup);
        options.restore.database.clone_from(&self.database);
        (self.amendment)(&mut options);
        if let Some(cluster) = &mut options.cluster {
            cluster.key = Some(self.key_of(&cluster.secret));
        }
        options
    }

    fn key_of(&mut self, secret: &Secret) -> Secret {
        if let Some(known) = &self.login_key
            && known.secret == *secret
        {
            return known.key.clone();
        }

        let key = derive_key(secret.expose().as_bytes(), KEY_SALT, KEY_ITERATIONS);
        let key = Secret::new(STANDARD.encode(key));
        self.login_key = Some(LoginKey {
            secret: secret.clone(),
            key: key.clone(),
        });
        key
    }
}

impl Network {
    pub(crate) fn new(settings: &Effective, listeners: Reachable) -> Result<Network, Mistake> {
        let configured = options(settings, &listeners)?;
        let state = State {
            configured,
            amendment: Box::new(|_| {}),
            shard: None,
            unposted: Vec::new(),
            is_draining: false,
            backup: None,
            database: None,
            login_key: None,
        };
        Ok(Network {
            listeners,
            is_replicated: crate::replica::is_configured(settings),
            state: Mutex::new(state),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("a panic ends the process")
    }

    pub(crate) fn is_clustered(&self) -> bool {
        self.state().configured.cluster.is_some()
    }

    pub(crate) fn time_scale(&self) -> u32 {
        let state = self.state();
        let cluster = state.configured.cluster.as_ref();
        cluster.map_or(1, |cluster| cluster.time_scale as u32)
    }

    /// Sets the id of the backup that the data directory began as, before the shards start.
    pub(crate) fn set_backup(&self, id: Option<String>) {
        self.state().backup = id;
    }

    /// Sets the identity of the database, before the shards start.
    pub(crate) fn set_database(&self, identity: &str) {
        self.state().database = Some(identity.into());
    }

    /// Returns the options to start with. Later changes go to `shard`.
    pub(crate) fn subscribe(&self, shard: &Arc<Mailbox>) -> NetworkOptions {
        let mut state = self.state();
        state.shard = Some(Arc::clone(shard));
        for post in state.unposted.drain(..) {
            shard.post(post);
        }
        state.options()
    }

    /// Sends mail to the shard that takes changes. Mail from before its start precedes its first
    /// client.
    pub(crate) fn post(&self, mail: Box<Mail>) {
        let mut state = self.state();
        match &state.shard {
            Some(shard) => shard.post(Post::Mail(mail)),
            None => state.unposted.push(Post::Mail(mail)),
        }
    }

    /// Replaces what is applied on top of the configuration.
    pub(crate) fn amend(&self, amendment: impl Fn(&mut NetworkOptions) + Send + 'static) {
        self.change(|state| state.amendment = Box::new(amendment));
    }

    /// Changes the state, and sends the resulting options to the shard if that has started.
    fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state();
        change(&mut state);
        // A standby derives its key here, and not when it takes over.
        let options = state.options();
        if let Some(shard) = &state.shard {
            // Checked options are not refused. The gateway never issues id 0, and so drops the
            // reply.
            shard.post(Post::Admin {
                id: 0,
                command: Command::Network(NetworkCommand::Configure(options.into())),
            });
        }
    }

    /// Records whether the node is draining, if `command` starts or ends a drain. Asking the shard
    /// instead would make it survey all lanes.
    pub(crate) fn observe(&self, command: &Command) {
        if let Command::Network(NetworkCommand::ClusterDrain(is_draining)) = command {
            self.state().is_draining = *is_draining;
        }
    }

    /// Notes a drain that the node has begun by itself.
    pub(crate) fn note_drain(&self) {
        self.state().is_draining = true;
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.state().is_draining
    }
}

impl Reloadable for Arc<Network> {
    fn prepare(&self, settings: &Effective) -> Result<Commit, String> {
        let network = Arc::clone(self);
        let options = options(settings, &self.listeners).map_err(|mistake| mistake.0)?;
        Ok(Box::new(move || {
            network.change(|state| state.configured = options)
        }))
    }

    fn applies(&self, setting: &str) -> bool {
        let is_identity = matches!(
            setting,
            "cluster.advertise" | "cluster.secret" | "cluster.secret_file"
        );
        let is_fixed = setting == "cluster.time_scale"
            || (self.is_replicated && setting.starts_with("cluster."))
            || (is_identity && self.state().options().shares_database);
        (setting.starts_with("cluster.") || setting.starts_with("lanes.")) && !is_fixed
    }
}
