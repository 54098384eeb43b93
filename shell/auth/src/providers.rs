//! Asks an identity provider on threads of its own, so that an outage delays no other kind of login.

use crate::checker::{Job, Source, source};
use crate::fair::FairQueue;
use packhorse_access::{Error, ErrorKind, Identity, Proof, Provider, Verdict};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

const THREADS: usize = 8;
/// Maximum attempts that wait for a thread, in total and from one address, and the longest wait.
const MAX_WAITING: usize = 1 << 14;
const MAX_WAITING_PER_SOURCE: usize = 1 << 12;
const MAX_WAIT: Duration = Duration::from_secs(10);
const POISONED: &str = "nothing panics under this lock";

/// Checks credentials elsewhere. Its methods block, and fail with [`ErrorKind::Unavailable`] if they get no answer.
pub trait IdentityProvider: Send + Sync {
    /// Returns its kind.
    fn kind(&self) -> Provider;

    /// Checks a password or token that a client has presented at the time `arrived`.
    fn verify(&self, user: &str, secret: &str, arrived: Instant) -> Result<Identity, Error>;

    /// Returns its login for browsers, if one is configured.
    fn browser_login(self: Arc<Self>) -> Option<Arc<dyn BrowserLogin>> {
        None
    }
}

/// The authorization code flow. `secret` is random, and known only to one browser. `callback` is the URL that it returns to.
pub trait BrowserLogin: Send + Sync {
    /// Returns the provider's page that the browser must visit.
    fn begin(&self, secret: &str, callback: &str) -> Result<String, Error>;

    /// Redeems what the browser has brought back.
    fn finish(
        &self,
        secret: &str,
        callback: &str,
        state: &str,
        code: &str,
    ) -> Result<Identity, Error>;
}

pub(crate) struct Pool {
    pub(crate) provider: Arc<dyn IdentityProvider>,
    waiting: Mutex<FairQueue<Source, (), Job>>,
    has_work: Condvar,
    is_down: AtomicBool,
}

impl Pool {
    /// Starts threads that last as long as the process. Answered attempts go to `throttle`.
    pub(crate) fn start(
        provider: Arc<dyn IdentityProvider>,
        throttle: &Sender<Job>,
    ) -> io::Result<Arc<Pool>> {
        let waiting = Mutex::new(FairQueue::new());
        let pool = Arc::new(Pool {
            provider,
            waiting,
            has_work: Condvar::new(),
            is_down: false.into(),
        });
        for _ in 0..THREADS {
            let (pool, throttle) = (Arc::clone(&pool), throttle.clone());
            std::thread::Builder::new()
                .name(pool.provider.kind().name().into())
                .spawn(move || {
                    loop {
                        pool.check(pool.next_job(), &throttle);
                    }
                })?;
        }
        Ok(pool)
    }

    pub(crate) fn submit(&self, peer: &str, job: Job) {
        let (source, mut waiting) = (source(peer), self.waiting.lock().expect(POISONED));
        if waiting.len() >= MAX_WAITING || waiting.len_of(source) >= MAX_WAITING_PER_SOURCE {
            drop(waiting);
            return (job.reply)(Verdict::Busy);
        }
        waiting.push(source, (), job);
        self.has_work.notify_one();
    }

    fn next_job(&self) -> Job {
        let waiting = self
            .has_work
            .wait_while(self.waiting.lock().expect(POISONED), |waiting| {
                waiting.len() == 0
            });
        waiting
            .expect(POISONED)
            .pop(|_| false)
            .expect("the queue is not empty")
    }

    /// A library may panic at an answer that it cannot parse. That counts as a refusal, so that guesses stay throttled.
    fn verify(&self, user: &str, secret: &str, arrived: Instant) -> Result<Identity, Error> {
        catch_unwind(AssertUnwindSafe(|| {
            self.provider.verify(user, secret, arrived)
        }))
        .unwrap_or_else(|_| {
            Err(ErrorKind::Denied.error(format!(
                "the answer of the {} server is malformed",
                self.provider.kind().name()
            )))
        })
    }

    fn check(&self, job: Job, throttle: &Sender<Job>) {
        let Some(attempt) = job.attempt.upgrade() else {
            return;
        };
        let (Proof::Password(secret), true) = (&attempt.proof, job.arrived.elapsed() < MAX_WAIT)
        else {
            return (job.reply)(Verdict::Busy);
        };
        let kind = self.provider.kind().name();
        match attempt
            .identity
            .get_or_init(|| self.verify(&attempt.user, secret, job.arrived))
        {
            Err(error) if error.kind == ErrorKind::Unavailable => {
                if !self.is_down.swap(true, Relaxed) {
                    tracing::error!("new {kind} logins are refused: {error}");
                }
                return (job.reply)(Verdict::Busy);
            }
            Ok(_) if self.is_down.swap(false, Relaxed) => {
                tracing::info!("{kind} logins work again")
            }
            _ => {}
        }
        // The receiver lives as long as any sender.
        let _ = throttle.send(job);
    }
}
