//! Logins on a broker with users.

use crate::permissions::{DENIED, users};
use crate::world::{P, World, each};
use packhorse_access::Policy;
use packhorse_amqp10::codec::{Open, PROTOCOL_HEADER};
use packhorse_broker::{Lost, Security};

const ANN: &[u8] = b"\0ann\0secret";

/// Returns the offer and the outcome.
fn log_in(world: &mut World, p: P, mechanism: &str, response: &[u8]) -> String {
    world[p].login(mechanism, Some(response));
    world.run();
    world[p].said()[1..3].join(", ").replace("mechanisms ", "")
}

#[test]
fn with_users_loopback_needs_a_password_too() {
    each(|world| {
        world.set_users(users(&[("ann", "")]));
        let attempts = [
            ("PLAIN", ANN, "ok"),
            ("PLAIN", b"\0ann\0guess", "auth"),
            ("PLAIN", b"\0guess\0secret", "auth"),
        ];

        for (mechanism, response, outcome) in
            attempts
                .into_iter()
                .chain([("ANONYMOUS", &b""[..], "auth")])
        {
            let p = world.peer();
            assert_eq!(
                log_in(world, p, mechanism, response),
                format!("SCRAM-SHA-256 PLAIN, outcome {outcome}")
            );
        }
        assert!(
            world.logged("wrong password for user \"ann\"")
                && !world.logged("guess")
                && !world.logged("secret")
        );

        let p = world.peer();
        world[p].raw(&PROTOCOL_HEADER);
        world.run();
        assert!(world.peer_pipe(p).closed);
    });
}

#[test]
fn plain_beyond_loopback_needs_tls_or_a_setting() {
    each(|world| {
        world.set_users(users(&[("ann", "")]));
        let p = world.remote_peer(Security::default());
        assert_eq!(
            log_in(world, p, "PLAIN", ANN),
            "SCRAM-SHA-256, outcome auth"
        );
        assert!(world.logged("auth.allow_plaintext"));
        let p = world.remote_peer(Security::tls(None));
        assert_eq!(
            log_in(world, p, "PLAIN", ANN),
            "SCRAM-SHA-256 PLAIN, outcome ok"
        );
        let policy = Policy {
            allow_plaintext: true,
            ..Policy::default()
        };
        world.set_access(None, policy);
        let p = world.remote_peer(Security::default());
        assert_eq!(
            log_in(world, p, "PLAIN", ANN),
            "SCRAM-SHA-256 PLAIN, outcome ok"
        );
    });
}

#[test]
fn external_is_offered_only_for_a_certificate_that_names_a_user() {
    each(|world| {
        world.set_users(users(&[("ann", ""), ("root", "admin")]));
        for (identity, acting, expected) in [
            ("ann", "", "EXTERNAL SCRAM-SHA-256 PLAIN, outcome ok"),
            ("ann", "ann", "EXTERNAL SCRAM-SHA-256 PLAIN, outcome ok"),
            ("ann", "root", "EXTERNAL SCRAM-SHA-256 PLAIN, outcome auth"),
            ("stranger", "ann", "SCRAM-SHA-256 PLAIN, outcome auth"),
        ] {
            let p = world.remote_peer(Security::tls(Some(identity.into())));
            assert_eq!(log_in(world, p, "EXTERNAL", acting.as_bytes()), expected);
        }
    });
}

#[test]
fn guests_can_be_allowed_on_loopback_but_cannot_take_a_users_name() {
    each(|world| {
        let policy = Policy {
            loopback_guests: true,
            ..Policy::default()
        };
        world.set_access(Some(users(&[("ann", "")])), policy);
        world.fill("q", [1]);
        world.client_as(0, "c", Some("anybody"));
        let local = world.peer();
        let remote = world.remote_peer(Security::tls(None));
        assert_eq!(
            log_in(world, local, "PLAIN", b"\0ann\0guess"),
            "PLAIN ANONYMOUS, outcome auth"
        );
        assert_eq!(
            log_in(world, remote, "ANONYMOUS", b""),
            "SCRAM-SHA-256 PLAIN, outcome auth"
        );
    });
}

#[test]
fn the_first_user_ends_guests_and_the_last_removal_does_not_bring_them_back() {
    each(|world| {
        let early = world.peer();
        let guest = world.client_as(1, "c", Some("ann"));
        world.set_users(users(&[("ann", "")]));
        assert_eq!(world[guest].closed.as_deref(), Some(DENIED));
        world.set_users(users(&[]));
        world.set_access(None, Policy::default());
        world[early].raw(&PROTOCOL_HEADER);
        world[early].frame(0, |out| {
            Open {
                container_id: "bare",
                ..Open::default()
            }
            .encode(out)
        });
        world[early].begin(10);
        world[early].attach_sender("s", 0, "q");
        world.run();
        assert!(world[early].said().last().unwrap().contains(DENIED) && !world.exists("q"));
    });
}

#[test]
fn a_waiting_login_ends_with_its_connection_or_its_password() {
    each(|world| {
        world.set_users(users(&[("ann", "")]));
        world.held_logins = Some(Vec::new());
        let [impatient, outdated] = [world.peer(), world.peer()];

        [impatient, outdated]
            .into_iter()
            .for_each(|p| world[p].login("PLAIN", Some(ANN)));
        world.run();
        assert!(
            !world.peer_pipe(impatient).paused,
            "a paused socket would hide the hang-up"
        );

        world.cut_pipe(world[impatient].pipe, Lost::Eof);
        let mut changed = users(&[("ann", "")]);
        changed.get_mut("ann").unwrap().password = None;
        world.set_users(changed);

        let held = world.held_logins.take().unwrap();
        assert_eq!(
            held.iter()
                .map(|(_, check)| check.attempt.strong_count())
                .sum::<usize>(),
            1
        );

        held.into_iter()
            .for_each(|(shard, check)| world.check_login(shard, check));
        world.run();
        assert_eq!(world[outdated].said().last().unwrap(), "outcome auth");
    });
}
