//! What this member knows of the others. It asks each for its status several times a second, which
//! writes nothing.

use crate::local::Local;
use crate::lock;
use crate::members::{ClientAddress, Members};
use crate::relay::Pacer;
use crate::transport::client::Caller;
use crate::transport::handshake::Failure;
use crate::transport::message::{Details, Standing, Status};
use crate::transport::window::Window;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::{sleep, sleep_until};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A member whose last answer is older is not chosen for anything.
const FRESH: Duration = Duration::from_millis(1_500);
/// A second process of a member counts once it has kept calling for this long, and until it has been
/// silent for as long. A restart looks like one for a moment.
pub(crate) const DUPLICATE_AFTER: Duration = Duration::from_secs(3);

/// The result of the last attempt to ask a member.
#[derive(Clone, Debug)]
pub(crate) enum Contact {
    None,
    Answered(Box<Status>),
    /// It could not be reached, for this reason.
    Silent(String),
    /// Something answers that cannot be in a set with this member, for this reason.
    Refused(String),
}

struct Peer {
    contact: Contact,
    /// When the last request that it has answered was sent.
    asked_at: Option<Instant>,
    /// When it has last answered one of Raft's requests.
    responded_at: Option<Instant>,
    /// Where it has last said that clients reach it.
    client_addresses: Option<Vec<ClientAddress>>,
    /// The callers with its name that are not the process at its address, by their run.
    duplicates: BTreeMap<u64, Duplicate>,
    /// Cuts the pause before the next request short.
    wake: Arc<Notify>,
    pacer: Arc<Pacer>,
    task: JoinHandle<()>,
}

struct Duplicate {
    address: IpAddr,
    first_call: Instant,
    last_call: Instant,
}

impl Peer {
    fn fresh_run(&self) -> Option<u64> {
        match &self.contact {
            Contact::Answered(status) if self.asked_at?.elapsed() < FRESH => Some(status.run),
            _ => None,
        }
    }

    fn note_caller(&mut self, run: u64, address: IpAddr) {
        self.duplicates
            .retain(|_, duplicate| duplicate.last_call.elapsed() < DUPLICATE_AFTER);
        if self.fresh_run().is_none_or(|own| own == run) {
            return;
        }

        let now = Instant::now();
        let duplicate = self.duplicates.entry(run).or_insert(Duplicate {
            address,
            first_call: now,
            last_call: now,
        });
        duplicate.last_call = now;
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        self.task.abort();
        self.pacer.lift_limit();
    }
}

#[derive(Default)]
pub(crate) struct Peers {
    by_name: Mutex<BTreeMap<String, Peer>>,
    windows: Mutex<BTreeMap<String, Arc<Mutex<Window>>>>,
}

impl Peers {
    /// Begins or ends asking, according to the present members.
    pub(crate) fn follow_members(&self, local: &Arc<Local>) {
        local.follow_addresses();
        let members = local.members();
        let mut peers = lock(&self.by_name);
        peers.retain(|name, _| members.get(name).is_some());

        for member in members.all() {
            let name = &member.name;
            if *name != local.options.name && !peers.contains_key(name) {
                let wake = Arc::<Notify>::default();
                let pacer = Arc::<Pacer>::default();
                let task = tokio::spawn(poll(
                    Arc::clone(local),
                    name.clone(),
                    Arc::clone(&wake),
                    Arc::clone(&pacer),
                ));
                let peer = Peer {
                    contact: Contact::None,
                    asked_at: None,
                    responded_at: None,
                    client_addresses: None,
                    duplicates: BTreeMap::new(),
                    wake,
                    pacer,
                    task,
                };
                peers.insert(name.clone(), peer);
            }
        }
    }

    /// Notes a member's response to entries or to a heartbeat.
    pub(crate) fn on_response(&self, name: &str) {
        if let Some(peer) = lock(&self.by_name).get_mut(name) {
            peer.responded_at = Some(Instant::now());
        }
    }

    fn responded_at(&self, name: &str) -> Option<Instant> {
        lock(&self.by_name).get(name)?.responded_at
    }

    /// Sends all others this member's status now.
    pub(crate) fn announce(&self) {
        for peer in lock(&self.by_name).values() {
            peer.wake.notify_one();
        }
    }

    /// Asks a caller at its own address at once, if what it says is news.
    pub(crate) fn on_greeted(&self, caller: &Status, address: IpAddr) {
        let mut peers = lock(&self.by_name);
        let Some(peer) = peers.get_mut(&caller.name) else {
            return;
        };
        let is_known_duplicate = peer.duplicates.contains_key(&caller.run);
        peer.note_caller(caller.run, address);

        let is_voting = |status: &Status| status.details.as_ref().map(|details| details.is_voting);
        let is_news = match &peer.contact {
            Contact::Answered(known) if known.run != caller.run => !is_known_duplicate,
            Contact::Answered(known) => {
                known.serving_term() != caller.serving_term()
                    || known.is_stopping() != caller.is_stopping()
                    || is_voting(known) != is_voting(caller)
            }
            Contact::None | Contact::Silent(_) => true,
            Contact::Refused(_) => false,
        };
        if is_news {
            peer.wake.notify_one();
        }
    }

    /// Returns whether another process has just answered at the caller's address.
    pub(crate) fn has_other_run(&self, caller: &Status) -> bool {
        let run = self.fresh_run(&caller.name);
        run.is_some_and(|run| run != caller.run)
    }

    /// Returns the run that has just answered at a member's address.
    pub(crate) fn fresh_run(&self, name: &str) -> Option<u64> {
        lock(&self.by_name).get(name)?.fresh_run()
    }

    pub(crate) fn is_fresh(&self, name: &str) -> bool {
        self.fresh_run(name).is_some()
    }

    /// Returns the name and the address of each second process of a member.
    pub(crate) fn duplicates(&self) -> Vec<(String, IpAddr)> {
        let mut found = Vec::new();
        for (name, peer) in lock(&self.by_name).iter() {
            for duplicate in peer.duplicates.values() {
                let has_lasted = duplicate.last_call - duplicate.first_call >= DUPLICATE_AFTER;
                if has_lasted && duplicate.last_call.elapsed() < DUPLICATE_AFTER {
                    found.push((name.clone(), duplicate.address));
                }
            }
        }
        found
    }

    /// Returns where clients reach a member, which may be down by now.
    pub(crate) fn client_addresses(&self, name: &str) -> Option<Vec<ClientAddress>> {
        lock(&self.by_name).get(name)?.client_addresses.clone()
    }

    /// Returns whether a member has answered the last request.
    pub(crate) fn answers(&self, name: &str) -> bool {
        let peers = lock(&self.by_name);
        let contact = peers.get(name).map(|peer| &peer.contact);
        matches!(contact, Some(Contact::Answered(_)))
    }

    /// Returns whether the members that answer make up a majority with this one.
    pub(crate) fn has_majority(&self) -> bool {
        let peers = lock(&self.by_name);
        let answers = |peer: &&Peer| matches!(peer.contact, Contact::Answered(_));
        let present = 1 + peers.values().filter(answers).count();
        present * 2 > peers.len() + 1
    }

    pub(crate) fn contacts(&self) -> Vec<(String, Contact)> {
        let peers = lock(&self.by_name);
        let contacts = peers.iter();
        contacts
            .map(|(name, peer)| (name.clone(), peer.contact.clone()))
            .collect()
    }

    /// Returns the members of this set that have answered the last request.
    pub(crate) fn in_set(&self, set_id: u64) -> Vec<OtherMember> {
        let mut others = Vec::new();
        for (name, peer) in lock(&self.by_name).iter() {
            if let Contact::Answered(status) = &peer.contact
                && let Some(standing) = status.standing_in(set_id)
                && let Some(asked_at) = peer.asked_at
            {
                others.push(OtherMember {
                    name: name.clone(),
                    standing,
                    asked_at,
                    journal_format: status.journal_format,
                    time_scale: status.time_scale,
                    members: status.members.clone(),
                    details: status.details.clone(),
                });
            }
        }
        others
    }

    pub(crate) fn window(&self, name: &str) -> Arc<Mutex<Window>> {
        Arc::clone(lock(&self.windows).entry(name.into()).or_default())
    }

    /// Returns what limits the relayed bytes to a member.
    pub(crate) fn pacer(&self, name: &str) -> Arc<Pacer> {
        match lock(&self.by_name).get(name) {
            Some(peer) => Arc::clone(&peer.pacer),
            None => Arc::new(Pacer::unlimited()),
        }
    }

    /// Returns whether the contact has changed in a way that calls for action.
    fn set_contact(&self, name: &str, contact: Contact, asked_at: Instant) -> bool {
        let mut peers = lock(&self.by_name);
        let Some(peer) = peers.get_mut(name) else {
            return false;
        };

        let is_news = match (&peer.contact, &contact) {
            (Contact::Answered(before), Contact::Answered(now)) => {
                before.serving_term() != now.serving_term()
            }
            (Contact::Silent(_), Contact::Silent(_)) => false,
            (Contact::Refused(before), Contact::Refused(now)) if before == now => false,
            (_, Contact::Answered(_)) => {
                tracing::info!("member {name} answers");
                true
            }
            (_, Contact::Silent(why)) => {
                tracing::warn!("member {name} cannot be reached: {why}");
                true
            }
            (_, Contact::Refused(why)) => {
                tracing::error!("member {name} cannot be in a set with this one: {why}");
                true
            }
            (_, Contact::None) => false,
        };

        if let Contact::Answered(status) = &contact {
            peer.asked_at = Some(asked_at);
            if let Some(details) = &status.details
                && !details.client_addresses.is_empty()
            {
                peer.client_addresses = Some(details.client_addresses.clone());
            }
        }
        peer.contact = contact;
        is_news
    }
}

/// Another member of the same set.
#[derive(Clone, Debug)]
pub(crate) struct OtherMember {
    pub(crate) name: String,
    pub(crate) standing: Standing,
    pub(crate) asked_at: Instant,
    pub(crate) journal_format: u32,
    pub(crate) time_scale: u32,
    pub(crate) members: Members,
    pub(crate) details: Option<Details>,
}

impl OtherMember {
    pub(crate) fn is_voting(&self) -> bool {
        let details = self.details.as_ref();
        details.is_none_or(|details| details.is_voting)
    }

    /// Returns the run that it reaches at this member's address.
    pub(crate) fn reached_run(&self) -> Option<u64> {
        self.details.as_ref()?.receiver_run
    }
}

async fn poll(local: Arc<Local>, name: String, wake: Arc<Notify>, pacer: Arc<Pacer>) {
    let mut connection = None;
    let mut failures = 0u64;
    loop {
        let asked_at = Instant::now();
        let probe = pacer.begin_probe();
        let mut asking = pin!(ask(&local, &name, connection.take()));
        let answer = tokio::select! {
            biased;
            answer = &mut asking => answer,
            () = await_silence(&local, &name) => {
                local.relays.set_silent(&name, true);
                asking.await
            }
        };

        let contact = match answer {
            Ok(caller) => {
                let status = caller.status.clone();
                connection = Some(caller);
                local.follow_clock(&status);
                local.relays.set_stopping(&name, status.is_stopping());
                Contact::Answered(Box::new(status))
            }
            Err(Failure::Io(error)) => Contact::Silent(error.to_string()),
            Err(failure) => Contact::Refused(failure.to_string()),
        };

        let has_answered = matches!(contact, Contact::Answered(_));
        pacer.end_probe(probe, has_answered.then(|| asked_at.elapsed()));

        // A single failure may be due to an old connection.
        failures = if has_answered { 0 } else { failures + 1 };
        if failures != 1 {
            local.relays.set_silent(&name, !has_answered);
        }

        if local.peers.set_contact(&name, contact, asked_at) {
            local.changed.notify_one();
        }

        tokio::select! {
            () = sleep(POLL_INTERVAL) => {}
            () = wake.notified() => {}
            () = pacer.await_demand(), if has_answered => {}
        }
    }
}

/// Returns once a member has answered nothing for too long. On a busy slow link, each request can
/// take longer than that, but the responses to earlier ones keep coming.
async fn await_silence(local: &Local, name: &str) {
    let mut since = Instant::now();
    loop {
        sleep_until((since + local.timing.relay_silence()).into()).await;
        match local.peers.responded_at(name) {
            Some(responded_at) if responded_at > since => since = responded_at,
            _ => return,
        }
    }
}

async fn ask(local: &Local, name: &str, connection: Option<Caller>) -> Result<Caller, Failure> {
    if let Some(mut caller) = connection {
        match caller.greet_again(local).await {
            Ok(()) => return Ok(caller),
            Err(error) if error.kind() == ErrorKind::TimedOut => return Err(error.into()),
            // A member closes the connections that have used a secret which it no longer has.
            Err(_) => {}
        }
    }

    let failure = match Caller::connect(local, name).await {
        Ok(caller) => return Ok(caller),
        Err(failure) => failure,
    };
    if let Some(address) = local.other_address(name)
        && let Ok(caller) = Caller::connect_to(local, &address).await
    {
        local.use_address(&address);
        return Ok(caller);
    }
    Err(failure)
}
