//! Asks an identity provider on threads of its own, so that an outage delays no other kind of
//! login.

use crate::checker::{LoginCheck, Source, source_of};
use crate::fair::FairQueue;
use packhorse_access::{Attempt, Error, ErrorKind, Identity, Proof, Provider, Verdict};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

/// Threads per provider.
const THREADS: usize = 8;
/// Maximum attempts that wait for a thread.
const MAX_WAITING: usize = 1 << 14;
/// Maximum attempts from one address that wait for a thread.
const MAX_WAITING_PER_SOURCE: usize = 1 << 12;
/// An attempt that has waited this long for a thread is answered as busy.
const MAX_WAIT: Duration = Duration::from_secs(10);
const POISONED: &str = "nothing panics under this lock";

/// Checks credentials elsewhere. Its methods block, and fail with [`ErrorKind::Unavailable`] if
/// they get no answer.
pub trait IdentityProvider: Send + Sync {
    /// Returns the kind of provider.
    fn kind(&self) -> Provider;

    /// Checks a password or token that a client has presented at the time `arrived`.
    fn verify(&self, user: &str, secret: &str, arrived: Instant) -> Result<Identity, Error>;

    /// As [`IdentityProvider::verify`], for a secret that renews the login of an open connection.
    fn verify_renewal(
        &self,
        user: &str,
        secret: &str,
        arrived: Instant,
    ) -> Result<Identity, Error> {
        self.verify(user, secret, arrived)
    }

    /// Returns the provider's login for browsers, if one is configured.
    fn browser_login(self: Arc<Self>) -> Option<Arc<dyn BrowserLogin>> {
        None
    }
}

/// The OAuth authorization code flow.
///
/// `secret` is random, and known only to one browser. `callback` is the URL to which the provider
/// sends that browser back.
pub trait BrowserLogin: Send + Sync {
    /// Returns the provider's page that the browser must visit.
    fn begin(&self, secret: &str, callback: &str) -> Result<String, Error>;

    /// Exchanges the authorization `code` that the browser has brought back for the user's
    /// identity.
    fn finish(
        &self,
        secret: &str,
        callback: &str,
        state: &str,
        code: &str,
    ) -> Result<Identity, Error>;
}

/// The threads that ask one provider, and the attempts that wait for them.
pub(crate) struct Pool {
    pub(crate) provider: Arc<dyn IdentityProvider>,
    waiting: Mutex<FairQueue<Source, (), LoginCheck>>,
    has_work: Condvar,
    /// Whether an outage was logged and has not ended, so that each outage is logged once.
    is_down: AtomicBool,
}

impl Pool {
    /// Starts threads that last as long as the process. Answered attempts go to `throttle`.
    pub(crate) fn start(
        provider: Arc<dyn IdentityProvider>,
        throttle: &Sender<LoginCheck>,
    ) -> io::Result<Arc<Pool>> {
        let waiting = Mutex::new(FairQueue::new());
        let pool = Arc::new(Pool {
            provider,
            waiting,
            has_work: Condvar::new(),
            is_down: false.into(),
        });

        for _ in 0..THREADS {
            let pool = Arc::clone(&pool);
            let throttle = throttle.clone();
            std::thread::Builder::new()
                .name(pool.provider.kind().name().into())
                .spawn(move || {
                    loop {
                        let job = pool.next_job();
                        pool.check(job, &throttle);
                    }
                })?;
        }
        Ok(pool)
    }

    pub(crate) fn submit(&self, peer: &str, job: LoginCheck) {
        let source = source_of(peer);
        let mut waiting = self.waiting.lock().expect(POISONED);
        if waiting.len() >= MAX_WAITING || waiting.len_of(source) >= MAX_WAITING_PER_SOURCE {
            drop(waiting);
            (job.reply)(Verdict::Busy);
            return;
        }

        waiting.push(source, (), job);
        self.has_work.notify_one();
    }

    /// Blocks until an attempt is waiting.
    fn next_job(&self) -> LoginCheck {
        let waiting = self.waiting.lock().expect(POISONED);
        let mut waiting = self
            .has_work
            .wait_while(waiting, |waiting| waiting.len() == 0)
            .expect(POISONED);
        waiting.pop(|_| false).expect("the queue is not empty")
    }

    /// A library may panic at an answer that it cannot parse. That counts as a refusal, so that
    /// guesses stay throttled.
    fn verify(&self, attempt: &Attempt, secret: &str, arrived: Instant) -> Result<Identity, Error> {
        let verify = AssertUnwindSafe(|| {
            if attempt.is_renewal {
                self.provider.verify_renewal(&attempt.user, secret, arrived)
            } else {
                self.provider.verify(&attempt.user, secret, arrived)
            }
        });
        catch_unwind(verify).unwrap_or_else(|_| {
            let kind = self.provider.kind().name();
            Err(ErrorKind::Denied.error(format!("the answer of the {kind} server is malformed")))
        })
    }

    /// Asks the provider, stores its answer in the attempt, and passes the job on to the throttle.
    fn check(&self, job: LoginCheck, throttle: &Sender<LoginCheck>) {
        let Some(attempt) = job.attempt.upgrade() else {
            return;
        };
        let Proof::Password(secret) = &attempt.proof else {
            return (job.reply)(Verdict::Busy);
        };
        if job.arrived.elapsed() >= MAX_WAIT {
            return (job.reply)(Verdict::Busy);
        }

        let kind = self.provider.kind().name();
        let answer = attempt
            .identity
            .get_or_init(|| self.verify(&attempt, secret, job.arrived));
        match answer {
            Err(error) if error.kind == ErrorKind::Unavailable => {
                let was_down = self.is_down.swap(true, Relaxed);
                if !was_down {
                    tracing::error!("new {kind} logins are refused: {error}");
                }
                return (job.reply)(Verdict::Busy);
            }
            Err(_) => {}
            // A renewal can succeed during an outage.
            Ok(_) if attempt.is_renewal => {}
            Ok(_) => {
                let was_down = self.is_down.swap(false, Relaxed);
                if was_down {
                    tracing::info!("{kind} logins work again");
                }
            }
        }

        // The receiver lives as long as any sender.
        let _ = throttle.send(job);
    }
}
