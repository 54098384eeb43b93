//! A member that is set up wrongly says why, exits, and changes no file.

use super::fixture::{
    FOUNDERS, Name, ReplicaSet, SECRET_VARIABLE, SPARE, await_some, read_tree, stop,
};
use crate::cluster_view::has;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The files of a stopped single broker, as they were before it was started as a member.
struct Journal {
    data: PathBuf,
    files: BTreeMap<PathBuf, Vec<u8>>,
}

impl Journal {
    fn create(set: &ReplicaSet, name: Name) -> Journal {
        let single = set.start_single(name, &[]);
        single.done(&["send", "orders", name]);
        stop(single);

        let data = set.data(name);
        let files = Journal::read(&data);
        Journal { data, files }
    }

    fn read(data: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
        let mut files = read_tree(data);
        // Each process that locks the directory writes its id there.
        files.remove(Path::new("LOCK"));
        files
    }

    #[track_caller]
    fn assert_unchanged(&self) {
        let files = Journal::read(&self.data);
        assert_eq!(
            Vec::from_iter(files.keys()),
            Vec::from_iter(self.files.keys())
        );
        for (path, content) in &self.files {
            assert!(files[path] == *content, "{} has changed", path.display());
        }
    }
}

#[track_caller]
fn assert_not_founded(set: &ReplicaSet) {
    for name in FOUNDERS {
        assert!(!set.data(name).join("replica").exists(), "member {name}");
    }
}

#[test]
fn a_wrong_secret_is_refused() {
    let mut set = ReplicaSet::new();
    let journal = Journal::create(&set, "c");
    set.start("a");
    set.start("b");

    let mut command = set.serve("c");
    command.env(SECRET_VARIABLE, "the secret of another set");
    set.spawn("c", &mut command);

    assert_eq!(set.await_exit("c"), Some(64));
    has(&set.log("c"), "it has another replication.secret");
    journal.assert_unchanged();
    assert_not_founded(&set);
}

#[test]
fn a_differing_list_is_refused() {
    let mut set = ReplicaSet::new();
    let journal = Journal::create(&set, "c");
    set.start("a");
    set.start("b");

    let other_address = set.ports[SPARE].replication.address();
    set.listed.insert("c", other_address);
    set.start("c");

    assert_eq!(set.await_exit("c"), Some(64));
    has(&set.log("c"), "member a has the list");
    has(&set.log("c"), "the same secret and the same list");
    journal.assert_unchanged();
    assert_not_founded(&set);
}

#[test]
fn two_journals_are_refused() {
    let owners = ["a", "b"];
    let mut set = ReplicaSet::new();
    let journals = owners.map(|name| Journal::create(&set, name));
    for name in FOUNDERS {
        set.start(name);
    }

    // On a busy machine, one may exit before the other has learned of the conflict.
    let exited = await_some("an exit", || {
        owners.into_iter().find(|&name| set.has_exited(name))
    });
    assert_eq!(set.await_exit(exited), Some(65));
    has(&set.log(exited), "members a and b each have a journal");

    set.kill_all();
    for journal in &journals {
        journal.assert_unchanged();
    }
    assert_not_founded(&set);
}

#[test]
fn replicas_are_refused_with_a_cluster_or_a_store() {
    let mut set = ReplicaSet::new();
    let database = set.ports[SPARE].replication.address();
    let store = format!("--store=postgres://packhorse@{database}/packhorse");
    let cluster = [
        "--cluster=shop",
        "--set=cluster.secret=a secret of the cluster",
    ];

    for (name, flags, subject) in [
        ("a", &cluster[..], "cluster"),
        ("b", &[store.as_str()][..], "store"),
    ] {
        let journal = Journal::create(&set, name);
        let mut command = set.serve(name);
        set.spawn(name, command.args(flags));

        assert_eq!(set.await_exit(name), Some(64), "{flags:?}");
        has(&set.log(name), subject);
        has(&set.log(name), "replica");
        journal.assert_unchanged();
    }
    assert_not_founded(&set);
}
