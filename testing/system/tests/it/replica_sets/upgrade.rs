//! A set whose members run different releases.

use super::fixture::ReplicaSet;
use std::process::Command;

#[test]
#[ignore = "needs the binary of the latest release in PACKHORSE_RELEASED_BIN"]
fn an_upgraded_set_keeps_its_leadership_with_a_node_of_the_latest_release() {
    let released = std::env::var_os("PACKHORSE_RELEASED_BIN")
        .expect("PACKHORSE_RELEASED_BIN must be the path of the latest release's binary");
    let mut set = ReplicaSet::new();
    set.start_all();
    set.hand_over_to("a");
    set.send("a", "before");

    set.terminate("c");
    let current = set.serve("c");
    let mut older = Command::new(released);
    older.args(current.get_args());
    older.envs(
        current
            .get_envs()
            .filter_map(|(key, value)| Some((key, value?))),
    );
    set.spawn("c", &mut older);

    set.await_alarm("a", "replica-degraded", "cannot open the journal");
    assert_eq!(set.report("a")["tolerated_failures"], 0);
    let refused = set.run("a", "replica hand-over --to c");
    assert_eq!(refused.status.code(), Some(1), "{refused:?}");

    // Only "b" can read the journal, although that is no majority.
    set.await_identical_copies();
    set.terminate("a");
    assert_eq!(set.await_leader(), "b");
    set.send("c", "after");
    set.assert_orders("b", &["before", "after"]);
}
