//! A node that returns from a backup brings no revoked access back.

use super::users::{Nodes, add, remove, revoke};
use super::{A, B};
use crate::permissions::users;
use crate::world::{Mesh, mesh};
use packhorse_access::{Token, Users};
use packhorse_broker::{NetworkCommand, StoredUsers};
use packhorse_store::Memory;

fn add_token(users: &mut Users, user: &str, label: &str) {
    let token = Token {
        digest: Token::digest(label),
        expires_ms: None,
    };
    users
        .get_mut(user)
        .unwrap()
        .add_token(label, token)
        .unwrap();
}

fn with_nodes(test: impl Fn(&mut Nodes<'_>)) {
    let mut first = users(&[("root", "admin"), ("ann", ""), ("bob", ""), ("busy", "")]);
    add_token(&mut first, "root", "stolen");
    add_token(&mut first, "root", "kept");

    let run = |mesh: &mut Mesh| test(&mut Nodes::start(mesh, first.clone()));
    mesh(0, 3, |_, _| {}, run);
}

/// A backup of B.
struct Backup {
    store: Memory,
    file: Option<StoredUsers>,
}

impl Backup {
    fn take(nodes: &Nodes<'_>) -> Backup {
        Backup {
            store: nodes.mesh.snapshot(B, B),
            file: nodes.files[B].clone(),
        }
    }

    /// Starts B from the backup, cut off from the others.
    fn restore(self, nodes: &mut Nodes<'_>) {
        nodes.isolate(B);
        nodes.mesh.start_on(B, self.store);
        nodes.files[B] = self.file;
        nodes.sync(B);
    }
}

/// Backs B up, revokes access at `revoker`, lets `meanwhile` happen, and restores B.
fn check_restore(revoker: usize, restarts: bool, meanwhile: impl Fn(&mut Nodes<'_>)) {
    with_nodes(|nodes| {
        let backup = Backup::take(nodes);
        if restarts {
            nodes.mesh.crash(B);
            nodes.sync(B);
            nodes.pass(5_000);
        }

        let revoke_all = |users: &mut Users| {
            users.get_mut("root").unwrap().tokens.remove("stolen");
            revoke(users, "receive");
            let password = users.get_mut("ann").unwrap().password.as_mut();
            password.unwrap().argon2id = "changed".into();
            users.remove("bob").unwrap();
        };
        nodes.change(revoker, revoke_all).unwrap();
        meanwhile(nodes);
        let expected = nodes.users(A);
        assert_eq!(
            Vec::from_iter(expected.get("root").unwrap().tokens.keys()),
            ["kept"]
        );

        backup.restore(nodes);
        if restarts {
            nodes
                .mesh
                .ask(A, NetworkCommand::AbandonPeer("b".into()))
                .unwrap();
        }
        nodes.heal();
        nodes.assert_all_have(&expected);
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_restored_node_learns_of_the_revocations_that_it_made_itself() {
    for restarts in [false, true] {
        check_restore(B, restarts, |_| {});
    }
}

#[test]
#[ignore = "needs an optimized build"]
fn revocations_outlast_many_later_deletions() {
    let churn = |nodes: &mut Nodes<'_>| {
        let before = nodes.users(A);
        let add_many =
            |users: &mut Users| (0..1_100).for_each(|at| add(&format!("user-{at}"))(users));
        nodes.change(A, add_many).unwrap();
        nodes.change(A, |users| *users = before).unwrap();

        nodes.mesh.pass(660_000);
        nodes
            .change(A, |users| add_token(users, "busy", "last"))
            .unwrap();
    };
    for restarts in [false, true] {
        check_restore(A, restarts, churn);
    }
}

#[test]
#[ignore = "needs an optimized build"]
fn an_offline_edit_in_a_backup_is_not_made_again() {
    for is_synced in [false, true] {
        with_nodes(|nodes| {
            let expected = nodes.users(A);
            nodes.isolate(B);
            add("eve")(&mut nodes.files[B].as_mut().unwrap().users);
            if is_synced {
                nodes.sync(B);
            }
            nodes.pass(1_000);
            let backup = Backup::take(nodes);

            nodes.sync(B);
            nodes.heal();
            nodes.change(A, remove("eve")).unwrap();

            backup.restore(nodes);
            nodes.heal();
            nodes.assert_all_have(&expected);
        });
    }
}

#[test]
fn an_offline_edit_of_a_restored_node_keeps_its_removals_and_reports_the_rest() {
    with_nodes(|nodes| {
        let backup = Backup::take(nodes);
        nodes.edit_offline(B, add("later"));
        nodes.pass(1_000);
        let mut expected = nodes.users(A);

        backup.restore(nodes);
        nodes.edit_offline(B, |users| {
            remove("bob")(users);
            add("eve")(users);
        });
        nodes.heal();

        remove("bob")(&mut expected);
        nodes.assert_all_have(&expected);
        assert!(nodes.mesh[B].logged("the offline change of user \"eve\""));
    });
}
