//! Logs keep proposals and snapshots across releases, so neither their bytes nor their meaning may
//! change.

use packhorse_catalog::contract::{node_id, proposal};
use packhorse_catalog::{Command, Condition, Disposal, Kind, Operation, State};
use packhorse_lane::wire::Wire;

const PROPOSAL: &[u8] = include_bytes!("../../../../testing/fuzz/corpus/catalog/proposal-1");
const SNAPSHOT: &[u8] = include_bytes!("../../../../testing/fuzz/corpus/catalog/snapshot-1");

#[test]
fn proposals_and_snapshots_keep_the_encoding_of_version_1() {
    let node = node_id(0);
    let accepted = Command::new()
        .add_node(node, "a")
        .claim(Kind::ClientId, "id", "v")
        .put_if_absent(Kind::Queue, "q", "v");
    let rejected = Command::new()
        .if_exists(Kind::Queue, "q")
        .if_generation(Kind::Queue, "q", 4)
        .if_revision(Kind::Queue, "q", 4)
        .if_value(Kind::Queue, "q", "v")
        .require(Condition::NoBindings("x".into()))
        .require(Condition::FewerThan {
            kind: Kind::Queue,
            prefix: "q".into(),
            limit: 2,
        })
        .require(Condition::NoLease(node))
        .if_absent(Kind::Queue, "q")
        .delete(Kind::Queue, "q", Disposal::DeadLetter)
        .with(Operation::Expire { node, sequence: 1 })
        .with(Operation::Stop {
            has_prepared_branches: true,
        });

    let mut state = State::default();
    let mut first = proposal(&state, 0, accepted);
    first.commands.push(rejected);
    assert_eq!(first.encode().as_slice().encode(), PROPOSAL);

    state.apply(&first.encode());
    let delete = Command::new().delete(Kind::Queue, "q", Disposal::Keep);
    let mut second = proposal(&state, 0, delete);
    second
        .commands
        .push(Command::new().if_exists(Kind::Queue, "q"));
    state.apply(&second.encode());
    assert_eq!(state.encode(), SNAPSHOT);

    packhorse_catalog::fuzz(PROPOSAL);
    packhorse_catalog::fuzz(SNAPSHOT);
}
