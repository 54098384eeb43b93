//! Follows what the database says about users, other nodes and standbys.

use super::launch::Launcher;
use super::{adoption, pause, spawn};
use crate::backend::Services;
use crate::config::ServeConfig;
use crate::exit::ExitReason;
use crate::load::Effective;
use crate::network::{self, Reachable};
use crate::relaunch::Start;
use packhorse_broker::{FailoverServer, HostPort, NetworkOptions, Secret};
use packhorse_http::Phase;
use packhorse_sql::{ClusterView, Database, Error, ErrorKind, Lease, MemberAddress, Membership};
use std::sync::Arc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct Cluster {
    membership: Membership,
    services: Services,
    launcher: Arc<Launcher>,
    view: Option<ClusterView>,
    profile: Profile,
    /// Zero turns adoption off.
    adopt_after: Duration,
}

/// How this process uses a [`ClusterView`].
#[derive(Clone, Copy)]
struct Profile {
    is_adopter: bool,
    is_advertised: bool,
    has_own_secret: bool,
}

impl Cluster {
    pub(super) fn join(
        database: &Database,
        config: &ServeConfig,
        services: &Services,
        launcher: &Arc<Launcher>,
    ) -> Result<Cluster, ExitReason> {
        let address = own_address(&config.effective, &services.network.listeners);
        let profile = Profile {
            is_adopter: launcher.relaunch.start == Start::Adopter,
            is_advertised: address.advertised,
            has_own_secret: !config.effective.secret("cluster.secret")?.is_empty(),
        };

        // An adopter accepts no connections, so it publishes no address.
        let address = if profile.is_adopter {
            None
        } else {
            Some(address)
        };
        Ok(Cluster {
            membership: Membership::new(database, &config.broker.broker_name, address)?,
            services: services.clone(),
            launcher: Arc::clone(launcher),
            view: None,
            profile,
            adopt_after: Duration::from_millis(config.effective.number("store.adopt_after_ms")),
        })
    }

    /// Applies what has changed since the last call.
    pub(super) fn refresh(&mut self) -> Result<(), Error> {
        let view = self.membership.poll()?;

        let have_users_changed = self
            .view
            .as_ref()
            .is_none_or(|old| old.users_revision != view.users_revision);
        if have_users_changed {
            let unreadable = |error| {
                ErrorKind::Unavailable.error(format!("the previous users stay in force: {error}"))
            };
            if self.services.accounts.reload(None).map_err(unreadable)? {
                tracing::info!("audit: applied a change that another process made to the users");
            }
        }

        let previous = self.view.replace(view.clone());
        if previous.as_ref() != Some(&view) {
            let profile = self.profile;
            self.services
                .network
                .amend(move |options| profile.apply(&view, options));
        }
        Ok(())
    }

    /// Returns the other nodes whose versions cannot share a cluster with this one.
    pub(super) fn outdated_nodes(&mut self) -> Result<Vec<String>, Error> {
        self.membership.outdated_nodes()
    }

    /// Continues on a thread of its own, as the holder.
    pub(super) fn follow(mut self, lease: &Lease) -> Result<(), ExitReason> {
        self.membership.set_lease(lease);
        // A standby's view may lack the latest subscriptions. The thread below reports any error.
        let _ = self.refresh();

        let lease = lease.clone();
        let mut last_error = None;
        spawn("cluster", move || {
            while lease.end().is_none() {
                // Both steps run even if the first fails.
                let refreshed = self.refresh();
                let looked_after = self.look_after_others(&lease);
                let error = refreshed.and(looked_after).err();

                if error != last_error
                    && let Some(error) = &error
                {
                    tracing::warn!("cannot follow the cluster: {error}; retrying");
                }
                last_error = error;
                pause(POLL_INTERVAL);
            }
        })
    }

    /// Adopts the nodes that have had no holder for too long, and records whether this one is
    /// draining.
    fn look_after_others(&mut self, lease: &Lease) -> Result<(), Error> {
        self.launcher.adopters.reap();
        if self.profile.is_adopter {
            return Ok(());
        }

        let orphans = self.membership.orphans(self.adopt_after)?;
        if !self.adopt_after.is_zero()
            && lease.is_valid()
            && self.services.node.phase() == Phase::Ready
        {
            let has_tls = !self.services.network.listeners.tls.is_empty();
            for node in &orphans {
                adoption::adopt(&self.launcher, node, has_tls);
            }
        }

        self.membership
            .set_draining(self.services.network.is_draining())
    }
}

impl Profile {
    /// Adds what the database knows to the network options: peers, failover servers and the secret.
    fn apply(self, view: &ClusterView, options: &mut NetworkOptions) {
        options.shares_database = true;
        options.other_nodes.clone_from(&view.other_nodes);

        let tls = false;
        options.standbys = view
            .standbys
            .iter()
            .filter_map(|standby| endpoint(standby, tls))
            .collect();
        if self.is_advertised {
            let servers = |member| {
                [false, true].map(|tls| Some(FailoverServer::new(endpoint(member, tls)?, tls)))
            };
            options.failover_servers = view.alternates.iter().flat_map(servers).flatten().collect();
        }

        let Some(cluster) = &mut options.cluster else {
            return;
        };
        cluster.discovered.extend(
            view.peers
                .iter()
                .filter_map(|peer| endpoint(peer, cluster.tls.is_some())),
        );
        if !self.has_own_secret {
            cluster.secret = Secret::new(view.secret.clone());
        }
        if self.is_adopter {
            cluster.advertise = None;
            options.restore.site = None;
        }
    }
}

fn endpoint(member: &MemberAddress, tls: bool) -> Option<HostPort> {
    let port = if tls { member.tls_port } else { member.port };
    Some(HostPort::new(&member.host, port?))
}

/// Returns the address that this process announces, with a plain and a TLS port. The port of
/// `cluster.advertise` replaces the one that other nodes dial.
fn own_address(settings: &Effective, listeners: &Reachable) -> MemberAddress {
    let mut address = MemberAddress {
        port: network::advertise(None, &listeners.plain).map(|plain| plain.port),
        tls_port: network::advertise(None, &listeners.tls).map(|tls| tls.port),
        ..MemberAddress::default()
    };

    if let Ok(Some(cluster)) = network::cluster(settings, listeners)
        && let Some(HostPort { host, port, .. }) = cluster.advertise
    {
        if cluster.tls.is_some() {
            address.tls_port = Some(port);
        } else {
            address.port = Some(port);
        }
        address.advertised = !host.is_empty() && !settings.text("cluster.advertise").is_empty();
        address.host = host;
    }
    address
}
