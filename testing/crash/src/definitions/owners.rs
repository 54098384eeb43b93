//! Clients that contend for one exclusive queue and one client id.

use super::clients::{Channel, Stomp};
use super::round::Scene;
use crate::Random;
use crate::transact::Figures;
use std::sync::Mutex;

const NAME: &str = "contested";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Claim {
    ExclusiveQueue,
    ClientId,
}

/// A time in which a connection certainly had a claim: from when it got the grant, until it sent
/// the last request that was served.
#[derive(Debug)]
struct Tenure {
    claim: Claim,
    node: usize,
    from_ms: u64,
    until_ms: u64,
}

#[derive(Default)]
pub(super) struct Owners(Mutex<Vec<Tenure>>);

impl Owners {
    /// Tries to get a claim, and keeps it for a while, or for as long as its node has a fault.
    pub(super) fn contend(
        &self,
        scene: &Scene,
        node: usize,
        claim: Claim,
        random: &mut Random,
    ) -> Option<()> {
        let ports = &scene.ports[node];
        let mut is_served: Box<dyn FnMut() -> bool> = match claim {
            Claim::ExclusiveQueue => {
                let mut channel = Channel::open(ports)?;
                channel.declare_exclusive(NAME)?;
                Box::new(move || channel.declare_exclusive(NAME).is_some())
            }
            Claim::ClientId => {
                let mut stomp = Stomp::connect(ports, NAME)?;
                Box::new(move || stomp.ping().is_some())
            }
        };

        let from_ms = scene.now_ms();
        let release_ms = from_ms + random.below(2_000) as u64;
        let mut until_ms = from_ms;
        while (until_ms < release_ms || scene.is_victim(node)) && scene.rest(random, 200) {
            let sent_ms = scene.now_ms();
            if !is_served() {
                ports
                    .refusals
                    .add(format!("an owner has lost its {claim:?}"));
                break;
            }
            until_ms = sent_ms;
        }

        self.0.lock().unwrap().push(Tenure {
            claim,
            node,
            from_ms,
            until_ms,
        });
        Some(())
    }

    /// Returns whether both claims can be had. With no client left, nothing may hold them.
    pub(super) fn are_free(scene: &Scene) -> bool {
        let queue =
            Channel::open(&scene.ports[0]).and_then(|mut channel| channel.declare_exclusive(NAME));
        queue.is_some() && Stomp::connect(&scene.ports[0], NAME).is_some()
    }

    pub(super) fn check(&self, figures: &mut Figures) {
        let tenures = self.0.lock().unwrap();
        for (index, tenure) in tenures.iter().enumerate() {
            let counter = match tenure.claim {
                Claim::ExclusiveQueue => "owners of a queue",
                Claim::ClientId => "owners of a client id",
            };
            figures.count(counter, 1);

            let overlaps = |other: &&Tenure| {
                other.claim == tenure.claim
                    && other.from_ms < tenure.until_ms
                    && tenure.from_ms < other.until_ms
            };
            if let Some(other) = tenures[..index].iter().find(overlaps) {
                figures.found.push(format!(
                    "owner: {tenure:?} overlaps one on node {} from {} ms",
                    other.node, other.from_ms
                ));
            }
        }
    }
}
