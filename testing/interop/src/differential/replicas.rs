//! The suites that compare a replica set with a single broker, on the scripts of the other suites.
//! They allow no difference.
//!
//! The seed chooses each connection's member, and the take-over that stands for the restart.

mod set;

use fastrand::Rng;
use serde_json::{Value as Json, json};

pub(super) use self::set::ReplicaSet;
use super::cluster::{self, enlarge_bodies};
use super::script::{Restart, Script};
use super::side::CONCURRENCY;
use super::{Reference, Suite, artemis, classic, rabbitmq};

const MEMBER_COUNT: u8 = set::NAMES.len() as u8;

pub(super) const AMQP091: Suite = Suite {
    name: "replicas",
    reference: Reference::Unreplicated,
    generate: amqp091_script,
    intended: &[],
    ..rabbitmq::SUITE
};

pub(super) const CORE: Suite = Suite {
    name: "core-replicas",
    reference: Reference::Unreplicated,
    generate: |seed| jms_script(seed, &artemis::SUITE, Restart::HandOver),
    intended: &[],
    ..artemis::SUITE
};

pub(super) const OPENWIRE: Suite = Suite {
    name: "openwire-replicas",
    reference: Reference::Unreplicated,
    generate: |seed| jms_script(seed, &classic::SUITE, Restart::Kill),
    intended: &[],
    ..classic::SUITE
};

pub(super) const SLOW_CONSUMERS: Suite = Suite {
    name: "slow-consumers-replicas",
    reference: Reference::Unreplicated,
    intended: &[],
    ..cluster::SLOW_CONSUMERS
};

fn amqp091_script(seed: u64) -> Script {
    let mut rng = Rng::with_seed(seed);
    let restart = restart_of(seed, Restart::Stop);
    let mut original = draw_with_restart(&mut rng, &rabbitmq::SUITE, restart);
    enlarge_bodies(&mut original, seed, "publish", "size");

    let mut steps = vec![draw_placement(&mut rng)];
    for step in original.steps {
        // The client reconnects during the step `restart`, so it needs the new members before.
        if step["do"] == "restart" {
            steps.push(draw_placement(&mut rng));
        }
        steps.push(step);
    }
    Script::new(steps)
}

fn draw_placement(rng: &mut Rng) -> Json {
    let members = ["a", "b", "c"].map(|connection| (connection, rng.u8(..MEMBER_COUNT)));
    json!({"do": "place", "nodes": Json::from_iter(members)})
}

fn jms_script(seed: u64, suite: &Suite, first_restart: Restart) -> Script {
    let mut rng = Rng::with_seed(seed);
    let restart = restart_of(seed, first_restart);
    let mut script = draw_with_restart(&mut rng, suite, restart);
    enlarge_bodies(&mut script, seed, "send", "padding");

    for step in &mut script.steps {
        if step["do"] == "connect" {
            step["node"] = rng.u8(..MEMBER_COUNT).into();
        }
    }
    script
}

/// Gives the scripts that run together the same kind of restart, so that they can share it. Each
/// suite has another `first` kind, so that a few seeds of all suites meet several kinds.
fn restart_of(seed: u64, first: Restart) -> Restart {
    let turns = seed / CONCURRENCY as u64 + first as u64;
    Restart::ALL[turns as usize % Restart::ALL.len()]
}

/// Draws scripts of the suite until one has a restart, and gives that restart its kind.
fn draw_with_restart(rng: &mut Rng, suite: &Suite, restart: Restart) -> Script {
    loop {
        let mut script = (suite.generate)(rng.u64(..));
        if let Some(step) = script.steps.iter_mut().find(|step| step["do"] == "restart") {
            step["by"] = restart.name().into();
            return script;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn a_hundred_seeds_meet_every_take_over() {
        for suite in [AMQP091, CORE, OPENWIRE] {
            let mut names = BTreeSet::new();
            for seed in 0..100 {
                let script = (suite.generate)(seed);
                assert_eq!(script.phases().len(), 2, "{} {seed}", suite.name);
                names.insert(script.restart().unwrap().name());
            }
            assert_eq!(names.len(), Restart::ALL.len(), "{}", suite.name);
        }
    }

    #[test]
    fn no_difference_is_allowed() {
        for suite in [AMQP091, CORE, OPENWIRE, SLOW_CONSUMERS] {
            assert!(suite.intended.is_empty(), "{}", suite.name);
            assert!(suite.importer.is_none(), "{}", suite.name);
        }
    }
}
