//! Replaces the token of an open connection.
//!
//! If the identity provider cannot check the new token, the connection goes on under its old one.
//! The client will not send the new token again, so the session repeats the check by itself.

use crate::links::{Broker, XaMode};
use crate::session::login::refusal;
use crate::session::{LoginStep, Session};
use packhorse_access::{Provider, Verdict};
use packhorse_engine::error::Error;
use packhorse_engine::io::Level;
use packhorse_engine::mail::Principal;
use packhorse_sasl::TOKEN_LIMIT_BYTES;

const RETRY_MS: u64 = 2_000;

/// A token that does not apply yet.
pub(super) struct Renewal {
    token: String,
    check: Check,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Check {
    /// The check of an earlier token must end first, because a verdict does not name its token.
    Queued,
    /// The first check is running, and the client waits for it.
    First,
    /// The next check begins at this monotonic time.
    Due(u64),
    /// A later check is running.
    Repeated,
}

impl Session {
    /// Checks a token that is to replace that of an admitted connection. A login that never expires
    /// stays as it is, as in RabbitMQ, and is `Accepted` at once.
    ///
    /// After `Pending`, [`crate::session::Notice::Login`] follows:
    ///
    /// - `Accepted`: the front end calls [`Session::replace_login`] before it renews again.
    /// - `Pending`: the provider is unavailable. The connection goes on, and another notice follows.
    /// - An error: the token is invalid.
    pub fn renew_login(
        &mut self,
        broker: &mut Broker<'_>,
        token: &str,
    ) -> Result<LoginStep, Error> {
        if self.peer.user.expires_ms().is_none() {
            return Ok(LoginStep::Accepted(self.peer.user.clone(), None));
        }
        if broker.access().provider_for("", token) != Some(Provider::Oidc) {
            return Err(refusal("the new secret is not a token"));
        }
        if token.len() > TOKEN_LIMIT_BYTES {
            let text = format!(
                "a token must have at most {TOKEN_LIMIT_BYTES} bytes, got {}",
                token.len()
            );
            return Err(refusal(text));
        }

        let is_checking = self.admission.renewal.is_some() && self.renewal_due_ms().is_none();
        let check = if is_checking {
            Check::Queued
        } else {
            self.login.renew(broker, token);
            Check::First
        };

        let token = token.into();
        self.admission.renewal = Some(Box::new(Renewal { token, check }));
        Ok(LoginStep::Pending)
    }

    /// Returns what the front end must learn of a verdict.
    pub(super) fn on_renewal_verdict(
        &mut self,
        broker: &mut Broker<'_>,
        verdict: Verdict,
    ) -> Option<Result<LoginStep, Error>> {
        let renewal = self.admission.renewal.as_mut()?;
        if renewal.check == Check::Queued {
            renewal.check = Check::First;
            self.login.renew(broker, &renewal.token);
            return None;
        }

        if verdict != Verdict::Busy {
            self.admission.renewal = None;
            return Some(self.login.finish_login(broker, verdict));
        }

        let is_first = renewal.check == Check::First;
        renewal.check = Check::Due(broker.mono_ms() + RETRY_MS);
        if !is_first {
            return None;
        }

        let text = format!(
            "new secret from {} not checked: the identity provider is unavailable; the old token applies meanwhile",
            self.peer.address
        );
        broker.log(Level::Warn, self.peer.origin.connection, text);
        Some(Ok(LoginStep::Pending))
    }

    /// Returns the monotonic time of the next check, unless one is running or none is needed.
    #[inline]
    pub(in crate::session) fn renewal_due_ms(&self) -> Option<u64> {
        match self.admission.renewal.as_ref()?.check {
            Check::Due(at_ms) => Some(at_ms),
            _ => None,
        }
    }

    /// Checks the new token again, if that is due.
    pub(in crate::session) fn retry_renewal(&mut self, broker: &mut Broker<'_>) {
        if let Some(renewal) = &mut self.admission.renewal
            && let Check::Due(at_ms) = renewal.check
            && at_ms <= broker.mono_ms()
        {
            renewal.check = Check::Repeated;
            self.login.renew(broker, &renewal.token);
        }
    }

    /// Applies the expiry and the rights of a new token. Fails if it is another user's.
    ///
    /// No link may be opening, and the front end must then call
    /// [`crate::links::Producer::set_user`] for its producers.
    pub fn replace_login(
        &mut self,
        broker: &mut Broker<'_>,
        user: &Principal,
    ) -> Result<(), Error> {
        if *user != self.peer.user {
            let text = format!(
                "the new token is for {:?}, but the connection belongs to {:?}",
                user.name(),
                self.peer.user.name()
            );
            return Err(refusal(text));
        }
        broker
            .access()
            .authorize_host(user, &self.peer.host_prefix)?;

        self.txns.reauthorize(broker, user);
        self.peer.user = user.clone();
        self.admit(broker, XaMode::Explicit)?;
        broker.reauthorize_links(self.peer.origin, user);
        Ok(())
    }
}
