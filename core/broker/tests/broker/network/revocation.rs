//! A node that returns from a backup brings no revoked access back.

use super::life_cycle::exchange;
use super::{A, B};
use crate::permissions::users;
use crate::world::{Mesh, mesh};
use packhorse_access::{Token, Users};
use packhorse_broker::{NetworkCommand, StoredUsers};

/// The users file of each node.
type Files = [StoredUsers; 2];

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

fn synchronize(mesh: &mut Mesh, files: &mut Files) {
    for node in [A, B, A, B] {
        files[node] = exchange(mesh, node, Some(&files[node]));
    }
}

fn edit(mesh: &mut Mesh, files: &mut Files, node: usize, change: impl FnOnce(&mut Users)) {
    change(&mut files[node].users);
    synchronize(mesh, files);
}

/// Backs B up, revokes access at `revoker`, lets `meanwhile` happen, and restores B.
fn check_restore(revoker: usize, restarts: bool, meanwhile: impl Fn(&mut Mesh, &mut Files)) {
    mesh(
        0,
        2,
        |_, _| {},
        |mesh| {
            mesh.options
                .iter_mut()
                .for_each(|options| options.network.shares_users = true);
            [A, B]
                .into_iter()
                .for_each(|node| mesh.join(node, "main", "secret"));
            mesh.pass(1_000);
            let first = users(&[
                ("root", "admin"),
                ("ann", "q=send"),
                ("bob", ""),
                ("busy", ""),
            ]);
            let mut files = [
                exchange(
                    mesh,
                    A,
                    Some(&StoredUsers {
                        users: first,
                        revision: None,
                    }),
                ),
                exchange(mesh, B, None),
            ];

            // In the name of its record, this grant looks like a token.
            let pattern = "token:q".parse().unwrap();
            let right = "receive".parse().unwrap();
            edit(mesh, &mut files, A, |users| {
                ["stolen", "kept"]
                    .into_iter()
                    .for_each(|label| add_token(users, "root", label));
                users
                    .get_mut("ann")
                    .unwrap()
                    .grant(Clone::clone(&pattern), right)
                    .unwrap();
            });
            let backup = mesh.snapshot(B, B);
            let backup_file = files[B].clone();
            if restarts {
                mesh.crash(B);
                mesh.pass(5_000);
                synchronize(mesh, &mut files);
            }

            edit(mesh, &mut files, revoker, |users| {
                users.get_mut("root").unwrap().tokens.remove("stolen");
                users
                    .get_mut("ann")
                    .unwrap()
                    .revoke(&pattern, right)
                    .unwrap();
                users
                    .get_mut("ann")
                    .unwrap()
                    .password
                    .as_mut()
                    .unwrap()
                    .argon2id = "changed".into();
                users.remove("bob").unwrap();
            });
            meanwhile(mesh, &mut files);
            let expected = files[A].users.clone();

            mesh.isolated = vec![B];
            mesh.start_on(B, backup);
            files[B] = backup_file;
            if restarts {
                mesh.ask(A, NetworkCommand::AbandonPeer("b".into()))
                    .unwrap();
            }
            mesh.isolated.clear();
            mesh.pass(15_000);
            synchronize(mesh, &mut files);

            for StoredUsers { users, .. } in &files {
                assert_eq!(
                    Vec::from_iter(users.get("root").unwrap().tokens.keys()),
                    ["kept"]
                );
                assert!(*users == expected, "{users:?}");
            }
        },
    );
}

#[test]
fn a_restored_node_learns_of_the_revocations_that_it_made_itself() {
    [false, true]
        .into_iter()
        .for_each(|restarts| check_restore(B, restarts, |_, _| {}));
}

#[test]
fn revocations_outlast_their_tombstones() {
    let churn = |mesh: &mut Mesh, files: &mut Files| {
        for round in 0..11 {
            edit(mesh, files, A, |users| {
                (0..100).for_each(|at| add_token(users, "busy", &format!("t{round}-{at}")))
            });
            edit(mesh, files, A, |users| {
                users.get_mut("busy").unwrap().tokens.clear()
            });
        }
        mesh.pass(660_000);
        edit(mesh, files, A, |users| add_token(users, "busy", "last"));
    };
    [false, true]
        .into_iter()
        .for_each(|restarts| check_restore(A, restarts, churn));
}
