//! Checks login attempts on one thread, which bounds the CPU and memory that hashing can take.
//!
//! Attempts that need a hash wait in a fair queue. The rest are decided on arrival. Guessing is slowed only afterwards,
//! by [`Throttle`], so that a right password does not wait for the penalties of wrong ones.

use crate::fair::FairQueue;
use crate::providers::{BrowserLogin, IdentityProvider, Pool};
use crate::secrets::{random, verify_password};
use crate::throttle::Throttle;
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

/// Maximum attempts that wait for a hash, in total and from one address.
const MAX_WAITING: usize = 1 << 16;
const MAX_WAITING_PER_SOURCE: usize = 1 << 14;
/// Maximum remembered passwords.
const MAX_CACHED: usize = 1 << 16;
/// With this many answers held back, the throttle hides what a failure cost, so a certain one needs no hash.
const FLOOD: usize = 16;
/// Wrong passwords may keep the thread busy for this long, and from then on for half of the time.
const BURST: Duration = Duration::from_secs(3);
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

type Reply = Box<dyn FnOnce(Verdict) + Send>;
/// An IPv4 address or an IPv6 /64 network.
pub(crate) type Source = Option<IpAddr>;

pub(crate) struct Job {
    pub(crate) attempt: Weak<Attempt>,
    pub(crate) reply: Reply,
    pub(crate) arrived: Instant,
}

/// A handle on the checking thread, which ends with its last handle.
#[derive(Clone)]
pub struct Checker {
    jobs: Sender<Job>,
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
                // A panic loses only the attempt at hand, whose connection runs into its login timeout.
                while catch_unwind(AssertUnwindSafe(|| worker.run(&jobs, &has_backlog))).is_err() {}
            })?;
        Ok(checker)
    }

    /// Adds a provider to this handle and its later clones.
    pub fn add_provider(&mut self, provider: Arc<dyn IdentityProvider>) -> io::Result<()> {
        Pool::start(provider, &self.jobs).map(|pool| self.providers.push(pool))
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
        let job = Job {
            attempt,
            reply: Box::new(reply),
            arrived: Instant::now(),
        };
        if let Some(attempt) = job.attempt.upgrade()
            && let Some(pool) = self
                .providers
                .iter()
                .find(|pool| Some(pool.provider.kind()) == attempt.provider)
        {
            return pool.submit(&attempt.peer, job);
        }
        // The thread outlives every handle.
        let _ = self.jobs.send(job);
    }
}

/// Earlier successes.
struct Cache {
    key: Key,
    /// The fingerprint of each verified password, by its salted hash, so that a changed password is never found.
    passwords: BTreeMap<String, Key>,
}

impl Cache {
    fn fingerprint(&self, password: &str, hash: &PasswordHash) -> Key {
        scram::hmac(
            &scram::hmac(&self.key, hash.argon2id.as_bytes()),
            scram::normalize(password).as_bytes(),
        )
    }

    /// Returns whether a password is right, if that is known without hashing.
    fn get(&self, password: &str, hash: &PasswordHash) -> Option<bool> {
        let fingerprint = self.fingerprint(password, hash);
        let known = self
            .passwords
            .get(&hash.argon2id)
            .map(|known| scram::keys_equal(known, &fingerprint));
        known.or(hash.argon2id.is_empty().then_some(false))
    }

    fn insert(&mut self, password: &str, hash: &PasswordHash) {
        if self.passwords.len() >= MAX_CACHED {
            self.passwords.clear();
        }
        self.passwords
            .insert(hash.argon2id.clone(), self.fingerprint(password, hash));
    }
}

struct Worker {
    cache: Cache,
    /// Each stored hash has a lane, so all invented names share one.
    waiting: FairQueue<Source, String, Job>,
    throttle: Throttle<(Source, Key), Job>,
    paused_until: Instant,
    /// Unreported failures whose clients did not wait for the answer.
    abandoned: u64,
    next_report: Instant,
}

impl Worker {
    fn new(failure_delay: Duration) -> Worker {
        let now = Instant::now();
        Worker {
            cache: Cache {
                key: random(),
                passwords: BTreeMap::new(),
            },
            waiting: FairQueue::new(),
            throttle: Throttle::new(failure_delay, now),
            paused_until: now.checked_sub(BURST).unwrap_or(now),
            abandoned: 0,
            next_report: now,
        }
    }

    fn run(&mut self, jobs: &Receiver<Job>, has_backlog: &AtomicBool) {
        loop {
            let timeout = self.deadline().map_or(Duration::MAX, |at| {
                at.saturating_duration_since(Instant::now())
            });
            match jobs.recv_timeout(timeout) {
                Err(RecvTimeoutError::Disconnected) => return,
                first => first
                    .into_iter()
                    .chain(jobs.try_iter().take(MAX_WAITING))
                    .for_each(|job| self.admit(job)),
            }
            has_backlog.store(self.waiting.len() > 0, Ordering::Relaxed);
            self.check_next(Instant::now(), verify_password);
            self.answer(Instant::now());
            has_backlog.store(self.waiting.len() > 0, Ordering::Relaxed);
        }
    }

    fn deadline(&self) -> Option<Instant> {
        let next_check = (self.waiting.len() > 0).then_some(self.paused_until);
        next_check.into_iter().chain(self.throttle.deadline()).min()
    }

    fn admit(&mut self, job: Job) {
        let Some(attempt) = job.attempt.upgrade() else {
            return;
        };
        let source = source(&attempt.peer);
        // A guess that is certain to fail delays right answers from now on, even if it is abandoned before its hash.
        if attempt.provider.is_none()
            && matches!(&attempt.proof, Proof::Password(password) if self.cache.get(password, &attempt.hash) == Some(false))
        {
            self.throttle.note_failure(self.key(&attempt), job.arrived);
        }
        if let Some(is_right) = decide(&self.cache, self.throttle.len(), &attempt) {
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

    fn check_next(&mut self, now: Instant, verify: impl FnOnce(&str, &PasswordHash) -> bool) {
        if now < self.paused_until {
            return;
        }
        let decided = |attempt: &Attempt| decide(&self.cache, self.throttle.len(), attempt);
        let is_free = |job: &Job| {
            job.attempt
                .upgrade()
                .is_none_or(|attempt| decided(&attempt).is_some())
        };
        let Some(job) = self.waiting.pop(is_free) else {
            return;
        };
        let Some(attempt) = job.attempt.upgrade() else {
            return;
        };
        let is_right = decided(&attempt).unwrap_or_else(|| match &attempt.proof {
            Proof::Password(password) if verify(password, &attempt.hash) => {
                self.cache.insert(password, &attempt.hash);
                true
            }
            _ => {
                self.paused_until = self.paused_until.max(now.checked_sub(BURST).unwrap_or(now))
                    + 2 * now.elapsed();
                false
            }
        });
        self.conclude(&attempt, is_right, job);
    }

    fn conclude(&mut self, attempt: &Attempt, is_right: bool, job: Job) {
        self.throttle
            .push(self.key(attempt), job.arrived, is_right, job);
    }

    fn key(&self, attempt: &Attempt) -> (Source, Key) {
        (
            source(&attempt.peer),
            scram::hmac(&self.cache.key, attempt.user.as_bytes()),
        )
    }

    fn answer(&mut self, now: Instant) {
        while let Some(((source, _), is_right, job)) = self.throttle.pop(now) {
            if job.attempt.strong_count() > 0 {
                (job.reply)(if is_right {
                    Verdict::Right
                } else {
                    Verdict::Wrong
                });
            } else if !is_right {
                self.report_abandoned(source, now);
            }
        }
    }

    /// A connection logs its own failure, unless it has ended before the answer.
    fn report_abandoned(&mut self, source: Source, now: Instant) {
        self.abandoned += 1;
        if let Some(source) = source.filter(|_| now >= self.next_report) {
            self.next_report = now + REPORT_INTERVAL;
            let count = std::mem::take(&mut self.abandoned);
            tracing::warn!(
                count,
                "login from {source} refused: wrong credentials, and the client left before the answer"
            );
        }
    }
}

/// Returns whether an attempt is right, unless it must be hashed. `held` counts the answers in the throttle.
fn decide(cache: &Cache, held: usize, attempt: &Attempt) -> Option<bool> {
    match &attempt.proof {
        _ if attempt.provider.is_some() => Some(matches!(attempt.identity.get(), Some(Ok(_)))),
        Proof::Password(password) => cache
            .get(password, &attempt.hash)
            .filter(|is_right| *is_right || held >= FLOOD),
        proof => Some(matches!(proof, Proof::Checked(true))),
    }
}

pub(crate) fn source(peer: &str) -> Source {
    Some(match peer.parse::<SocketAddr>().ok()?.ip().to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use packhorse_access::{Access, Channel};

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
        let (attempt, (sender, verdict)) = (Arc::new(attempt), channel());
        let reply = Box::new(move |verdict| sender.send(verdict).unwrap());
        worker.admit(Job {
            attempt: Arc::downgrade(&attempt),
            reply,
            arrived: worker.paused_until,
        });
        (attempt, verdict)
    }

    /// Runs in virtual time until `pending` is answered. Returns the verdict, the number of hashes and the time.
    fn answer(worker: &mut Worker, pending: &Pending) -> (Verdict, usize, Duration) {
        let (started, mut now, mut hashes) = (worker.paused_until, worker.paused_until, 0);
        loop {
            if let Ok(verdict) = pending.1.try_recv() {
                return (verdict, hashes, now - started);
            }
            now = now.max(worker.deadline().unwrap());
            worker.check_next(now, |password, hash| {
                hashes += 1;
                password == hash.argon2id
            });
            worker.answer(now);
        }
    }

    /// Virtual time is far ahead of the clock, so that no hash has a cost.
    fn worker() -> Worker {
        Worker {
            paused_until: Instant::now() + Duration::from_secs(86_400),
            ..Worker::new(DELAY)
        }
    }

    #[test]
    fn a_thousand_logins_of_one_user_cost_one_hash() {
        let w = &mut worker();
        let all: Vec<_> = (0..1000)
            .map(|n| submit(w, &format!("[2001:db8:{n}::1]:1"), "pw", "pw"))
            .collect();
        assert_eq!(answer(w, &all[999]), (Verdict::Right, 1, Duration::ZERO));
        assert!(
            all[..999]
                .iter()
                .all(|(_, verdict)| verdict.try_recv() == Ok(Verdict::Right))
        );
    }

    #[test]
    fn a_cached_password_stops_working_when_it_is_changed() {
        let w = &mut worker();
        let [before, after] = ["old", "new"].map(|stored| submit(w, "192.0.2.1:1", stored, "old"));
        assert_eq!(answer(w, &before).0, Verdict::Right);
        assert_eq!(answer(w, &after), (Verdict::Wrong, 1, DELAY));
    }

    #[test]
    fn guesses_are_paced_and_lock_nobody_out() {
        for (guessed, peer, hashes, wait) in [
            ("pw", "192.0.2.2:1", 2, Duration::ZERO),
            ("other", "192.0.2.1:2", 2, Duration::ZERO),
            ("", "192.0.2.1:2", 2, Duration::ZERO),
            ("pw", "192.0.2.1:2", 2001, DELAY),
        ] {
            let w = &mut worker();
            let guesses: Vec<_> = (0..2000)
                .map(|_| submit(w, "192.0.2.1:1", guessed, "guess"))
                .collect();
            let first_login = submit(w, peer, "pw", "pw");
            assert_eq!(
                answer(w, &first_login),
                (Verdict::Right, hashes, wait),
                "{guessed} {peer}"
            );
            let (verdict, _, wait) = answer(w, &guesses[100]);
            assert_eq!(
                (verdict, wait),
                (Verdict::Wrong, DELAY + Duration::from_secs(2))
            );
        }
    }

    #[test]
    fn known_and_unknown_names_cost_the_same_and_a_flood_of_either_is_not_hashed() {
        for (stored, count) in [("pw", 1), ("", 1), ("pw", 1000), ("", 1000)] {
            let w = &mut worker();
            let login = submit(w, "192.0.2.1:1", "pw", "pw");
            answer(w, &login);
            let guesses: Vec<_> = (0..count)
                .map(|_| submit(w, "192.0.2.1:1", stored, "guess"))
                .collect();
            assert_eq!(
                answer(w, &guesses[0]),
                (Verdict::Wrong, count.min(FLOOD), DELAY)
            );
        }
    }

    #[test]
    fn hanging_up_tells_a_guesser_nothing_sooner() {
        let w = &mut worker();
        let login = submit(w, "192.0.2.1:1", "pw", "pw");
        answer(w, &login);
        drop(submit(w, "192.0.2.1:2", "pw", "guess"));
        let lucky = submit(w, "192.0.2.1:3", "pw", "pw");
        assert_eq!(answer(w, &lucky), (Verdict::Right, 0, DELAY));
    }

    #[test]
    fn abandoned_attempts_cost_nothing_and_one_network_cannot_fill_the_queue() {
        let w = &mut worker();
        (0..MAX_WAITING_PER_SOURCE)
            .for_each(|n| drop(submit(w, &format!("[2001:db8::{n:x}]:1"), "pw", "guess")));
        let [same, other] =
            ["[2001:db8::1:1]:1", "192.0.2.1:1"].map(|peer| submit(w, peer, "pw", "pw"));
        assert_eq!(same.1.try_recv(), Ok(Verdict::Busy));
        assert_eq!(answer(w, &other), (Verdict::Right, 1, Duration::ZERO));
    }
}
