//! The users of journal nodes change through the log.

use super::{A, B, C};
use crate::permissions::users;
use crate::world::{Mesh, meshes};
use packhorse_access::Users;
use packhorse_broker::{
    Command, NetworkCommand, NetworkReply, RefusalKind, Reply, StoredUsers, UserCommand,
};

const STEP_MS: u64 = 250;

/// Three nodes, and the part that their shells have in sharing users.
pub(super) struct Nodes<'a> {
    pub(super) mesh: &'a mut Mesh,
    pub(super) files: [Option<StoredUsers>; 3],
    /// The pending `Watch` of each node.
    watches: [u64; 3],
}

impl Nodes<'_> {
    /// Forms a cluster, and adds its first users at A.
    pub(super) fn start(mesh: &mut Mesh, first: Users) -> Nodes<'_> {
        for node in [A, B, C] {
            mesh.options[node].network.shares_users = true;
            mesh.join(node, "main", "secret");
        }
        mesh.pass(3_000);

        let file = StoredUsers {
            users: first,
            revision: None,
        };
        let mut nodes = Nodes {
            mesh,
            files: [Some(file), None, None],
            watches: [0; 3],
        };
        for node in [A, B, C] {
            nodes.sync(node);
        }
        nodes.pass(1_000);
        nodes
    }

    fn send(&mut self, node: usize, command: UserCommand) -> u64 {
        self.mesh[node].command(0, Command::Network(NetworkCommand::Users(command)))
    }

    /// Does what a shell does at its start, and when the file or the catalog has changed.
    pub(super) fn sync(&mut self, node: usize) {
        let exchange = UserCommand::Exchange(self.files[node].clone().map(Box::new));
        if let NetworkReply::Users(file) = self
            .mesh
            .ask(node, NetworkCommand::Users(exchange))
            .unwrap()
        {
            self.mesh[node].set_users(file.users.clone());
            self.files[node] = Some(*file);
        }
        self.watches[node] = self.send(node, UserCommand::Watch);
        self.mesh.run();
    }

    pub(super) fn pass(&mut self, ms: u64) {
        for _ in 0..ms / STEP_MS {
            self.mesh.pass(STEP_MS);
            for node in [A, B, C] {
                if self.mesh[node].reply(self.watches[node]).is_some() {
                    self.sync(node);
                }
            }
        }
    }

    pub(super) fn users(&self, node: usize) -> Users {
        self.files[node].clone().unwrap().users
    }

    #[track_caller]
    pub(super) fn assert_all_have(&self, expected: &Users) {
        for node in [A, B, C] {
            assert_eq!(&self.users(node), expected, "node {node}");
        }
    }

    pub(super) fn edit_offline(&mut self, node: usize, change: impl FnOnce(&mut Users)) {
        change(&mut self.files[node].as_mut().unwrap().users);
        self.sync(node);
    }

    fn begin_change(&mut self, node: usize, change: impl FnOnce(&mut Users)) -> u64 {
        let mut after = Box::new(self.users(node));
        let before = Some(after.clone());
        change(&mut after);
        self.send(node, UserCommand::Replace { before, after })
    }

    /// Returns the nodes that are behind.
    fn outcome(&mut self, node: usize, id: u64) -> Result<Vec<String>, RefusalKind> {
        for _ in 0..100 {
            match self.mesh[node].reply(id) {
                Some(Reply::Network(NetworkReply::Acknowledged { behind })) => return Ok(behind),
                Some(Reply::Refused(refusal)) => return Err(refusal.kind),
                Some(other) => panic!("{other:?}"),
                None => self.pass(STEP_MS),
            }
        }
        panic!("the change is not answered");
    }

    pub(super) fn change(
        &mut self,
        node: usize,
        change: impl FnOnce(&mut Users),
    ) -> Result<Vec<String>, RefusalKind> {
        let id = self.begin_change(node, change);
        self.outcome(node, id)
    }

    pub(super) fn isolate(&mut self, node: usize) {
        self.mesh.isolated = vec![node];
        self.mesh.cut(node);
        self.mesh.run();
    }

    pub(super) fn heal(&mut self) {
        self.mesh.isolated.clear();
        self.pass(15_000);
    }
}

pub(super) fn remove(name: &str) -> impl FnOnce(&mut Users) {
    move |users| drop(users.remove(name).unwrap())
}

pub(super) fn add(name: &str) -> impl FnOnce(&mut Users) {
    move |users| assert!(users.add(name, 7).is_ok())
}

pub(super) fn revoke(users: &mut Users, right: &str) {
    let ann = users.get_mut("ann").unwrap();
    ann.revoke(&"#".parse().unwrap(), right.parse().unwrap())
        .unwrap();
}

fn ann_and_bob() -> Users {
    users(&[("ann", ""), ("bob", "q=send")])
}

#[test]
fn a_change_is_in_force_on_all_nodes_when_it_is_answered() {
    meshes(3, |mesh| {
        let mut nodes = Nodes::start(mesh, ann_and_bob());
        assert_eq!(nodes.change(B, remove("bob")), Ok(vec![]));
        nodes.assert_all_have(&users(&[("ann", "")]));
    });
}

#[test]
fn a_removal_names_the_node_that_is_cut_off_which_is_not_ready_and_grants_nothing() {
    meshes(3, |mesh| {
        let mut nodes = Nodes::start(mesh, ann_and_bob());
        nodes.isolate(C);
        assert_eq!(nodes.change(A, remove("bob")), Ok(vec!["c".into()]));
        assert!(nodes.mesh.ask(C, NetworkCommand::CheckReady).is_err());

        assert_eq!(nodes.change(C, add("eve")), Err(RefusalKind::Unavailable));
        assert_eq!(nodes.users(C), ann_and_bob());

        nodes.heal();
        nodes.assert_all_have(&users(&[("ann", "")]));
    });
}

#[test]
fn a_grant_that_is_delayed_past_a_revocation_has_no_effect() {
    meshes(3, |mesh| {
        let mut nodes = Nodes::start(mesh, ann_and_bob());
        nodes.isolate(C);
        let grant = nodes.begin_change(C, add("eve"));
        nodes.change(A, remove("bob")).unwrap();

        nodes.heal();
        assert!(nodes.outcome(C, grant).is_err());
        nodes.assert_all_have(&users(&[("ann", "")]));
    });
}

#[test]
fn of_two_simultaneous_changes_one_must_be_made_again() {
    meshes(3, |mesh| {
        let mut nodes = Nodes::start(mesh, ann_and_bob());
        let at_a = nodes.begin_change(A, remove("ann"));
        let at_b = nodes.begin_change(B, remove("bob"));

        let outcomes = [nodes.outcome(A, at_a), nodes.outcome(B, at_b)];
        assert!(
            outcomes.contains(&Err(RefusalKind::Conflict)),
            "{outcomes:?}"
        );
        assert_eq!(nodes.users(C).iter().count(), 1);
    });
}

#[test]
fn neither_a_concurrent_change_nor_a_crash_undoes_a_revocation() {
    meshes(3, |mesh| {
        let mut nodes = Nodes::start(mesh, ann_and_bob());
        nodes.isolate(B);
        nodes.edit_offline(A, remove("bob"));
        nodes.edit_offline(A, |users| revoke(users, "send"));
        nodes.edit_offline(B, |users| {
            users.get_mut("bob").unwrap().limits.links = Some(1);
            revoke(users, "receive");
        });

        // The edit outlasts a crash of its node.
        nodes.pass(1_000);
        nodes.mesh.crash(B);
        nodes.sync(B);
        let outdated = nodes.files[B].clone();
        nodes.heal();

        // B crashes before it has written the result.
        nodes.files[B] = outdated;
        nodes.mesh.crash(B);
        nodes.sync(B);
        nodes.pass(5_000);
        nodes.assert_all_have(&users(&[("ann", "#=browse,create")]));
    });
}
