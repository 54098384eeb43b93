//! Publishers that use a route on any node as soon as one node has acknowledged it.

use super::clients::{Channel, Ports, Stomp};
use super::relay::NAMES;
use super::round::Scene;
use crate::Random;
use crate::transact::Figures;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Mutex;

/// Publishers choose among this many of the latest routes.
const RECENT_ROUTES: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Via {
    Queue,
    Exchange,
    Topic,
}

/// A way to a queue. Once it is in use, nobody deletes it or consumes from it.
#[derive(Clone, Debug)]
struct Route {
    via: Via,
    name: String,
    /// Its queue has no home, so each message stays on the node that has confirmed it.
    is_spread: bool,
}

impl Route {
    fn queue(&self) -> String {
        match self.via {
            Via::Topic => format!("{0}::{0}", self.name),
            _ => self.name.clone(),
        }
    }

    fn create(&self, node: &Ports) -> Option<Value> {
        let name = &self.name;
        if self.via == Via::Topic {
            return node.call(
                "POST",
                "subscriptions",
                &json!({ "topic": name, "name": name, "shared": true }),
            );
        }

        let settings = if self.is_spread {
            json!({ "home": "none" })
        } else {
            json!({})
        };
        node.call("PUT", &format!("queues/{name}"), &settings)?;
        node.call(
            "POST",
            "exchanges/amq.direct/bind",
            &json!({ "destination": name, "key": name }),
        )
    }

    /// Returns the node that stores what `node` has just confirmed, if `node` can tell.
    fn holder(&self, scene: &Scene, node: usize) -> Option<usize> {
        if self.is_spread {
            return Some(node);
        }
        let resource = format!("addresses/{}", self.queue());
        let address = scene.ports[node].call("GET", &resource, &Value::Null)?;
        NAMES.iter().position(|name| address["home_node"] == *name)
    }

    fn delete(&self, node: &Ports) -> Option<Value> {
        let collection = if self.via == Via::Topic {
            "subscriptions"
        } else {
            "queues"
        };
        node.call(
            "DELETE",
            &format!("{collection}/{}?force=true", self.name),
            &Value::Null,
        )
    }
}

#[derive(Debug)]
struct Confirmed {
    route: Route,
    node: usize,
    /// The node that stores it, if that is known.
    holder: Option<usize>,
    body: String,
    sent_ms: u64,
    confirmed_ms: u64,
}

/// A node's disk has lost what was written between two times.
pub(super) struct DiskLoss {
    pub(super) node: usize,
    pub(super) from_ms: u64,
    pub(super) until_ms: u64,
}

impl DiskLoss {
    fn covers(&self, message: &Confirmed) -> bool {
        message.holder.is_none_or(|holder| holder == self.node)
            && self.from_ms <= message.confirmed_ms
            && message.sent_ms <= self.until_ms
    }
}

#[derive(Default)]
pub(super) struct Messages {
    routes: Mutex<Vec<Route>>,
    confirmed: Mutex<Vec<Confirmed>>,
}

impl Messages {
    /// Adds a route. Half of them have a predecessor, whose deletion must not hit them later.
    pub(super) fn add_route(&self, scene: &Scene, node: usize, random: &mut Random) -> Option<()> {
        let ports = &scene.ports[node];
        let via = *random.pick(&[Via::Queue, Via::Exchange, Via::Topic]);
        let route = Route {
            via,
            is_spread: via != Via::Topic && random.below(3) == 0,
            name: format!("route-{node}-{}", scene.now_ms()),
        };

        route.create(ports)?;
        if random.below(2) == 0 {
            route.delete(ports)?;
            route.create(ports)?;
        }
        self.routes.lock().unwrap().push(route);
        Some(())
    }

    /// Publishes until a message is not confirmed, whether or not the node is ready. Returns `None`
    /// after a failure, and `Some` when the run ends.
    pub(super) fn publish(&self, scene: &Scene, node: usize, random: &mut Random) -> Option<()> {
        let ports = &scene.ports[node];
        let mut channel = Channel::open(ports)?;
        let mut stomp = Stomp::connect(ports, "")?;
        while scene.rest(random, 400) {
            let route = self
                .routes
                .lock()
                .unwrap()
                .iter()
                .nth_back(random.below(RECENT_ROUTES))?
                .clone();

            let sent_ms = scene.now_ms();
            let body = format!("m-{:016x}", random.number());
            match route.via {
                Via::Queue => channel.publish("", &route.name, &body)?,
                Via::Exchange => channel.publish("amq.direct", &route.name, &body)?,
                Via::Topic => stomp.send(&format!("/topic/{}", route.name), "", &body)?,
            }

            let confirmed_ms = scene.now_ms();
            let holder = route.holder(scene, node);
            self.confirmed.lock().unwrap().push(Confirmed {
                route,
                node,
                holder,
                body,
                sent_ms,
                confirmed_ms,
            });
        }
        Some(())
    }

    /// Describes the confirmed messages that are neither in their queue nor on a lost disk. A node
    /// that missed a deletion keeps what it confirmed for the deleted queue as dead letters.
    pub(super) fn missing(&self, scene: &Scene, losses: &[DiskLoss]) -> Vec<String> {
        let mut listings = BTreeMap::new();
        let mut holds = |node: usize, queue: String, body: &str| {
            let listing = listings
                .entry((node, queue))
                .or_insert_with_key(|(_, queue)| {
                    let resource = format!("queues/{queue}/messages?cluster=false&limit=1000");
                    scene.ports[node]
                        .request("GET", &resource, &Value::Null)
                        .1
                        .to_string()
                });
            listing.contains(body)
        };

        let mut missing = Vec::new();
        for message in &*self.confirmed.lock().unwrap() {
            let Confirmed {
                route, node, body, ..
            } = message;
            let mut nodes = std::iter::once(*node).chain(0..scene.ports.len());
            let is_accounted_for = losses.iter().any(|loss| loss.covers(message))
                || nodes.clone().any(|node| holds(node, route.queue(), body))
                || (route.via == Via::Queue && nodes.any(|node| holds(node, "DLQ".into(), body)));
            if !is_accounted_for {
                missing.push(format!("{message:?}"));
            }
        }
        missing
    }

    pub(super) fn count(&self, losses: &[DiskLoss], figures: &mut Figures) {
        let confirmed = self.confirmed.lock().unwrap();
        let excused = confirmed
            .iter()
            .filter(|message| losses.iter().any(|loss| loss.covers(message)));
        figures.count("confirmed", confirmed.len() as u64);
        figures.count("of these on a lost disk", excused.count() as u64);
    }
}
