//! The bounds within which the model is checked.

use super::events::FaultKind::{self, Crash, LateCall, LostConnection, Overload};
use super::{Client, Cluster, Rule, WHOLE};
use packhorse_txn::state::Verb;
use stateright::{Checker, HasDiscoveries, Model};

const ANY_FAULT: &[FaultKind] = &[Crash, LostConnection, LateCall, Overload];
const TWO_CONNECTIONS: Client = Client::Atomikos { connections: 2 };
const THREE_CONNECTIONS: Client = Client::Atomikos { connections: 3 };

fn check(client: Client, vote: Verb, faults: &'static [FaultKind], max_faults: u8) {
    let checker = Cluster::new(client, vote, faults, max_faults, None)
        .checker()
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs()
        .join();

    checker.assert_properties();
    println!(
        "{client:?}, {vote:?}, up to {max_faults} of {faults:?}: {} states",
        checker.unique_state_count()
    );
}

#[test]
fn two_connections_commit_all_or_nothing_after_any_fault() {
    check(TWO_CONNECTIONS, Verb::CommitOnePhase, ANY_FAULT, 1);
}

#[test]
#[ignore = "needs an optimized build"]
fn two_connections_prepare_all_or_nothing_after_any_two_faults() {
    check(TWO_CONNECTIONS, Verb::Prepare, ANY_FAULT, 2);
}

#[test]
#[ignore = "needs an optimized build"]
fn concurrent_connections_prepare_all_or_nothing_after_any_two_faults() {
    check(Client::ConcurrentAtomikos, Verb::Prepare, ANY_FAULT, 2);
}

#[test]
#[ignore = "needs an optimized build"]
fn three_connections_commit_all_or_nothing_after_any_fault() {
    check(THREE_CONNECTIONS, Verb::CommitOnePhase, ANY_FAULT, 1);
}

#[test]
#[ignore = "needs an optimized build"]
fn three_connections_prepare_all_or_nothing_after_two_crashes() {
    check(THREE_CONNECTIONS, Verb::Prepare, &[Crash], 2);
}

#[test]
#[ignore = "needs an optimized build"]
fn a_replayed_branch_passes_its_vote_at_most_once() {
    for vote in [Verb::Prepare, Verb::CommitOnePhase] {
        check(Client::Failover, vote, ANY_FAULT, 1);
        check(Client::Failover, vote, &[Crash, LateCall], 2);
    }
}

#[test]
#[ignore = "needs an optimized build"]
fn dropping_any_one_rule_lets_a_part_of_a_branch_prepare() {
    let rules: [(Rule, Client, &[FaultKind], u8); 7] = [
        (Rule::MajorityAnswers, TWO_CONNECTIONS, &[], 0),
        (Rule::VotesAreChecked, TWO_CONNECTIONS, &[], 0),
        (Rule::ReporterBlocksVotes, TWO_CONNECTIONS, &[], 0),
        (Rule::WitnessFlushesStart, TWO_CONNECTIONS, &[Crash], 1),
        (Rule::OwnStartIsFlushed, TWO_CONNECTIONS, &[Crash], 1),
        (Rule::RestartLosesBranch, TWO_CONNECTIONS, &[Crash], 1),
        (Rule::LossIsRemembered, THREE_CONNECTIONS, &[Crash], 1),
    ];

    for (rule, client, faults, max_faults) in rules {
        let checker = Cluster::new(client, Verb::Prepare, faults, max_faults, Some(rule))
            .checker()
            .finish_when(HasDiscoveries::AnyOf([WHOLE].into()))
            .spawn_bfs()
            .join();
        let path = checker
            .discovery(WHOLE)
            .unwrap_or_else(|| panic!("the model holds without {rule:?}"));
        println!(
            "without {rule:?}: fails after {} steps",
            path.into_actions().len()
        );
    }
}
