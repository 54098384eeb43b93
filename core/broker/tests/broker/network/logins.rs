//! A node that is not current judges no login and pauses stored users, because it may lack a
//! revocation.

use super::users::{Nodes, add, remove};
use super::{A, C};
use crate::permissions::{DENIED, state, users};
use crate::world::{Mesh, mesh, number};
use packhorse_broker::{NetworkCommand, Security, UserCommand};

/// Longer than a node stays current without the log.
const LAPSE_MS: u64 = 3_000;
/// Longer than a request waits for the node to be current.
const TIMEOUT_MS: u64 = 11_000;

fn with_nodes(test: impl Fn(&mut Nodes<'_>)) {
    let run = |mesh: &mut Mesh| test(&mut Nodes::start(mesh, users(&[("ann", ""), ("bob", "")])));
    mesh(0, 3, |_, _| {}, run);
}

fn check(nodes: &mut Nodes<'_>, command: UserCommand) -> bool {
    nodes.mesh.ask(C, NetworkCommand::Users(command)).is_ok()
}

fn is_local_user(nodes: &mut Nodes<'_>, name: &str) -> bool {
    let id = nodes.users(C).get(name).unwrap().id;
    let name = name.into();
    check(nodes, UserCommand::CheckLocalUser { name, id })
}

#[test]
fn a_short_lapse_delays_logins_and_they_are_judged_by_the_new_users() {
    with_nodes(|nodes| {
        nodes.isolate(C);
        let replace_bob = |all: &mut _| *all = users(&[("ann", ""), ("new", "")]);
        nodes.change(A, replace_bob).unwrap();

        let clients = ["ann", "bob", "new"].map(|user| nodes.mesh[C].unopened_client(user));
        assert_eq!(
            clients.map(|client| nodes.mesh[C][client].opened),
            [false; 3]
        );

        nodes.heal();
        assert_eq!(
            clients.map(|client| nodes.mesh[C][client].opened),
            [true, false, true]
        );
    });
}

#[test]
fn a_long_outage_refuses_logins_and_closes_no_established_client() {
    with_nodes(|nodes| {
        let established = nodes.mesh[C].unopened_client("ann");
        nodes.pass(1_000);
        nodes.isolate(C);
        nodes.pass(LAPSE_MS + TIMEOUT_MS);
        assert!(!check(nodes, UserCommand::CheckCurrent));

        let world = &mut nodes.mesh[C];
        let late = world.unopened_client("ann");
        assert!(!world[late].opened);
        assert!(world.logged("whether a login was revoked"));
        assert!(world[established].opened && world[established].closed.is_none());
    });
}

#[test]
fn a_revoked_consumer_gets_no_later_message_of_another_node() {
    with_nodes(|nodes| {
        let ann = nodes.mesh[A].client_as(0, "ann", Some("ann"));
        let bob = nodes.mesh[C].client_as(0, "bob", Some("bob"));
        let sender = nodes.mesh[A][ann].sender("q");
        let receiver = nodes.mesh[C][bob].receiver("q", 9);
        nodes.pass(1_000);
        nodes.mesh[A][ann].send(sender, number(0));
        nodes.pass(1_000);

        nodes.mesh.without_log = vec![C];
        nodes.change(A, remove("bob")).unwrap();
        nodes.mesh[A][ann].send(sender, number(1));
        nodes.pass(1_000);

        nodes.mesh.without_log.clear();
        nodes.heal();
        assert_eq!(nodes.mesh[C][bob].numbers(receiver), [0]);
    });
}

#[test]
fn a_lapse_pauses_deliveries_until_the_node_knows_whether_their_user_remains() {
    with_nodes(|nodes| {
        let consumers = ["ann", "bob"].map(|user| {
            let client = nodes.mesh[C].client_as(0, user, Some(user));
            (client, nodes.mesh[C][client].receiver(user, 9))
        });
        let producer = nodes.mesh[A].client_as(0, "producer", Some("ann"));
        let senders = ["ann", "bob"].map(|queue| nodes.mesh[A][producer].sender(queue));
        let send = |nodes: &mut Nodes<'_>, n| {
            for sender in senders {
                nodes.mesh[A][producer].send(sender, number(n));
            }
            nodes.pass(1_000);
        };
        let received = |nodes: &mut Nodes<'_>| {
            consumers.map(|(client, link)| nodes.mesh[C][client].numbers(link))
        };
        nodes.pass(1_000);
        send(nodes, 0);

        nodes.mesh.without_log = vec![C];
        nodes.change(A, remove("bob")).unwrap();
        send(nodes, 1);
        assert_eq!(received(nodes), [vec![0], vec![0]]);

        nodes.mesh.without_log.clear();
        nodes.heal();
        assert_eq!(received(nodes), [vec![0, 1], vec![0]]);
    });
}

#[test]
fn a_lapse_holds_back_sends_and_drops_those_of_a_removed_user() {
    for is_removed in [false, true] {
        with_nodes(|nodes| {
            let bob = nodes.mesh[C].client_as(0, "bob", Some("bob"));
            let sender = nodes.mesh[C][bob].sender("q");
            nodes.pass(1_000);

            nodes.isolate(C);
            nodes.pass(LAPSE_MS);
            if is_removed {
                nodes.change(A, remove("bob")).unwrap();
            }
            nodes.mesh[C][bob].send(sender, number(0));
            nodes.pass(LAPSE_MS + TIMEOUT_MS);
            assert_eq!(nodes.mesh.depths("q"), [0; 3]);
            assert!(nodes.mesh[C][bob].closed.is_none());

            nodes.heal();
            let depth: u64 = nodes.mesh.depths("q").iter().sum();
            assert_eq!(depth, u64::from(!is_removed));
            assert_eq!(nodes.mesh[C][bob].closed.is_some(), is_removed);
        });
    }
}

#[test]
fn a_login_that_began_before_a_revocation_does_not_complete_after_it() {
    with_nodes(|nodes| {
        nodes.mesh[C].held_logins = Some(Vec::new());
        let client = nodes.mesh[C].unopened_client("bob");
        nodes.isolate(C);
        nodes.change(A, remove("bob")).unwrap();

        for (shard, check) in nodes.mesh[C].held_logins.take().unwrap() {
            nodes.mesh[C].check_login(shard, check);
        }
        nodes.pass(500);
        nodes.heal();
        assert!(!nodes.mesh[C][client].opened);
    });
}

#[test]
fn only_a_user_who_is_added_offline_during_the_outage_is_trusted() {
    with_nodes(|nodes| {
        nodes.edit_offline(C, add("before"));
        nodes.isolate(C);
        nodes.pass(LAPSE_MS);
        nodes.edit_offline(C, add("during"));
        let trusted = ["ann", "before", "during"].map(|name| is_local_user(nodes, name));
        assert_eq!(trusted, [false, false, true]);

        // The cluster now has the user, and could remove it during the next outage.
        nodes.heal();
        nodes.isolate(C);
        nodes.pass(LAPSE_MS);
        assert!(!is_local_user(nodes, "during"));

        // An edit that the node finds at its start could come from a backup.
        nodes.mesh.crash(C);
        nodes.edit_offline(C, add("stopped"));
        assert!(!is_local_user(nodes, "stopped"));
    });
}

#[test]
fn a_request_during_a_lapse_is_judged_by_the_rights_after_it() {
    let run = |mesh: &mut Mesh| {
        let mut nodes = Nodes::start(mesh, users(&[("bob", "other=send")]));
        let bob = nodes.mesh[C].client_as(0, "bob", Some("bob"));
        let attach = |nodes: &mut Nodes<'_>| {
            let link = nodes.mesh[C][bob].sender("q");
            nodes.pass(500);
            state(&mut nodes.mesh[C], bob, link)
        };
        assert_eq!(attach(&mut nodes), DENIED);

        nodes.isolate(C);
        nodes.pass(LAPSE_MS);
        let link = nodes.mesh[C][bob].sender("q");
        let grant = |all: &mut packhorse_access::Users| {
            let user = all.get_mut("bob").unwrap();
            for right in ["send", "create"] {
                user.grant("q".parse().unwrap(), right.parse().unwrap())
                    .unwrap();
            }
        };
        nodes.change(A, grant).unwrap();
        nodes.heal();
        assert_eq!(state(&mut nodes.mesh[C], bob, link), "open");
    };
    mesh(0, 3, |_, _| {}, run);
}

#[test]
fn the_certificate_of_a_user_that_the_node_may_have_missed_is_refused_only_for_now() {
    with_nodes(|nodes| {
        nodes.isolate(C);
        nodes.pass(LAPSE_MS);

        let world = &mut nodes.mesh[C];
        let peer = world.remote_peer(Security::tls(Some("new".into())));
        world[peer].login("EXTERNAL", Some(b""));
        world.run();
        assert!(world.logged("revoked or added; retry later"));
    });
}
