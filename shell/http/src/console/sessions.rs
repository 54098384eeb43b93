//! Login sessions and CSRF tokens. Both live in memory and end with the process.

use crate::problem::Problem;
use axum::http::StatusCode;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use packhorse_access::{Access, PasswordHash, Principal, Token};
use packhorse_auth::new_token;
use packhorse_model::SortedMap;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};
use subtle::ConstantTimeEq;

const LIFETIME: Duration = Duration::from_secs(12 * 3600);
/// Maximum sessions of one user. A further login ends the oldest.
const MAX_PER_USER: usize = 32;

struct Session {
    principal: Principal,
    /// A change of the password ends the session.
    password: Option<PasswordHash>,
    expires: Instant,
}

impl Session {
    fn is_valid(&self, access: &Access, now: Instant) -> bool {
        let login_is_current = self
            .principal
            .expires_ms()
            .is_none_or(|at| crate::node::wall_ms() < at);
        let account = access.account(&self.principal);
        let has_same_password = matches!(account, Ok(Some(user)) if user.password == self.password);

        now < self.expires && login_is_current && has_same_password
    }
}

pub(super) struct Sessions {
    /// Keyed by the cookie's digest, so that the time of a lookup reveals nothing.
    by_digest: Mutex<SortedMap<[u8; 32], Session>>,
    csrf_key: String,
    /// Begins each cookie of this process, so that those of another one can be recognized.
    cookie_prefix: String,
}

impl Sessions {
    pub(super) fn new() -> Sessions {
        Sessions {
            by_digest: Mutex::default(),
            csrf_key: new_token(),
            cookie_prefix: format!("{}.", uuid::Uuid::new_v4().simple()),
        }
    }

    fn lock(&self) -> MutexGuard<'_, SortedMap<[u8; 32], Session>> {
        self.by_digest
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// Begins a session and returns its cookie.
    pub(super) fn open(&self, access: &Access, principal: Principal, now: Instant) -> String {
        let mut sessions = self.lock();
        sessions.retain(|_, session| session.is_valid(access, now));
        let own = sessions
            .iter()
            .filter(|(_, session)| session.principal == principal);
        if own.clone().count() >= MAX_PER_USER
            && let Some((&oldest, _)) = own.min_by_key(|(_, session)| session.expires)
        {
            sessions.remove(&oldest);
        }

        let cookie = format!("{}{}", self.cookie_prefix, new_token());
        let password = access
            .user(principal.name())
            .and_then(|user| user.password.clone());
        sessions.insert(
            Token::digest(&cookie),
            Session {
                principal,
                password,
                expires: now + LIFETIME,
            },
        );
        cookie
    }

    pub(super) fn user(&self, access: &Access, cookie: &str, now: Instant) -> Option<Principal> {
        let sessions = self.lock();
        let session = sessions.get(&Token::digest(cookie))?;
        if !session.is_valid(access, now) {
            return None;
        }
        Some(session.principal.clone())
    }

    /// Returns whether a cookie is from this process, even if its session has ended.
    pub(super) fn has_issued(&self, cookie: &str) -> bool {
        cookie.starts_with(&self.cookie_prefix)
    }

    pub(super) fn close(&self, cookie: &str) {
        self.lock().remove(&Token::digest(cookie));
    }

    /// Returns the token that a user's forms carry. The cookie is empty without a session.
    pub(super) fn csrf_token(&self, principal: &Principal, cookie: &str) -> String {
        URL_SAFE_NO_PAD.encode(Token::digest(&format!(
            "{}\n{cookie}\n{}",
            principal.name(),
            self.csrf_key
        )))
    }
}

pub(super) fn check_csrf(expected: &str, submitted: &str) -> Result<(), Problem> {
    if expected.as_bytes().ct_eq(submitted.as_bytes()).into() {
        return Ok(());
    }
    let detail = "nothing was changed, because the form has expired or comes from another site; \
                  check it, and submit it again";
    Err(Problem::new(StatusCode::FORBIDDEN, "csrf", detail))
}

#[cfg(test)]
mod tests {
    use super::*;
    use packhorse_access::{Policy, Users};

    #[test]
    fn sessions_expire_and_are_limited_per_user() {
        let mut users = Users::new([0; 32]);
        users.add("first", 1).unwrap();
        users.add("second", 2).unwrap();

        let access = Access::default().updated(Some(users), Policy::default());
        let sessions = Sessions::new();
        let start = Instant::now();
        let open = |name, s| {
            sessions.open(
                &access,
                access.principal(name).unwrap(),
                start + Duration::from_secs(s),
            )
        };
        let other = open("second", 0);
        let cookies = Vec::from_iter((0..=MAX_PER_USER as u64).map(|second| open("first", second)));
        let is_valid = |cookie: &str, now| sessions.user(&access, cookie, now).is_some();
        assert!(!is_valid(&cookies[0], start) && is_valid(&cookies[1], start));
        assert!(is_valid(&other, start) && !is_valid(&other, start + LIFETIME));
    }
}
