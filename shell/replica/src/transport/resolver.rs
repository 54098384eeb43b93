//! Turns the members' names into addresses, and remembers those for when the names do not resolve.
//!
//! A lookup can take longer than an election. So only the first one for a name is awaited.

use crate::lock;
use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// The least time between two lookups of a name.
const LOOKUP_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Default)]
struct Host {
    /// The result of the last lookup that has succeeded.
    resolved: Vec<SocketAddr>,
    /// Where the member has last proved the secret.
    proven: Option<SocketAddr>,
    is_looking_up: bool,
    looked_up_at: Option<Instant>,
}

#[derive(Default)]
pub(crate) struct Resolver {
    /// By `HOST:PORT`.
    hosts: Arc<Mutex<BTreeMap<String, Host>>>,
    has_unsaved: AtomicBool,
}

fn path_in(data: &Path) -> PathBuf {
    crate::disk::Directory::path_in(data).join("addresses")
}

/// Reads lines of `HOST:PORT IP:PORT`, and skips any other.
pub(crate) fn parse(text: &str) -> BTreeMap<String, SocketAddr> {
    let pairs = text.lines().filter_map(|line| {
        let (name, address) = line.split_once(' ')?;
        Some((name.into(), address.parse().ok()?))
    });
    pairs.collect()
}

impl Resolver {
    /// Begins with the addresses that an earlier run has saved.
    pub(crate) fn load(data: &Path) -> Resolver {
        let text = std::fs::read_to_string(path_in(data)).unwrap_or_default();
        let resolver = Resolver::default();
        for (name, address) in parse(&text) {
            resolver.note_proven(&name, address);
        }
        resolver
    }

    /// Stores the proven addresses if they have changed. A failure is repeated by the next call.
    pub(crate) fn save(&self, data: &Path) {
        if !self.has_unsaved.swap(false, Ordering::Relaxed) {
            return;
        }

        let mut text = String::new();
        for (name, host) in lock(&self.hosts).iter() {
            text.extend(host.proven.map(|address| format!("{name} {address}\n")));
        }

        let path = path_in(data);
        let temporary = path.with_extension("new");
        let saved =
            std::fs::write(&temporary, text).and_then(|()| std::fs::rename(temporary, path));
        self.has_unsaved.fetch_or(saved.is_err(), Ordering::Relaxed);
    }

    /// Returns the addresses to try for `HOST:PORT`, in order.
    pub(super) async fn resolve(&self, name: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = name.parse() {
            return Ok(vec![address]);
        }

        let known = self.known(name);
        if !known.is_empty() {
            self.refresh(name);
            return Ok(known);
        }

        let resolved = Vec::from_iter(tokio::net::lookup_host(name).await?);
        let mut hosts = lock(&self.hosts);
        let host = hosts.entry(name.into()).or_default();
        host.resolved.clone_from(&resolved);
        Ok(resolved)
    }

    fn known(&self, name: &str) -> Vec<SocketAddr> {
        let hosts = lock(&self.hosts);
        let Some(host) = hosts.get(name) else {
            return Vec::new();
        };

        let mut addresses = host.resolved.clone();
        match host.proven {
            Some(proven) if addresses.contains(&proven) => {
                addresses.sort_by_key(|address| *address != proven);
            }
            proven => addresses.extend(proven),
        }
        addresses
    }

    /// Looks a name up in the background, if that is due.
    fn refresh(&self, name: &str) {
        let mut hosts = lock(&self.hosts);
        let host = hosts.entry(name.into()).or_default();
        let is_recent = |at: Instant| at.elapsed() < LOOKUP_INTERVAL;
        if host.is_looking_up || host.looked_up_at.is_some_and(is_recent) {
            return;
        }
        host.is_looking_up = true;

        let hosts = Arc::clone(&self.hosts);
        let name = name.to_owned();
        tokio::task::spawn_blocking(move || {
            let resolved = name.to_socket_addrs();

            let mut hosts = lock(&hosts);
            let host = hosts.entry(name).or_default();
            host.is_looking_up = false;
            host.looked_up_at = Some(Instant::now());
            if let Ok(resolved) = resolved {
                host.resolved = resolved.collect();
            }
        });
    }

    pub(super) fn note_proven(&self, name: &str, address: SocketAddr) {
        if name.parse::<SocketAddr>().is_ok() {
            return;
        }

        let mut hosts = lock(&self.hosts);
        let host = hosts.entry(name.into()).or_default();
        if host.proven.replace(address) != Some(address) {
            self.has_unsaved.store(true, Ordering::Relaxed);
        }
    }
}
