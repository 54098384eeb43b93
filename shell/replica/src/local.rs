//! What the tasks of a member and its public handle share.

use crate::change::Key;
use crate::end::End;
use crate::log::Record;
use crate::member::Options;
use crate::members::{ClientAddress, MemberAddress, Members, id_of};
use crate::peers::Peers;
use crate::relay::Relays;
use crate::reload::Reloaded;
use crate::restore::Damage;
use crate::storage::{self, Storage};
use crate::tenure::Tenure;
use crate::timing::Timing;
use crate::transport::handshake::Credentials;
use crate::transport::message::{Assets, Details, Greeting, Stage, Standing, Status};
use crate::transport::resolver::Resolver;
use crate::{POISONED, Raft, lock};
use bytes::Bytes;
use packhorse_consensus::codec::Codec;
use packhorse_consensus::types::{ReplicaId, random};
use packhorse_journal::Volume;
use packhorse_os::continuous_now;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Condvar, Mutex, OnceLock};
use std::time::{Duration, Instant};
use tokio::sync::Notify;

const WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// A greeting has this many of the latest terms.
const GREETING_TERMS: usize = 4;

pub(crate) struct Local {
    pub(crate) options: Options,
    pub(crate) timing: Timing,
    pub(crate) credentials: Credentials,
    /// A random number for this start.
    pub(crate) run: u64,
    /// Set when the member belongs to a set.
    pub(crate) storage: OnceLock<Storage>,
    /// Set after `storage`.
    pub(crate) raft: OnceLock<Raft>,
    pub(crate) peers: Peers,
    pub(crate) relays: Relays,
    /// Asks the replica to look at its state before the next tick.
    pub(crate) changed: Notify,
    /// Asks for a comparison of the mirror with the others.
    pub(crate) suspicion: Notify,
    /// Held while files are copied from the leader.
    pub(crate) copying: tokio::sync::Mutex<()>,
    /// The entry that every follower should have applied by now.
    pub(crate) expected_index: AtomicU64,
    pub(crate) reloader: OnceLock<Box<dyn Fn() -> Reloaded + Send + Sync>>,
    warned_at: Mutex<Option<Instant>>,
    state: Mutex<State>,
    /// Notified after each [`Local::change`].
    state_changed: Condvar,
}

#[derive(Default)]
pub(crate) struct State {
    pub(crate) end: Option<End>,
    pub(crate) is_stopped: bool,
    pub(crate) assets: Assets,
    /// Why the member has not joined a set yet.
    pub(crate) waits_for: String,
    pub(crate) tenure: Option<Arc<Tenure>>,
    /// The term in which the broker has opened its listeners.
    pub(crate) serving_term: Option<u64>,
    /// The member that serves clients, unless it is this one.
    pub(crate) leader: Option<String>,
    /// What may be wrong with the mirror, until a comparison has cleared it.
    pub(crate) suspicion: Option<String>,
    /// How often the mirror has been suspected, also while it was already.
    pub(crate) suspicions: u64,
    /// The running journal may have read damaged content.
    pub(crate) has_served_damage: bool,
    /// The members that answer and make no progress, possibly including this one.
    pub(crate) stalled: BTreeSet<String>,
    /// The last known leader does not list this member.
    pub(crate) is_removed: bool,
    /// The stored manifest names a successor.
    pub(crate) is_dissolved: bool,
    /// The member must not lead again in this run.
    pub(crate) resignation: Option<Resignation>,
    pub(crate) clock: Option<BrokerTime>,
    /// When the last copy from the leader has ended.
    pub(crate) copied_at: Option<Instant>,
    /// How many copies in a row have not made the mirror complete.
    pub(crate) copy_rounds: u32,
    /// The users of the last manifest that a leader has offered.
    pub(crate) offered_users: Option<Bytes>,
    /// The replicas that vote. During a change, those that vote both before and after it.
    pub(crate) voters: Vec<ReplicaId>,
    /// This follower votes, has caught up, and is reached by the others. So it can stand in for any one
    /// of them.
    pub(crate) is_voting: bool,
    /// The process is shutting down as a follower.
    pub(crate) is_stopping: bool,
    /// Another process answers at this member's address.
    pub(crate) is_duplicate: bool,
    /// The member to which this leader should hand over, because that has more disk space.
    pub(crate) roomier_member: Option<String>,
    pub(crate) damage: Damage,
    /// See [`divergence::list`](crate::divergence::list).
    pub(crate) diverged_copies: Vec<String>,
    /// The settings that should be the same on all members, unless they have their default.
    pub(crate) settings: BTreeMap<String, String>,
    pub(crate) client_addresses: Vec<ClientAddress>,
    /// The members that are at their stored address, and not at the configured one.
    moved: BTreeSet<String>,
    /// The stored members, as [`Local::follow_addresses`] has last seen them.
    stored_members: Option<Members>,
}

#[derive(Clone)]
pub(crate) struct Resignation {
    pub(crate) successor: Option<String>,
    pub(crate) deadline: Instant,
    /// Another member leads, or none can.
    pub(crate) is_complete: bool,
}

/// A reading of the broker's clock.
#[derive(Clone, Copy)]
pub(crate) struct BrokerTime {
    pub(crate) ms: u64,
    pub(crate) at: Instant,
}

impl State {
    pub(crate) fn broker_ms(&self) -> Option<u64> {
        let clock = self.clock?;
        let elapsed = continuous_now().saturating_duration_since(clock.at);
        Some(clock.ms + elapsed.as_millis() as u64)
    }

    /// Returns the term in which this member serves clients now.
    pub(crate) fn serves(&self) -> Option<u64> {
        let tenure = self.tenure.as_ref()?;
        if self.serving_term != Some(tenure.term()) || tenure.is_suspended() {
            return None;
        }
        self.serving_term
    }
}

impl Local {
    pub(crate) fn new(options: Options) -> io::Result<Local> {
        Ok(Local {
            timing: Timing {
                scale: options.time_scale,
            },
            credentials: Credentials::new(
                &options.name,
                options.secrets.clone(),
                Resolver::load(&options.data),
                options.always_encrypts,
            )?,
            run: random()?,
            storage: OnceLock::new(),
            raft: OnceLock::new(),
            peers: Peers::default(),
            relays: Relays::start(options.relay_descriptors)?,
            changed: Notify::new(),
            suspicion: Notify::new(),
            copying: tokio::sync::Mutex::default(),
            expected_index: AtomicU64::new(0),
            reloader: OnceLock::new(),
            warned_at: Mutex::default(),
            state: Mutex::new(State {
                settings: options.settings.clone(),
                ..State::default()
            }),
            state_changed: Condvar::new(),
            options,
        })
    }

    /// Panics before the member has joined a set.
    pub(crate) fn storage(&self) -> &Storage {
        self.storage.get().expect("the member has joined a set")
    }

    pub(crate) fn with<T>(&self, look: impl FnOnce(&State) -> T) -> T {
        look(&lock(&self.state))
    }

    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let result = change(&mut lock(&self.state));
        self.state_changed.notify_all();
        result
    }

    /// Blocks until `is_done` holds or `timeout` has passed.
    pub(crate) fn wait_until(&self, timeout: Duration, is_done: impl Fn(&State) -> bool) {
        let state = lock(&self.state);
        let waited = self
            .state_changed
            .wait_timeout_while(state, timeout, |state| !is_done(state));
        drop(waited.expect(POISONED));
    }

    /// Stops the member. Only the first reason is kept, because later ones follow from it.
    pub(crate) fn fail(&self, end: End) {
        self.change(|state| {
            if !state.is_stopped {
                state.end.get_or_insert(end);
            }
            if let Some(tenure) = state.tenure.take() {
                tenure.end();
            }
        });
        self.changed.notify_one();
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.with(|state| state.end.is_some() || state.is_stopped)
    }

    /// Ends any tenure for good, and has leadership passed on.
    pub(crate) fn resign(&self, successor: Option<String>) {
        let resignation = Resignation {
            successor,
            deadline: Instant::now() + self.timing.hand_over(),
            is_complete: false,
        };
        self.change(|state| {
            state.resignation.get_or_insert(resignation);
        });
        self.changed.notify_one();
    }

    /// Returns whether a warning that strangers or clients can cause may be logged now.
    pub(crate) fn may_warn(&self) -> bool {
        let mut warned_at = lock(&self.warned_at);
        let is_due = warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL);
        if is_due {
            *warned_at = Some(Instant::now());
        }
        is_due
    }

    /// Notes that the mirror may be damaged.
    pub(crate) fn suspect(&self, why: String) {
        let is_new = self.change(|state| {
            state.suspicions += 1;
            state.suspicion.replace(why).is_none()
        });
        if is_new {
            self.suspicion.notify_one();
            self.changed.notify_one();
        }
    }

    /// Returns the members that the set has stored, or else the configured ones.
    pub(crate) fn members(&self) -> Members {
        match self.stored_members() {
            Some(stored) => {
                self.with(|state| stored.at_addresses_of(&self.options.members, &state.moved))
            }
            None => self.options.members.clone(),
        }
    }

    /// Prefers the stored address of a member once an operator has changed that.
    pub(crate) fn follow_addresses(&self) {
        let Some(stored) = self.stored_members() else {
            return;
        };

        let mut state = lock(&self.state);
        let Some(before) = state.stored_members.replace(stored.clone()) else {
            return;
        };
        for member in stored.all() {
            if before.get(&member.name).is_some_and(|old| old != member) {
                state.moved.insert(member.name.clone());
            }
        }
    }

    /// Returns a member's stored or configured address, whichever is not in use, if they differ.
    pub(crate) fn other_address(&self, name: &str) -> Option<MemberAddress> {
        let used = self.members().get(name)?.clone();
        let stored = self.stored_members()?.get(name)?.clone();
        let configured = self.options.members.get(name)?.clone();
        [stored, configured].into_iter().find(|one| *one != used)
    }

    /// Uses a member's stored or configured address from now on.
    pub(crate) fn use_address(&self, member: &MemberAddress) {
        let is_configured = self.options.members.get(&member.name) == Some(member);
        let moved = &mut lock(&self.state).moved;
        if is_configured {
            moved.remove(&member.name);
        } else {
            moved.insert(member.name.clone());
        }
    }

    pub(crate) fn stored_members(&self) -> Option<Members> {
        Members::from_bytes(self.storage.get()?.mirror.value(Key::Members)?)
    }

    /// A founder says that it waits until it runs Raft, so the others keep waiting for it.
    pub(crate) fn stage(&self) -> Stage {
        let Some(storage) = self.raft.get().and(self.storage.get()) else {
            return Stage::Waiting(self.with(|state| state.assets));
        };

        let sighting = storage.sighting();
        let applied = storage.mirror.applied();
        let capacity_bytes = storage.mirror.capacity_bytes();
        let volume = storage.mirror.disk().volume();
        let watermark_bytes = volume.map_or(0, |volume| self.watermark_bytes(volume));
        let owed_bytes = storage.mirror.reserve.deficit_bytes();
        let is_complete = storage.mirror.is_complete();
        let has_users = storage.mirror.value(Key::Users).is_some();
        Stage::Joined(self.with(|state| Standing {
            set_id: storage.identity.set_id,
            sighting,
            applied,
            serving_term: state.serves(),
            avoids_leading: state.suspicion.is_some() || state.resignation.is_some(),
            capacity_bytes,
            free_bytes: volume.map(|volume| volume.free_bytes.saturating_sub(owed_bytes)),
            watermark_bytes,
            is_complete,
            broker_ms: state.broker_ms(),
            has_users,
            is_dissolved: state.is_dissolved,
        }))
    }

    /// Returns whether producers would stop if this member led.
    pub(crate) fn lacks_space_to_lead(&self) -> bool {
        match self.stage() {
            Stage::Joined(standing) => standing.lacks_space_to_lead(),
            Stage::Waiting(_) => false,
        }
    }

    pub(crate) fn watermark_bytes(&self, volume: Volume) -> u64 {
        let options = &self.options;
        packhorse_journal::watermark_bytes(options.segment_bytes, volume, options.min_free_bytes)
    }

    pub(crate) fn greeting(&self, receiver: &str) -> Box<Greeting> {
        let status = Status {
            name: self.options.name.clone(),
            run: self.run,
            members: self.members(),
            stage: self.stage(),
            journal_format: packhorse_journal::FORMAT,
            time_scale: self.timing.scale,
            settings: self.with(|state| state.settings.clone()),
            details: Some(self.details(receiver)),
        };

        let storage = self.storage.get();
        Box::new(Greeting {
            status,
            receiver: storage.and_then(|storage| storage.log.sighting(id_of(receiver))),
        })
    }

    fn details(&self, receiver: &str) -> Details {
        let receiver_run = self.peers.fresh_run(receiver);
        let mut details = self.with(|state| Details {
            version: packhorse_model::broker_version!().into(),
            uptime_ms: self.options.started.elapsed().as_millis() as u64,
            client_addresses: state.client_addresses.clone(),
            receiver_run,
            is_stopping: state.is_stopping,
            is_voting: state.is_voting,
            voters: state.voters.clone(),
            awaits_repair: state.damage.is_any_awaited(),
            diverged_copies: state.diverged_copies.clone(),
            ..Details::default()
        });

        if let Some(storage) = self.storage.get() {
            details.last_entry = storage.log.with(|state| state.last);
            details.used_bytes = storage.mirror.used_bytes();
            details.terms = storage.mirror.history.latest(GREETING_TERMS);
        }
        details
    }

    /// Stops the member if another has seen its log at a later point than this run has found it. It
    /// may have forgotten votes and entries, so it returns with a new nonce.
    pub(crate) async fn check_for_rollback(&self, greeting: &Greeting) -> io::Result<()> {
        let Some(storage) = self.storage.get() else {
            return Ok(());
        };
        let seen = greeting.receiver;
        if !seen.is_some_and(|seen| seen.proves_rollback(&storage.start)) {
            return Ok(());
        }

        // The set has gone on with this member since, and may have no majority without its vote. If
        // the other one has more, it notices that its log has diverged.
        if let Some(details) = &greeting.status.details
            && let Some(applied) = storage.applied_since_start()
            && details
                .last_entry
                .is_none_or(|last| last.leader_id <= applied.leader_id)
        {
            return Ok(());
        }

        let identity = storage::new_identity(storage.identity.set_id, &self.options.name)?;
        storage.log.write(vec![Record::Identity(identity)]).await?;

        let why = format!(
            "member {} has seen this member's log at a later point, as after a rollback of the disk: it votes again once it has caught up",
            greeting.status.name
        );
        self.fail(End::Restart(why.clone()));
        Err(io::Error::other(why))
    }

    pub(crate) fn note_sighting(&self, status: &Status) {
        if let Some(storage) = self.storage.get()
            && let Some(standing) = status.standing_in(storage.identity.set_id)
        {
            storage.log.note_sighting(standing.sighting);
        }
    }

    /// Takes the broker's time from the leader, or from any member if it is not known yet.
    pub(crate) fn follow_clock(&self, status: &Status) {
        let set_id = self.storage.get().map(|storage| storage.identity.set_id);
        let Some(standing) = set_id.and_then(|set_id| status.standing_in(set_id)) else {
            return;
        };

        let mut state = lock(&self.state);
        let is_better = standing.serving_term.is_some() || state.clock.is_none();
        if is_better
            && state.serving_term.is_none()
            && let Some(ms) = standing.broker_ms
        {
            let at = continuous_now();
            state.clock = Some(BrokerTime { ms, at });
        }
    }
}
