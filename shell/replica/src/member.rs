//! The public handle on a member, and the thread that runs it.

use crate::change::Key;
use crate::end::End;
use crate::local::{BrokerTime, Local};
use crate::members::{ClientAddress, MemberAddress, Members};
use crate::peers::Contact;
use crate::relay::{self, Origin, Refusal, RelayedClient, Relaying};
use crate::reload::{self, Reloaded};
use crate::report::{self, Report, Role};
use crate::tenure::Tenure;
use crate::transport::message::Stage;
use crate::transport::secrets::Secrets;
use crate::transport::{Stream, server};
use crate::{conversion, divergence, joining, lock, replica};
use bytes::Bytes;
use packhorse_consensus::codec::Codec;
use packhorse_disk::Lock;
use std::collections::BTreeMap;
use std::io;
use std::net::TcpListener;
use std::os::fd::BorrowedFd;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// How long a stopping member waits for its reads and flushes.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a stopping follower waits until the leader has closed its clients.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The settings of a member.
#[derive(Clone)]
pub struct Options {
    /// The data directory.
    pub data: PathBuf,
    /// This member's name, which `members` must have.
    pub name: String,
    /// The members with which the set is founded, and their addresses.
    pub members: Members,
    /// What all members prove to each other.
    pub secrets: Secrets,
    /// Whether connections on loopback use TLS too.
    pub always_encrypts: bool,
    /// The factor for all timeouts.
    pub time_scale: u32,
    /// The size of the log. A small volume gets a smaller one.
    pub log_bytes: u64,
    /// The configured size of the journal's segments.
    pub segment_bytes: u64,
    /// The free space below which the journal stops producers, unless that has its default.
    pub min_free_bytes: Option<u64>,
    /// Whether the log may bypass the page cache.
    pub may_write_directly: bool,
    /// The rate at which files are copied from another member.
    pub copy_bytes_per_second: u64,
    /// The rate at which the mirror is compared with the others, or 0 for only when it is suspect.
    pub verify_bytes_per_second: u64,
    /// The pause between two comparisons.
    pub verify_interval: Duration,
    /// The most descriptors that relayed clients may take.
    pub relay_descriptors: usize,
    /// Gives the socket of a client that is relayed the options of a direct one.
    pub tune_client: fn(BorrowedFd<'_>),
    /// When the operator has started this member.
    pub started: Instant,
    /// The settings that should be the same on all members, unless they have their default.
    pub settings: BTreeMap<String, String>,
}

/// Where the clients of a set can connect.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Servers {
    /// With the name of their member. This member comes first, and those that are down last.
    pub addresses: Vec<(String, ClientAddress)>,
    /// No member's addresses are unknown.
    pub is_complete: bool,
}

/// One process of a replica set. Dropping it stops it as a kill would.
pub struct Member {
    local: Arc<Local>,
    thread: Mutex<Option<JoinHandle<()>>>,
    /// Held throughout a change of the members.
    changing_members: Mutex<()>,
    lock: Arc<Lock>,
}

impl Member {
    /// The descriptors that a member needs beside those of the journal and of relayed clients: its
    /// unfinished handshakes, its log, and the connections to and from five others.
    pub const DESCRIPTORS: u64 = server::MAX_HANDSHAKES as u64 + 80;

    /// Locks and reads the data directory, and begins to take part in the set.
    ///
    /// # Errors
    /// The directory is in use, or cannot be read.
    pub fn start(options: Options, listener: TcpListener) -> Result<Member, End> {
        let lock = Arc::new(Lock::take(&options.data)?);
        let local = Arc::new(Local::new(options)?);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .thread_name("replica-io")
            .enable_io()
            .enable_time()
            .build()?;

        let (opened, has_opened) = mpsc::channel();
        let shared = Arc::clone(&local);
        let thread = std::thread::Builder::new()
            .name("replica".into())
            .spawn(move || {
                if let Err(end) = runtime.block_on(run(&shared, listener, opened)) {
                    shared.fail(end);
                }
                if let Some(storage) = shared.storage.get() {
                    storage.log.stop();
                }
                shared.relays.stop();
                runtime.shutdown_timeout(STOP_TIMEOUT);
            })?;

        let member = Member {
            local,
            thread: Mutex::new(Some(thread)),
            changing_members: Mutex::default(),
            lock,
        };
        if has_opened.recv().is_err() {
            member.join();
        }
        match member.end() {
            None | Some(End::Dissolved | End::Diverged | End::Restart(_)) => Ok(member),
            Some(end) => Err(end),
        }
    }

    /// Returns the lock of the data directory.
    pub fn directory_lock(&self) -> Arc<Lock> {
        Arc::clone(&self.lock)
    }

    /// Returns why the member has stopped, if it has by itself.
    pub fn end(&self) -> Option<End> {
        self.local.with(|state| state.end.clone())
    }

    /// Returns the tenure, while this member may run the journal.
    pub fn tenure(&self) -> Option<Arc<Tenure>> {
        self.local.with(|state| state.tenure.clone())
    }

    /// Returns the other member that serves the clients, if one does.
    pub fn other_leader(&self) -> Option<String> {
        self.local.with(|state| state.leader.clone())
    }

    /// Returns whether this member serves the clients.
    pub fn serves(&self) -> bool {
        self.local.with(|state| state.serves().is_some())
    }

    /// Blocks until the tenure or the leader changes, the member ends, or `timeout` has passed.
    pub fn await_change(&self, timeout: Duration) {
        let look = |state: &crate::local::State| {
            let term = state.tenure.as_ref().map(|tenure| tenure.term());
            (term, state.leader.clone())
        };
        let before = self.local.with(look);
        self.local.wait_until(timeout, |state| {
            state.end.is_some() || look(state) != before
        });
    }

    /// Returns whether this member has passed leadership on for the rest of its run.
    pub fn has_resigned(&self) -> bool {
        self.local.with(|state| {
            let resignation = state.resignation.as_ref();
            resignation.is_some_and(|resignation| resignation.is_complete)
        })
    }

    /// Returns a value as this member has applied it.
    pub fn value(&self, key: Key) -> Option<Bytes> {
        self.local.storage.get()?.mirror.value(key)
    }

    /// Returns the users file. A member that is still getting its first copy has the leader's, so that
    /// it does not go without logins meanwhile.
    pub fn users(&self) -> Option<Bytes> {
        let mirror = &self.local.storage.get()?.mirror;
        if mirror.applied().is_some() {
            return mirror.value(Key::Users);
        }
        self.local.with(|state| state.offered_users.clone())
    }

    /// Returns whether the set has users, or this member cannot rule that out yet.
    pub fn may_have_users(&self) -> bool {
        let storage = self.local.storage.get();
        if self.users().is_some()
            || (storage.is_none() && self.local.with(|state| state.assets.has_users))
        {
            return true;
        }

        let mut has_seen_copy = storage.is_some_and(|storage| storage.mirror.applied().is_some());
        let contacts = self.local.peers.contacts();
        let mut have_all_answered = !contacts.is_empty();
        for (_, contact) in contacts {
            let Contact::Answered(status) = contact else {
                have_all_answered = false;
                continue;
            };
            if status.has_users() {
                return true;
            }
            if let Stage::Joined(standing) = status.stage {
                has_seen_copy |= standing.applied.is_some();
            }
        }
        !has_seen_copy && !have_all_answered
    }

    /// Returns the broker's time in milliseconds, unless all members have restarted since a leader
    /// served.
    pub fn broker_ms(&self) -> Option<u64> {
        self.local.with(|state| state.broker_ms())
    }

    /// Notes that the broker's time was `ms` at an instant of the continuous clock.
    pub fn set_broker_time(&self, ms: u64, at: Instant) {
        self.local
            .change(|state| state.clock = Some(BrokerTime { ms, at }));
    }

    /// Tells the others that this member serves clients. `recipient` takes those that they relay. It
    /// must not block.
    pub fn begin_serving(
        &self,
        tenure: &Tenure,
        recipient: impl Fn(RelayedClient) -> Result<(), Refusal> + Send + Sync + 'static,
    ) {
        let relays = &self.local.relays;
        relays.recipient.get_or_init(|| Box::new(recipient));
        self.local
            .change(|state| state.serving_term = Some(tenure.term()));
        self.local.changed.notify_one();
        self.local.peers.announce();
    }

    /// Sets where clients reach this member.
    pub fn set_client_addresses(&self, addresses: Vec<ClientAddress>) {
        self.local
            .change(|state| state.client_addresses = addresses);
    }

    /// Returns where clients reach each member.
    pub fn servers(&self) -> Servers {
        let local = &self.local;
        let own_name = &local.options.name;
        let mut members = local.members().all().to_vec();
        members
            .sort_by_key(|member| (member.name != *own_name, !local.peers.answers(&member.name)));

        let mut servers = Servers {
            addresses: Vec::new(),
            is_complete: true,
        };
        for member in members {
            let addresses = if member.name == *own_name {
                Some(local.with(|state| state.client_addresses.clone()))
            } else {
                local.peers.client_addresses(&member.name)
            };
            servers.is_complete &= addresses.is_some();

            for mut address in addresses.unwrap_or_default() {
                if address.host.is_empty() {
                    address.host = member.host_and_port().0.into();
                }
                servers.addresses.push((member.name.clone(), address));
            }
        }
        servers
    }

    /// Returns whether this member serves, or relays and could stand in for any other. Only then may
    /// another member be stopped.
    pub fn is_ready(&self) -> bool {
        report::is_ready(&self.local)
    }

    /// Returns whether a new client of this member would wait in vain for a leader.
    pub fn is_cut_off(&self) -> bool {
        let (has_leader, is_excluded) = self.local.with(|state| {
            let is_excluded = state.is_duplicate || state.is_removed;
            (state.leader.is_some(), is_excluded)
        });
        !has_leader && (is_excluded || !self.local.peers.has_majority())
    }

    /// Returns the member to which this leader should hand over, because producers lack space under it.
    pub fn roomier_member(&self) -> Option<String> {
        self.local.with(|state| state.roomier_member.clone())
    }

    /// Has the leader close this follower's clients, and waits a moment for that.
    pub fn dismiss_clients(&self) {
        self.local.resign(None);
        self.local.change(|state| state.is_stopping = true);
        self.local.peers.announce();

        let deadline = Instant::now() + DRAIN_TIMEOUT;
        let clients = &self.local.relays.client_count;
        while clients.load(Ordering::Relaxed) > 0
            && self.other_leader().is_some()
            && Instant::now() < deadline
        {
            self.local.wait_until(DRAIN_POLL_INTERVAL, |_| false);
        }
    }

    /// Sets what reloads the configuration when another member asks for that. It may block.
    pub fn set_reloader(&self, reloader: impl Fn() -> Reloaded + Send + Sync + 'static) {
        self.local.reloader.get_or_init(|| Box::new(reloader));
    }

    /// Has all other members reload their configuration, and returns the result of each.
    pub fn reload_others(&self) -> Vec<(String, Reloaded)> {
        let runtime = &self.local.relays.runtime;
        runtime.block_on(reload::reload_others(&self.local))
    }

    /// Returns whether `secrets` include the current one, or the other members refuse that.
    pub fn may_switch_to(&self, secrets: &Secrets) -> bool {
        let contacts = self.local.peers.contacts();
        let any = |is: fn(&Contact) -> bool| contacts.iter().any(|(_, contact)| is(contact));
        let is_refused = any(|contact| matches!(contact, Contact::Refused(_)))
            && !any(|contact| matches!(contact, Contact::Answered(_)));
        is_refused || self.local.credentials.keyring.is_continued_by(secrets)
    }

    /// Replaces [`Options::secrets`] and [`Options::settings`].
    pub fn reconfigure(&self, secrets: Secrets, settings: BTreeMap<String, String>) {
        self.local.credentials.keyring.replace(secrets);
        self.local.change(|state| state.settings = settings);
    }

    /// Lets the deliveries that wait for the repair of a message go on without it. Returns whether
    /// any did.
    pub fn skip_damage(&self) -> bool {
        self.local.change(|state| state.damage.skip_awaited())
    }

    /// Passes the clients of these listeners to the leader.
    ///
    /// # Errors
    /// A listener cannot be polled.
    pub fn relay_clients(
        &self,
        listeners: Vec<(&'static str, TcpListener)>,
    ) -> io::Result<Relaying> {
        relay::relay_clients(&self.local, listeners)
    }

    /// Connects to a listener of the leader on behalf of a client.
    ///
    /// # Errors
    /// No member leads within a few seconds, or it refuses.
    pub async fn open_relay(&self, scheme: &str, origin: Origin) -> io::Result<Box<dyn Stream>> {
        let (leader, _) = relay::open(&self.local, scheme, origin).await?;
        Ok(leader.stream)
    }

    /// Notes that the journal has found damage. The member compares its files with the others, and
    /// until then lets another one open the journal.
    pub fn report_damage(&self, what: &str) {
        self.local.suspect(what.into());
    }

    /// Returns whether the journal has read content that fails its checksums and was not restored.
    pub fn has_served_damage(&self) -> bool {
        self.local.with(|state| state.has_served_damage)
    }

    /// Returns what may be wrong with this member's copy, until a comparison has cleared it.
    pub fn suspicion(&self) -> Option<String> {
        self.local.with(|state| state.suspicion.clone())
    }

    /// Returns the state of the set.
    pub fn report(&self) -> Report {
        report::report(&self.local)
    }

    /// Adds a member, which can then be started with an empty directory, or changes the address of
    /// one that is down.
    ///
    /// # Errors
    /// Why it cannot be added.
    pub fn add(&self, member: MemberAddress) -> Result<(), String> {
        self.change_members(|members| {
            if members.contains(&member) {
                return Ok(());
            }

            let name = &member.name;
            if *name == self.local.options.name || self.local.peers.answers(name) {
                return Err(format!(
                    "member {name} answers at its present address; stop it before you change that"
                ));
            }
            members.retain(|other| other.name != *name);
            members.push(member);
            Ok(())
        })
    }

    /// Removes a member.
    ///
    /// # Errors
    /// Why it cannot be removed.
    pub fn remove(&self, name: &str) -> Result<(), String> {
        self.change_members(|members| {
            let report = self.report();
            if name == report.name {
                return Err(format!(
                    "member {name} leads; run `packhorse replica hand-over` first"
                ));
            }

            let others = report.members.iter().filter(|other| other.member.name != name);
            let voting = others.filter(|other| matches!(other.role, Role::Leader | Role::Follower));
            if voting.count() < Members::MIN {
                return Err(format!(
                    "{} members that are up and have caught up must remain after member {name} is removed; add its replacement first",
                    Members::MIN
                ));
            }

            members.retain(|member| member.name != name);
            Ok(())
        })
    }

    fn change_members(
        &self,
        change: impl FnOnce(&mut Vec<MemberAddress>) -> Result<(), String>,
    ) -> Result<(), String> {
        let _exclusive = lock(&self.changing_members);
        let tenure = self.tenure().ok_or("this member does not lead")?;

        let mut members = self.local.members().all().to_vec();
        change(&mut members)?;
        let members = Members::new(members)?.to_bytes();
        tenure.set(Key::Members, Some(members)).map_err(|error| {
            format!(
                "{}; the change may have taken effect nevertheless",
                error.text
            )
        })?;

        self.local.follow_addresses();
        Ok(())
    }

    /// Ends any tenure for good, and waits a few seconds until another member leads: the one that is
    /// named if it can, or else the most advanced.
    pub fn resign(&self, successor: Option<String>) {
        self.local.resign(successor);
        let timeout = self.local.timing.hand_over();
        self.local.wait_until(timeout, |state| {
            let resignation = state.resignation.as_ref();
            state.end.is_some() || resignation.is_some_and(|resignation| resignation.is_complete)
        });
    }

    /// Dissolves the set in favor of this member, whose journal must be closed. All members then end,
    /// this one last, with [`End::Dissolved`].
    ///
    /// # Errors
    /// The tenure has ended, and the set may or may not be dissolved.
    pub fn dissolve(&self, tenure: &Tenure) -> Result<(), String> {
        let name = Bytes::from(self.local.options.name.clone());
        let dissolved = tenure.set(Key::Successor, Some(name));
        dissolved.map_err(|error| error.text)?;

        self.local
            .wait_until(self.local.timing.transfer(), |state| state.end.is_some());
        Ok(())
    }

    /// Turns the directory into that of a single broker, after [`End::Dissolved`].
    ///
    /// # Errors
    /// A file cannot be linked or written. The next start tries again.
    pub fn convert_back(&self) -> Result<(), End> {
        assert_eq!(self.end(), Some(End::Dissolved));
        self.join();

        let is_restored = false;
        let mirror = &self.local.storage().mirror;
        Ok(conversion::export(
            &self.local.options.data,
            mirror,
            is_restored,
        )?)
    }

    /// Moves the member's files to another directory, after [`End::Diverged`]. Returns that.
    ///
    /// # Errors
    /// A file cannot be moved or written.
    pub fn set_copy_aside(&self) -> Result<PathBuf, End> {
        assert_eq!(self.end(), Some(End::Diverged));
        self.join();

        let data = &self.local.options.data;
        Ok(divergence::set_aside(data, self.local.storage())?)
    }

    /// Stops the member, and waits for its thread.
    pub fn stop(&self) {
        self.local.change(|state| state.is_stopped = true);
        self.local.changed.notify_one();
        self.join();
    }

    fn join(&self) {
        let thread = lock(&self.thread).take();
        if let Some(thread) = thread {
            let _ = thread.join();
        }
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.stop();
    }
}

async fn run(
    local: &Arc<Local>,
    listener: TcpListener,
    opened: mpsc::Sender<()>,
) -> Result<(), End> {
    // Nothing is answered before the log is read, because a greeting may show it to be outdated.
    if let Some(storage) = joining::resume(local).await? {
        local.storage.get_or_init(|| storage);
    }

    listener.set_nonblocking(true)?;
    let listener = tokio::net::TcpListener::from_std(listener)?;
    let _ = opened.send(());
    let serve = || {
        tokio::spawn(server::run(Arc::clone(local), listener));
        local.peers.follow_members(local);
    };

    // A member of a set must not look like one that waits, or the others might found another.
    if local.storage.get().is_some() {
        return replica::run(Arc::clone(local), serve).await;
    }

    serve();
    let Some(storage) = joining::join(local).await? else {
        return Ok(());
    };
    local.storage.get_or_init(|| storage);
    replica::run(Arc::clone(local), || {}).await
}
