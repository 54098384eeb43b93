//! Checks login attempts, at most two at a time, which bounds the CPU and memory that hashing takes.
//!
//! Attempts that need a hash wait in a fair queue. The rest are decided on arrival. Guessing is
//! slowed only afterwards, by [`Throttle`], so that a right password does not wait for the
//! penalties of wrong ones.

use crate::fair::FairQueue;
use crate::parallel;
use crate::providers::{BrowserLogin, IdentityProvider, Pool};
use crate::secrets::{random, verify_password};
use crate::throttle::{Answer, Throttle};
use packhorse_access::{Attempt, PasswordHash, Proof, Verdict};
use packhorse_sasl::scram::{self, Key};
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// Maximum attempts that wait for a hash.
const MAX_WAITING: usize = 1 << 16;
/// Maximum attempts from one address that wait for a hash.
const MAX_WAITING_PER_SOURCE: usize = 1 << 14;
/// Maximum passwords that are hashed at once. Each takes a core and 19 MiB.
const MAX_PARALLEL_HASHES: usize = 2;
/// Maximum remembered passwords.
const MAX_CACHED: usize = 1 << 16;
/// From this many held answers on, an attempt that is known to be wrong is not hashed.
///
/// Below that it is hashed anyway, so that its timing does not show whether the user exists. In a
/// flood, the throttle's pacing hides that difference.
const FLOOD: usize = 16;
/// Wrong passwords may keep the thread busy for this long, and from then on for half of the time.
const BURST: Duration = Duration::from_secs(3);
/// The least time between two log lines about abandoned failures.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

type Reply = Box<dyn FnOnce(Verdict) + Send>;
/// Where an attempt comes from: an IPv4 address or an IPv6 /64 network, or `None` if the peer has
/// no IP address.
pub(crate) type Source = Option<IpAddr>;

/// A submitted attempt.
pub(crate) struct LoginCheck {
    /// The connection owns the attempt, so this is dead once the client has left.
    pub(crate) attempt: Weak<Attempt>,
    pub(crate) reply: Reply,
    pub(crate) arrived: Instant,
}

/// An attempt that has left the queue, and needs a hash.
struct Undecided {
    attempt: Arc<Attempt>,
    job: LoginCheck,
}

/// The attempts for one user name from one source. A failure delays the successes with the same
/// key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ThrottleKey {
    source: Source,
    /// A keyed hash of the user name.
    user: Key,
}

/// A handle on the checking thread, which ends with its last handle.
#[derive(Clone)]
pub struct Checker {
    jobs: Sender<LoginCheck>,
    has_backlog: Arc<AtomicBool>,
    providers: Vec<Arc<Pool>>,
}

impl Checker {
    /// Starts the thread. It answers a failed attempt no sooner than after `failure_delay`.
    pub fn start(failure_delay: Duration) -> io::Result<Checker> {
        let (sender, jobs) = channel();
        let has_backlog = Arc::<AtomicBool>::default();
        let checker = Checker {
            jobs: sender,
            has_backlog: Arc::clone(&has_backlog),
            providers: Vec::new(),
        };

        std::thread::Builder::new()
            .name("logins".into())
            .spawn(move || {
                let mut worker = Worker::new(failure_delay);
                // A panic loses only the attempt at hand, whose connection runs into its login
                // timeout.
                while catch_unwind(AssertUnwindSafe(|| worker.run(&jobs, &has_backlog))).is_err() {}
            })?;
        Ok(checker)
    }

    /// Adds a provider to this handle and its later clones.
    pub fn add_provider(&mut self, provider: Arc<dyn IdentityProvider>) -> io::Result<()> {
        let pool = Pool::start(provider, &self.jobs)?;
        self.providers.push(pool);
        Ok(())
    }

    /// Returns the login for browsers that a provider offers.
    pub fn browser_login(&self) -> Option<Arc<dyn BrowserLogin>> {
        self.providers
            .iter()
            .find_map(|pool| Arc::clone(&pool.provider).browser_login())
    }

    /// Returns whether attempts are waiting to be hashed.
    pub fn has_backlog(&self) -> bool {
        self.has_backlog.load(Ordering::Relaxed)
    }

    /// Submits an attempt without blocking. Dropping the attempt cancels the check and its reply.
    pub fn check(&self, attempt: Weak<Attempt>, reply: impl FnOnce(Verdict) + Send + 'static) {
        let job = LoginCheck {
            attempt,
            reply: Box::new(reply),
            arrived: Instant::now(),
        };

        if let Some(attempt) = job.attempt.upgrade()
            && let Some(pool) = self.pool_for(&attempt)
        {
            pool.submit(&attempt.peer, job);
            return;
        }

        // The thread outlives every handle.
        let _ = self.jobs.send(job);
    }

    /// Returns the pool of the provider that must check an attempt, if any.
    fn pool_for(&self, attempt: &Attempt) -> Option<&Arc<Pool>> {
        let kind = attempt.provider?;
        self.providers
            .iter()
            .find(|pool| pool.provider.kind() == kind)
    }
}

/// The passwords that were verified before, so that a repeated login needs no slow hash.
struct Cache {
    /// A random key for the fingerprints, which never leaves the process.
    key: Key,
    /// The fingerprint of each verified password, by its salted hash, so that a changed password is
    /// never found.
    passwords: BTreeMap<String, Key>,
}

impl Cache {
    fn fingerprint(&self, password: &str, hash: &PasswordHash) -> Key {
        let key_for_hash = scram::hmac(&self.key, hash.argon2id.as_bytes());
        scram::hmac(&key_for_hash, scram::normalize(password).as_bytes())
    }

    /// Returns whether a password is right, if that is known without hashing.
    fn get(&self, password: &str, hash: &PasswordHash) -> Option<bool> {
        let fingerprint = self.fingerprint(password, hash);
        match self.passwords.get(&hash.argon2id) {
            Some(known) => Some(scram::keys_equal(known, &fingerprint)),
            // The decoy of an unknown user matches nothing.
            None if hash.argon2id.is_empty() => Some(false),
            None => None,
        }
    }

    fn insert(&mut self, password: &str, hash: &PasswordHash) {
        if self.passwords.len() >= MAX_CACHED {
            self.passwords.clear();
        }
        self.passwords
            .insert(hash.argon2id.clone(), self.fingerprint(password, hash));
    }
}

/// The state of the checking thread.
struct Worker {
    cache: Cache,
    /// Each stored hash has a lane, so all invented names share one.
    waiting: FairQueue<Source, String, LoginCheck>,
    throttle: Throttle<ThrottleKey, LoginCheck>,
    parallel_hashes: usize,
    /// No password is hashed before this time. It lags the clock by up to [`BURST`], which is the
    /// budget for failures.
    paused_until: Instant,
    /// Unreported failures whose clients did not wait for the answer.
    abandoned: u64,
    next_report: Instant,
}

impl Worker {
    fn new(failure_delay: Duration) -> Worker {
        let now = Instant::now();
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Worker {
            cache: Cache {
                key: random(),
                passwords: BTreeMap::new(),
            },
            waiting: FairQueue::new(),
            throttle: Throttle::new(failure_delay, now),
            parallel_hashes: cores.min(MAX_PARALLEL_HASHES),
            paused_until: full_budget(now),
            abandoned: 0,
            next_report: now,
        }
    }

    fn run(&mut self, jobs: &Receiver<LoginCheck>, has_backlog: &AtomicBool) {
        loop {
            let timeout = self.deadline().map_or(Duration::MAX, |at| {
                at.saturating_duration_since(Instant::now())
            });
            match jobs.recv_timeout(timeout) {
                Ok(job) => self.admit(job),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            for job in jobs.try_iter().take(MAX_WAITING) {
                self.admit(job);
            }

            has_backlog.store(self.waiting.len() > 0, Ordering::Relaxed);
            self.check_next(Instant::now(), verify_password);
            self.answer(Instant::now());
            has_backlog.store(self.waiting.len() > 0, Ordering::Relaxed);
        }
    }

    /// Returns when the next hash may start or the next answer is due, whichever is first.
    fn deadline(&self) -> Option<Instant> {
        let next_answer = self.throttle.deadline();
        if self.waiting.len() == 0 {
            return next_answer;
        }

        let next_check = self.paused_until;
        Some(next_answer.map_or(next_check, |due| due.min(next_check)))
    }

    /// Decides a new attempt at once if that needs no hash, and otherwise queues it.
    fn admit(&mut self, job: LoginCheck) {
        let Some(attempt) = job.attempt.upgrade() else {
            return;
        };
        let source = source_of(&attempt.peer);

        // A guess that is certain to fail delays right answers from now on, even if it is abandoned
        // before its hash.
        if attempt.provider.is_none()
            && let Proof::Password(password) = &attempt.proof
            && self.cache.get(password, &attempt.hash) == Some(false)
        {
            self.throttle
                .note_failure(self.throttle_key(&attempt), job.arrived);
        }

        if let Some(is_right) = decide_without_hash(&self.cache, self.throttle.len(), &attempt) {
            self.conclude(&attempt, is_right, job);
        } else if self.waiting.len() >= MAX_WAITING
            || self.waiting.len_of(source) >= MAX_WAITING_PER_SOURCE
        {
            (job.reply)(Verdict::Busy);
        } else {
            self.waiting
                .push(source, attempt.hash.argon2id.clone(), job);
        }
    }

    /// Checks the next waiting attempts, unless failures have used up their budget.
    fn check_next(&mut self, now: Instant, verify: impl Fn(&str, &PasswordHash) -> bool + Sync) {
        if now < self.paused_until {
            return;
        }

        let undecided = self.take_undecided();
        let attempts = Vec::from_iter(undecided.iter().map(|next| &*next.attempt));
        let results = parallel::map(&attempts, |attempt| {
            let is_right = match &attempt.proof {
                Proof::Password(password) => verify(password, &attempt.hash),
                _ => false,
            };
            (is_right, now.elapsed())
        });

        for (Undecided { attempt, job }, (is_right, took)) in undecided.into_iter().zip(results) {
            if is_right && let Proof::Password(password) = &attempt.proof {
                self.cache.insert(password, &attempt.hash);
            } else {
                // Charging twice the time of the hash limits failures to half of one core.
                self.paused_until = self.paused_until.max(full_budget(now)) + 2 * took;
            }
            self.conclude(&attempt, is_right, job);
        }
    }

    /// Takes the attempts to hash next. They are for different users, because the first hash of a
    /// user decides the other attempts too.
    fn take_undecided(&mut self) -> Vec<Undecided> {
        let mut taken = Vec::from_iter(self.pop_waiting());
        while (1..self.parallel_hashes).contains(&taken.len())
            && let Some(hash) = self.waiting.next_lane()
            && taken.iter().all(|next| next.attempt.hash.argon2id != *hash)
        {
            taken.extend(self.pop_waiting());
        }
        taken
    }

    /// Takes the next attempt from the queue, and returns it if it needs a hash. It may have been
    /// abandoned or become decidable while it waited.
    fn pop_waiting(&mut self) -> Option<Undecided> {
        let decide =
            |attempt: &Attempt| decide_without_hash(&self.cache, self.throttle.len(), attempt);
        let is_free = |job: &LoginCheck| {
            job.attempt
                .upgrade()
                .is_none_or(|attempt| decide(&attempt).is_some())
        };
        let job = self.waiting.pop(is_free)?;
        let attempt = job.attempt.upgrade()?;

        if let Some(is_right) = decide(&attempt) {
            self.conclude(&attempt, is_right, job);
            return None;
        }
        Some(Undecided { attempt, job })
    }

    /// Passes a decided attempt to the throttle.
    fn conclude(&mut self, attempt: &Attempt, is_right: bool, job: LoginCheck) {
        let key = self.throttle_key(attempt);
        self.throttle.push(key, job.arrived, is_right, job);
    }

    fn throttle_key(&self, attempt: &Attempt) -> ThrottleKey {
        ThrottleKey {
            source: source_of(&attempt.peer),
            user: scram::hmac(&self.cache.key, attempt.user.as_bytes()),
        }
    }

    /// Sends the answers that are due.
    fn answer(&mut self, now: Instant) {
        while let Some(Answer {
            key,
            is_right,
            item: job,
        }) = self.throttle.pop(now)
        {
            let is_awaited = job.attempt.strong_count() > 0;
            if is_awaited {
                let verdict = if is_right {
                    Verdict::Right
                } else {
                    Verdict::Wrong
                };
                (job.reply)(verdict);
            } else if !is_right {
                self.report_abandoned(key.source, now);
            }
        }
    }

    /// Logs a failure whose connection has ended before the answer. Any other connection logs its
    /// own failure.
    fn report_abandoned(&mut self, source: Source, now: Instant) {
        self.abandoned += 1;

        if let Some(source) = source
            && now >= self.next_report
        {
            self.next_report = now + REPORT_INTERVAL;
            let count = std::mem::take(&mut self.abandoned);
            tracing::warn!(
                count,
                "login from {source} refused: wrong credentials, and the client left before the answer"
            );
        }
    }
}

/// Returns the value of [`Worker::paused_until`] at which the budget for failures is full.
fn full_budget(now: Instant) -> Instant {
    now.checked_sub(BURST).unwrap_or(now)
}

/// Returns whether an attempt is right, or `None` if it must be hashed. `held_answers` counts those
/// in the throttle.
fn decide_without_hash(cache: &Cache, held_answers: usize, attempt: &Attempt) -> Option<bool> {
    if attempt.provider.is_some() {
        return Some(matches!(attempt.identity.get(), Some(Ok(_))));
    }
    let Proof::Password(password) = &attempt.proof else {
        return Some(matches!(attempt.proof, Proof::Checked(true)));
    };

    let is_right = cache.get(password, &attempt.hash)?;
    if is_right || held_answers >= FLOOD {
        Some(is_right)
    } else {
        None
    }
}

/// Returns the source of a peer. One IPv6 host can use a whole /64 network, so that counts as one
/// source.
pub(crate) fn source_of(peer: &str) -> Source {
    let peer: SocketAddr = peer.parse().ok()?;
    match peer.ip().to_canonical() {
        IpAddr::V6(address) => {
            let network = address.to_bits() >> 64 << 64;
            Some(Ipv6Addr::from_bits(network).into())
        }
        address => Some(address),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use packhorse_access::{Access, Channel};
    use std::sync::atomic::AtomicUsize;

    const DELAY: Duration = Duration::from_millis(500);

    /// The attempt, which must stay alive, and its verdict.
    type Pending = (Arc<Attempt>, Receiver<Verdict>);

    /// The stored password is also the name. An empty one stands for an unknown user.
    fn submit(worker: &mut Worker, peer: &str, stored: &str, password: &str) -> Pending {
        let from = Channel {
            peer: peer.into(),
            ..Channel::default()
        };
        let mut attempt =
            Access::default().attempt(&from, stored, Proof::Password(password.into()));
        attempt.hash.argon2id = stored.into();
        let attempt = Arc::new(attempt);

        let (sender, verdict) = channel();
        let reply = Box::new(move |verdict| sender.send(verdict).unwrap());
        worker.admit(LoginCheck {
            attempt: Arc::downgrade(&attempt),
            reply,
            arrived: worker.paused_until,
        });
        (attempt, verdict)
    }

    /// Runs in virtual time until `pending` is answered. Returns the verdict, the number of hashes
    /// and the time.
    fn answer(worker: &mut Worker, pending: &Pending) -> (Verdict, usize, Duration) {
        let started = worker.paused_until;
        let mut now = started;
        let hashes = AtomicUsize::new(0);
        loop {
            if let Ok(verdict) = pending.1.try_recv() {
                return (verdict, hashes.into_inner(), now - started);
            }
            now = now.max(worker.deadline().unwrap());
            worker.check_next(now, |password, hash| {
                hashes.fetch_add(1, Ordering::Relaxed);
                password == hash.argon2id
            });
            worker.answer(now);
        }
    }

    /// Virtual time is far ahead of the clock, so that no hash has a cost.
    fn new_worker() -> Worker {
        Worker {
            paused_until: Instant::now() + Duration::from_secs(86_400),
            parallel_hashes: MAX_PARALLEL_HASHES,
            ..Worker::new(DELAY)
        }
    }

    #[test]
    fn a_thousand_logins_of_one_user_cost_one_hash() {
        let worker = &mut new_worker();
        let all: Vec<_> = (0..1000)
            .map(|n| submit(worker, &format!("[2001:db8:{n}::1]:1"), "pw", "pw"))
            .collect();
        assert_eq!(
            answer(worker, &all[999]),
            (Verdict::Right, 1, Duration::ZERO)
        );
        assert!(
            all[..999]
                .iter()
                .all(|(_, verdict)| verdict.try_recv() == Ok(Verdict::Right))
        );
    }

    #[test]
    fn two_users_are_hashed_at_once_and_each_gets_its_own_verdict() {
        let worker = &mut new_worker();
        let wrong = submit(worker, "192.0.2.1:1", "one", "two");
        let right = submit(worker, "192.0.2.1:2", "two", "two");
        let later = submit(worker, "192.0.2.1:3", "three", "three");

        worker.check_next(worker.paused_until, |password, hash| {
            password == hash.argon2id
        });
        assert_eq!(worker.waiting.len(), 1);

        assert_eq!(answer(worker, &right).0, Verdict::Right);
        assert_eq!(answer(worker, &wrong).0, Verdict::Wrong);
        assert_eq!(answer(worker, &later).0, Verdict::Right);
    }

    #[test]
    fn a_cached_password_stops_working_when_it_is_changed() {
        let worker = &mut new_worker();
        let before = submit(worker, "192.0.2.1:1", "old", "old");
        assert_eq!(answer(worker, &before).0, Verdict::Right);

        let after = submit(worker, "192.0.2.1:1", "new", "old");
        assert_eq!(answer(worker, &after), (Verdict::Wrong, 1, DELAY));
    }

    #[test]
    fn guesses_are_paced_and_lock_nobody_out() {
        for (guessed, peer, hashes, wait) in [
            ("pw", "192.0.2.2:1", 2, Duration::ZERO),
            ("other", "192.0.2.1:2", 2, Duration::ZERO),
            ("", "192.0.2.1:2", 2, Duration::ZERO),
            ("pw", "192.0.2.1:2", 2001, DELAY),
        ] {
            let worker = &mut new_worker();
            let guesses: Vec<_> = (0..2000)
                .map(|_| submit(worker, "192.0.2.1:1", guessed, "guess"))
                .collect();
            let first_login = submit(worker, peer, "pw", "pw");
            assert_eq!(
                answer(worker, &first_login),
                (Verdict::Right, hashes, wait),
                "{guessed} {peer}"
            );
            let (verdict, _, wait) = answer(worker, &guesses[100]);
            assert_eq!(
                (verdict, wait),
                (Verdict::Wrong, DELAY + Duration::from_secs(2))
            );
        }
    }

    #[test]
    fn known_and_unknown_names_cost_the_same_and_a_flood_of_either_is_not_hashed() {
        for (stored, count) in [("pw", 1), ("", 1), ("pw", 1000), ("", 1000)] {
            let worker = &mut new_worker();
            let login = submit(worker, "192.0.2.1:1", "pw", "pw");
            answer(worker, &login);
            let guesses: Vec<_> = (0..count)
                .map(|_| submit(worker, "192.0.2.1:1", stored, "guess"))
                .collect();
            assert_eq!(
                answer(worker, &guesses[0]),
                (Verdict::Wrong, count.min(FLOOD), DELAY)
            );
        }
    }

    #[test]
    fn hanging_up_tells_a_guesser_nothing_sooner() {
        let worker = &mut new_worker();
        let login = submit(worker, "192.0.2.1:1", "pw", "pw");
        answer(worker, &login);
        drop(submit(worker, "192.0.2.1:2", "pw", "guess"));
        let lucky = submit(worker, "192.0.2.1:3", "pw", "pw");
        assert_eq!(answer(worker, &lucky), (Verdict::Right, 0, DELAY));
    }

    #[test]
    fn abandoned_attempts_cost_nothing_and_one_network_cannot_fill_the_queue() {
        let worker = &mut new_worker();
        for n in 0..MAX_WAITING_PER_SOURCE {
            drop(submit(
                worker,
                &format!("[2001:db8::{n:x}]:1"),
                "pw",
                "guess",
            ));
        }
        let [same, other] =
            ["[2001:db8::1:1]:1", "192.0.2.1:1"].map(|peer| submit(worker, peer, "pw", "pw"));
        assert_eq!(same.1.try_recv(), Ok(Verdict::Busy));
        assert_eq!(answer(worker, &other), (Verdict::Right, 1, Duration::ZERO));
    }
}
