//! The shell's part in logins. The stored "hash" of a password is the password itself.

use super::{C, Client, Feed, P, World};
use packhorse_access::{Identity, Policy, Proof, Provider, Users, Verdict};
use packhorse_broker::{LoginCheck, Mail, Protocol, Security};
use std::sync::Arc;

/// Reads a token of the form `HEADER.NAME/GROUP/EXPIRY_MS.valid`.
fn identity_in(token: &str) -> Option<Identity> {
    let (_, claims) = token.strip_suffix(".valid")?.split_once('.')?;
    let mut claims = claims.split('/');
    Some(Identity {
        name: claims.next()?.into(),
        groups: vec![claims.next()?.into()],
        expires_ms: claims.next()?.parse().ok(),
    })
}

impl World {
    /// Configures users until the next restart.
    pub(crate) fn set_users(&mut self, users: Users) {
        self.set_access(Some(users), Policy::default());
    }

    pub(crate) fn set_access(&mut self, users: Option<Users>, policy: Policy) {
        self.access = Arc::new(self.access.updated(users, policy));
        for feeds in &mut self.feeds {
            feeds.push_back(Feed::Mail(Some(Mail::set_access(self.access.clone()))));
        }
        self.run();
    }

    pub(crate) fn check_login(&mut self, shard: usize, check: LoginCheck) {
        if let Some(held) = &mut self.held_logins {
            return held.push((shard, check));
        }
        let Some(attempt) = check.attempt.upgrade() else {
            return;
        };
        let verdict = match &attempt.proof {
            Proof::Password(token) if attempt.provider == Some(Provider::Oidc) => {
                match identity_in(token) {
                    Some(identity) => {
                        attempt.identity.set(Ok(identity)).unwrap();
                        Verdict::Right
                    }
                    None => Verdict::Wrong,
                }
            }
            Proof::Password(password) if *password == attempt.hash.argon2id => Verdict::Right,
            Proof::Checked(true) => Verdict::Right,
            _ => Verdict::Wrong,
        };
        self.feeds[shard].push_back(Feed::Mail(Some(check.answer(verdict))));
    }

    /// Answers the held logins as the shell does while their identity provider is down.
    pub(crate) fn leave_logins_unchecked(&mut self) {
        for (shard, check) in self.held_logins.replace(Vec::new()).unwrap() {
            self.feeds[shard].push_back(Feed::Mail(Some(check.answer(Verdict::Busy))));
        }
        self.run();
    }

    pub(crate) fn remote_peer(&mut self, security: Security) -> P {
        let shard = self.next_shard();
        let p = self.peer_at(shard, false);
        let Some(Feed::Accepted(id, endpoint)) = self.feeds[shard].pop_back() else {
            unreachable!("just added")
        };
        self.feeds[shard].push_back(Feed::Established(id, endpoint, security));
        p
    }

    /// Returns a new pipe to a loopback listener for `protocol`.
    pub(crate) fn pipe_for(&mut self, protocol: Protocol) -> usize {
        let shard = self.next_shard();
        let security = Security {
            protocol,
            ..Security::default()
        };
        let pipe = self.pipe(shard, true);
        let Some(Feed::Accepted(id, endpoint)) = self.feeds[shard].pop_back() else {
            unreachable!("just added")
        };
        self.feeds[shard].push_back(Feed::Established(id, endpoint, security));
        pipe
    }

    /// Returns a client that has tried to open its connection.
    pub(crate) fn unopened_client(&mut self, user: &str) -> C {
        self.client_for_host(user, None)
    }

    /// Connects a client with these encoded `properties` in its `open`, and begins a session.
    pub(crate) fn client_with_properties(&mut self, container: &str, properties: Vec<u8>) -> C {
        let pipe = self.pipe(self.next_shard(), true);
        let mut client = Client::new(
            pipe,
            container,
            None,
            self.now.mono_ms(),
            Default::default(),
            2048,
        );
        client.properties = properties;
        self.clients.push(client);
        self.run();

        let client = C(self.clients.len() - 1);
        self[client].begin();
        client
    }

    /// As [`World::unopened_client`], with a `hostname` in the `open`.
    pub(crate) fn client_for_host(&mut self, user: &str, hostname: Option<&str>) -> C {
        let pipe = self.pipe(self.next_shard(), true);
        let mut client = Client::new(
            pipe,
            "app",
            Some(user),
            self.now.mono_ms(),
            Default::default(),
            2048,
        );
        client.hostname = hostname.map(String::from);
        self.clients.push(client);
        self.run();
        C(self.clients.len() - 1)
    }
}
