//! Conditions, cascades, generations and snapshots.

use packhorse_catalog::contract::{node_id, node_name, proposal};
use packhorse_catalog::{
    Command, Condition, Disposal, Exchange, ExchangeBinding, Key, Kind, Lease, Operation, Outcome,
    State,
};
use packhorse_lane::wire::Wire;

/// Applies a node's command, and checks that the result survives a snapshot.
fn apply(state: &mut State, node: usize, command: Command) -> Outcome {
    state
        .apply(&proposal(state, node, command).encode())
        .unwrap();
    assert_eq!(State::decode(&state.encode()).as_ref(), Ok(&*state));
    state.node(node_id(node)).unwrap().outcomes[0]
}

/// Returns a log of two members, to which the first has proposed `command`.
fn state_with(command: Command) -> State {
    let mut state = State::default().refounded(1, &Command::new(), Lease::DEFAULT);
    for node in 0..2 {
        apply(
            &mut state,
            node,
            Command::new().add_node(node_id(node), &node_name(node)),
        );
    }
    apply(&mut state, 0, command);
    state
}

fn names(state: &State) -> Vec<&str> {
    let definitions = state.records().filter(|(kind, ..)| *kind != Kind::Node);
    definitions.map(|(_, name, _)| name).collect()
}

fn binding(source: &str, target: Kind, destination: &str) -> Operation {
    let binding = ExchangeBinding {
        source: source.into(),
        to_exchange: target == Kind::Exchange,
        destination: destination.into(),
        ..ExchangeBinding::default()
    };
    Operation::Put {
        key: Key::new(Kind::Binding, &format!("{source}>{destination}")),
        value: binding.encode().into(),
    }
}

fn exchange(auto_delete: bool) -> Vec<u8> {
    Exchange {
        auto_delete,
        ..Exchange::default()
    }
    .encode()
}

fn rule(source: &str, targets: &[&str]) -> Vec<u8> {
    ((source, targets.to_vec()), (Some("a = 1"), true)).encode()
}

fn delete(kind: Kind, name: &str) -> Command {
    Command::new().delete(kind, name, Disposal::Discard)
}

#[test]
fn a_failed_condition_rejects_the_whole_command() {
    let mut state = state_with(Command::new().claim(Kind::Queue, "q", "v").with(binding(
        "x",
        Kind::Queue,
        "q",
    )));
    let key = || Key::new(Kind::Queue, "q");
    let failing = [
        Condition::Absent(key()),
        Condition::Exists(Key::new(Kind::Topic, "q")),
        Condition::Generation {
            key: key(),
            generation: 1,
        },
        Condition::Revision {
            key: key(),
            revision: 1,
        },
        Condition::Value {
            key: key(),
            value: "other".into(),
        },
        Condition::Claimable(key()),
        Condition::NoBindings("x".into()),
        Condition::FewerThan {
            kind: Kind::Queue,
            prefix: "q".into(),
            limit: 1,
        },
        Condition::NoLease(node_id(0)),
    ];

    for condition in failing {
        let command = delete(Kind::Queue, "q")
            .if_value(Kind::Queue, "q", "v")
            .require(condition);
        assert_eq!(apply(&mut state, 1, command), Outcome::Rejected(1));
    }
    assert_eq!(names(&state), ["q", "x>q"]);
}

#[test]
fn a_late_deletion_does_not_hit_a_successor() {
    let mut state = state_with(Command::new().put(Kind::Queue, "q", ""));
    let first = state.get(Kind::Queue, "q").unwrap().clone();

    apply(&mut state, 0, Command::new().put(Kind::Queue, "q", ""));
    let touched = state.get(Kind::Queue, "q").unwrap();
    assert!(touched.generation == first.generation && touched.revision > first.revision);

    apply(
        &mut state,
        0,
        delete(Kind::Queue, "q").put(Kind::Queue, "q", ""),
    );
    let late = delete(Kind::Queue, "q").if_generation(Kind::Queue, "q", first.generation);
    assert_eq!(apply(&mut state, 1, late), Outcome::Rejected(0));
}

#[test]
fn a_queue_takes_its_routes_and_unused_exchanges_with_it_even_without_a_record() {
    let mut state = state_with(
        Command::new()
            .put(Kind::DeclaredQueue, "q", "")
            .put(Kind::Home, "q", "")
            .put(Kind::Exchange, "inner", exchange(true))
            .put(Kind::Exchange, "outer", exchange(true))
            .put(Kind::Exchange, "shared", exchange(true))
            .put(Kind::Exchange, "lasting", exchange(false))
            .with(binding("outer", Kind::Exchange, "inner"))
            .with(binding("inner", Kind::Queue, "q"))
            .with(binding("lasting", Kind::Queue, "q"))
            .with(binding("shared", Kind::Queue, "q"))
            .with(binding("shared", Kind::Queue, "q2")),
    );

    apply(&mut state, 0, delete(Kind::Queue, "q"));
    assert_eq!(names(&state), ["lasting", "shared", "shared>q2"]);
}

#[test]
fn a_virtual_host_takes_its_contents_with_it() {
    let mut state = state_with(
        Command::new()
            .put(Kind::VirtualHost, "a", "")
            .put(Kind::Queue, "vhost:a.q", "")
            .put(Kind::Queue, "vhost:ab.q", "")
            .put(Kind::Exchange, "vhost:a.x", exchange(false))
            .with(binding(
                "vhost:a.amq.topic",
                Kind::Exchange,
                "vhost:a.amq.direct",
            ))
            .put(Kind::Forward, "from", rule("vhost:a.q", &["q"]))
            .put(Kind::Forward, "to", rule("q", &["vhost:a.q"]))
            .put(Kind::Forward, "mixed", rule("q", &["vhost:a.q", "r"])),
    );

    apply(&mut state, 0, delete(Kind::VirtualHost, "/"));
    apply(&mut state, 0, delete(Kind::VirtualHost, "a"));

    assert_eq!(names(&state), ["vhost:ab.q", "mixed"]);
    assert_eq!(
        state.get(Kind::Forward, "mixed").unwrap().value,
        rule("q", &["r"])
    );
}

#[test]
fn an_exclusive_queue_ends_with_its_holders_lease_run_or_membership() {
    let state = state_with(
        Command::new()
            .put(Kind::Queue, "q", "")
            .claim(Kind::DeclaredQueue, "q", "")
            .with(binding("x", Kind::Queue, "q")),
    );
    let expire = |sequence| {
        Command::new().with(Operation::Expire {
            node: node_id(0),
            sequence,
        })
    };
    let mut new_run = proposal(&state, 0, Command::new());
    new_run.run += 1;
    let endings = [
        new_run,
        proposal(
            &state,
            0,
            Command::new().with(Operation::Stop {
                has_prepared_branches: false,
            }),
        ),
        proposal(&state, 1, expire(2)),
        proposal(&state, 1, Command::new().remove_node(node_id(0))),
    ];

    for ending in endings {
        let mut state = state.clone();
        state.apply(&ending.encode());
        assert!(names(&state).is_empty(), "{ending:?}");
    }

    let mut renewed = state;
    apply(&mut renewed, 1, expire(1));
    assert_eq!(names(&renewed).len(), 3);
}

#[test]
fn a_forgotten_deletion_never_discards_and_an_unknown_generation_is_kept() {
    let key = Key::new(Kind::Queue, "q");
    let first_log = state_with(Command::new().put(Kind::Queue, "q", ""));
    let generation = first_log.get(Kind::Queue, "q").unwrap().generation;

    for mut state in [
        first_log.refounded(2, &Command::new(), Lease::DEFAULT),
        first_log,
    ] {
        apply(&mut state, 0, delete(Kind::Queue, "q"));
        assert_eq!(
            state.disposal(node_id(1), &key, generation),
            Disposal::Discard
        );

        let mut report = proposal(&state, 1, Command::new());
        report.applied = state.position();
        state.apply(&report.encode());
        assert_eq!(
            state.disposal(node_id(1), &key, generation),
            Disposal::DeadLetter
        );
        assert_eq!(
            state.disposal(node_id(1), &key, generation + 1_000),
            Disposal::Keep
        );
    }
}

#[test]
fn damaged_snapshots_and_proposals_cause_no_panic() {
    let command = Command::new()
        .add_node(node_id(0), "a")
        .claim(Kind::DeclaredQueue, "q", "")
        .with(binding("x", Kind::Queue, "q"))
        .put(Kind::Queue, "gone", "")
        .delete(Kind::Queue, "gone", Disposal::Keep);
    let framed = proposal(&State::default(), 0, command.clone())
        .encode()
        .as_slice()
        .encode();
    let snapshot = state_with(command).encode();

    for length in 0..snapshot.len() {
        assert!(State::decode(&snapshot[..length]).is_err());
    }
    for valid in [framed, snapshot] {
        for index in 0..valid.len() {
            for flipped_bits in [1, 0xff] {
                let mut damaged = valid.clone();
                damaged[index] ^= flipped_bits;
                packhorse_catalog::fuzz(&damaged);
            }
        }
    }
}
