//! `connection.update-secret`, which replaces the token of an open connection.

use super::client::Rabbit;
use crate::permissions::users;
use crate::world::{World, each};
use packhorse_access::{Group, Policy, Provider};

/// Admits tokens, whose groups `a` and `b` have all rights on the queue of their name.
pub(crate) fn set_up(world: &mut World) {
    let groups = ["a", "b"].map(|name| {
        let mut group = Group {
            name: name.into(),
            ..Group::default()
        };
        let rights = "all".parse().unwrap();
        group.grants.grant(name.parse().unwrap(), rights).unwrap();
        group
    });

    let policy = Policy {
        providers: vec![Provider::Oidc],
        groups: groups.into(),
        ..Policy::default()
    };
    world.set_access(Some(users(&[("root", "admin")])), policy);
}

pub(crate) fn token(world: &World, user: &str, group: &str, life_ms: i64) -> String {
    let expires_ms = world.now.wall_ms + life_ms;
    format!("eyJhbGciOiJSUzI1NiJ9.{user}/{group}/{expires_ms}.valid")
}

pub(crate) fn connect(world: &mut World) -> Rabbit {
    let token = token(world, "app", "a", 1_000);
    Rabbit::log_in(world, "", &token, "/", "")
}

#[test]
fn a_connection_lasts_until_its_latest_token_expires() {
    each(|world| {
        set_up(world);
        let mut client = connect(world);
        client.expect(world, "queue a; consume a +no-ack", "");

        let renewed = token(world, "app", "a", 5_000);
        let commands = format!("update-secret {renewed}; send - a x");
        client.expect(world, &commands, "updated x");
        world.pass(4_000);
        client.expect(world, "send - a y", "y");

        world.pass(1_200);
        client.expect(world, "", "320");
    });
}

#[test]
fn the_rights_of_the_new_token_replace_the_old_ones() {
    each(|world| {
        set_up(world);
        let mut client = connect(world);
        client.expect(world, "queue a; consume a +no-ack; send - a x", "x");

        let renewed = token(world, "app", "b", 5_000);
        client.expect(world, &format!("update-secret {renewed}"), "updated 403");
        client.expect(world, "queue b; send - b y; get b", "y");
        client.expect(world, "send - a z", "403");
    });
}

#[test]
fn a_secret_that_is_no_valid_token_of_the_same_user_closes_the_connection() {
    each(|world| {
        set_up(world);
        for secret in [
            token(world, "other", "a", 5_000),
            token(world, "app", "unknown", 5_000),
            token(world, "app", "a", -1),
            token(world, "app", "a", 5_000).replace("valid", "forged"),
            "secret".into(),
        ] {
            connect(world).expect(world, &format!("update-secret {secret}"), "530");
        }
    });
}

#[test]
fn a_login_with_a_password_stays_as_it_is() {
    each(|world| {
        set_up(world);
        let mut client = Rabbit::connect_as(world, "root");
        let token = token(world, "app", "a", 1_000);
        client.expect(world, &format!("update-secret {token}"), "updated");

        world.pass(2_000);
        client.expect(world, "queue other; count other", "0/0");
    });
}

#[test]
fn a_transaction_commits_only_if_the_new_token_has_the_rights_that_it_has_used() {
    for (group, answer, depth) in [("a", "", 1), ("b", "406", 0)] {
        each(|world| {
            set_up(world);
            let mut client = connect(world);
            client.expect(world, "queue a; transacted; send - a x", "");

            let renewed = token(world, "app", group, 5_000);
            client.expect(world, &format!("update-secret {renewed}"), "updated");
            client.expect(world, "commit", answer);
            assert_eq!(world.queue("a").counters.depth, depth);
        });
    }
}

#[test]
fn a_transaction_needs_the_right_on_its_exchange_in_the_new_token() {
    for (group, answer) in [("a", ""), ("b", "406")] {
        each(|world| {
            set_up(world);
            let mut root = Rabbit::connect_as(world, "root");
            root.expect(world, "exchange a fanout; queue q; bind a q -", "");
            let mut client = connect(world);
            client.expect(world, "transacted; send a k x", "");

            let renewed = token(world, "app", group, 5_000);
            client.expect(world, &format!("update-secret {renewed}"), "updated");
            client.expect(world, "commit", answer);
        });
    }
}

/// Returns a client with a token for 10 s and an exclusive queue, whose next token is unchecked.
fn renew_during_outage(world: &mut World, unchecked: &str) -> Rabbit {
    set_up(world);
    let first = token(world, "app", "a", 10_000);
    let mut client = Rabbit::log_in(world, "", &first, "/", "");
    client.expect(world, "queue a +exclusive; send - a x", "");

    world.held_logins = Some(Vec::new());
    client.expect(world, &format!("update-secret {unchecked}"), "");
    world.leave_logins_unchecked();
    client.expect(world, "", "updated");
    client
}

fn end_outage(world: &mut World) {
    for (shard, check) in world.held_logins.take().unwrap() {
        world.check_login(shard, check);
    }
}

#[test]
fn an_unchecked_token_changes_neither_rights_nor_expiry() {
    each(|world| {
        let unchecked = token(world, "app", "b", 60_000);
        let mut client = renew_during_outage(world, &unchecked);

        world.pass(5_000);
        client.expect(world, "count a; queue b", "1/0 403");

        world.leave_logins_unchecked();
        world.pass(5_500);
        client.expect(world, "", "320");
    });
}

#[test]
fn an_unchecked_token_applies_when_the_provider_is_back() {
    for (group, answer) in [("a", "2/0"), ("b", "403")] {
        each(|world| {
            let unchecked = token(world, "app", group, 60_000);
            let mut client = renew_during_outage(world, &unchecked);
            world.pass(3_000);
            world.leave_logins_unchecked();

            end_outage(world);
            world.pass(20_000);
            client.expect(world, "send - a y; count a", answer);
            assert_eq!(world.queue("a").counters.depth == 2, group == "a");
        });
    }
}

#[test]
fn an_unchecked_token_that_proves_invalid_closes_the_connection() {
    for (user, signature) in [("app", "forged"), ("other", "valid")] {
        each(|world| {
            let unchecked = token(world, user, "a", 60_000).replace("valid", signature);
            let mut client = renew_during_outage(world, &unchecked);

            end_outage(world);
            world.pass(3_000);
            client.expect(world, "", "530");
        });
    }
}

#[test]
fn a_token_does_not_get_the_verdict_on_an_earlier_one() {
    for (earlier, later, answer) in [("valid", "forged", "530"), ("forged", "valid", "updated")] {
        each(|world| {
            let valid = token(world, "app", "a", 60_000);
            let mut client = renew_during_outage(world, &valid.replace("valid", earlier));
            world.pass(3_000);

            let command = format!("update-secret {}", valid.replace("valid", later));
            client.expect(world, &command, "");
            end_outage(world);
            client.expect(world, "", answer);
        });
    }
}

#[test]
fn a_token_that_is_accepted_while_a_link_opens_needs_no_further_check() {
    for turns in 0..6 {
        for group in ["a", "b"] {
            each(|world| {
                let unchecked = token(world, "app", group, 60_000);
                let mut client = renew_during_outage(world, &unchecked);
                world.pass(3_000);

                client.write(world, "consume a");
                for _ in 0..turns {
                    world.turn();
                }
                end_outage(world);
                world.held_logins = Some(Vec::new());

                world.pass(20_000);
                assert!(world.exists("a"));
                assert_eq!(client.exchange(world, "").ends_with("403"), group == "b");
            });
        }
    }
}
