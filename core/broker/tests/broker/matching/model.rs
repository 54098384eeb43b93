//! Random consumers and messages, checked after each step against the rules of matching.

use super::{attach, described, send};
use crate::world::{C, World, each_with};
use packhorse_amqp10::codec::{Properties, Source};
use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

type Predicate = fn(&Message) -> bool;

/// They have equalities on more fields than a queue indexes.
const SELECTORS: [(&str, Predicate); 10] = [
    ("", |_| true),
    (" ", |_| true),
    ("x = 0", |m| m.x == 0),
    ("x = 1 AND JMSPriority > 4", |m| {
        m.x == 1 && m.priority.0 > 4
    }),
    ("x > 1", |m| m.x > 1),
    ("x <> 2", |m| m.x != 2),
    ("JMSPriority = 5", |m| m.priority.0 == 5),
    ("JMSXGroupID = '1'", |m| m.group == Some(1)),
    ("JMSTimestamp = 0 AND x < 3", |m| m.x < 3),
    ("JMSType = 'none'", |_| false),
];

/// Ordered as the queue delivers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Message {
    priority: Reverse<u8>,
    number: u64,
    x: u64,
    group: Option<u64>,
}

struct Consumer {
    matches: Predicate,
    priority: u64,
    credit: u32,
    seen: usize,
    held: Vec<(usize, Message)>,
    refused: BTreeSet<Message>,
}

#[derive(Default)]
struct Model {
    random: u64,
    sent: Vec<Message>,
    ready: BTreeSet<Message>,
    consumers: BTreeMap<usize, Consumer>,
    owners: BTreeMap<u64, usize>,
}

impl Model {
    fn below(&mut self, bound: u64) -> u64 {
        self.random = self
            .random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (self.random >> 33) % bound
    }

    fn may_take(&self, link: usize, message: &Message) -> bool {
        let consumer = &self.consumers[&link];
        let owner = message.group.and_then(|group| self.owners.get(&group));
        (consumer.matches)(message)
            && !consumer.refused.contains(message)
            && owner.is_none_or(|owner| *owner == link)
    }

    fn send(&mut self, world: &mut World) {
        let count = if self.below(12) == 0 { 150 } else { 3 };
        let priority = 4 + self.below(2) as u8;

        let messages = (0..count).map(|_| {
            let number = self.sent.len() as u64;
            let x = self.below(4);
            let group = Some(self.below(8)).filter(|g| *g < 4);
            let message = Message {
                priority: Reverse(priority),
                number,
                x,
                group,
            };
            let name = group.map(|g| g.to_string());
            self.sent.push(message);
            self.ready.insert(message);

            let properties = Properties {
                group_id: name.as_deref(),
                ..Properties::default()
            };
            described(number, x, properties)
                .priority(priority)
                .durable(self.below(4) > 0)
        });

        send(world, messages);
    }

    fn subscribe(&mut self, world: &mut World, c: C) {
        let (selector, matches) = SELECTORS[self.below(10) as usize];
        let priority = self.below(4) / 3;
        let address = format!("q?consumer-priority={priority}");
        let credit = self.below(9) as u32;

        let link = attach(
            world,
            c,
            Source {
                address: Some(&address),
                ..Source::default()
            },
            selector,
            None,
            credit,
        );
        self.consumers.insert(
            link,
            Consumer {
                matches,
                priority,
                credit,
                seen: 0,
                held: Vec::new(),
                refused: BTreeSet::new(),
            },
        );
    }

    fn step(&mut self, world: &mut World, c: C) {
        let action = self.below(9);
        let at = self.below(7) as usize;
        let amount = self.below(10).pow(2) as u32;
        let Some((&link, consumer)) = self.consumers.iter_mut().nth(at) else {
            return self.subscribe(world, c);
        };

        match action {
            0 | 1 => self.send(world),
            2 | 3 => {
                consumer.credit = amount;
                world[c].credit(link, amount);
            }
            4 => consumer
                .held
                .drain(..)
                .for_each(|(at, _)| world[c].accept(link, at)),
            5 | 6 => {
                let Some((at, message)) = consumer.held.pop() else {
                    return;
                };
                world[c].modify(link, at, false, action == 6, &[]);
                consumer.refused.extend((action == 6).then_some(message));
                self.ready.insert(message);
            }
            7 if consumer.credit > 0 => {
                let before = world[c].links[link].drained;
                consumer.credit = 0;
                world[c].drain(link);
                world.run();
                assert_eq!(world[c].links[link].drained, before + 1);
            }
            _ => {
                self.ready
                    .extend(consumer.held.iter().map(|(_, message)| *message));
                self.consumers.remove(&link);
                self.owners.retain(|_, owner| *owner != link);
                world[c].detach(link, true);
            }
        }
    }

    fn check(&mut self, world: &World, c: C) {
        let mut delivered = Vec::new();
        for (&link, consumer) in &mut self.consumers {
            for (at, got) in world[c].links[link]
                .got
                .iter()
                .enumerate()
                .skip(consumer.seen)
            {
                let message = self.sent[got.number() as usize];
                assert!(self.ready.remove(&message), "{message:?} was not ready");
                (consumer.seen, consumer.credit) = (at + 1, consumer.credit - 1);
                consumer.held.push((at, message));
                delivered.push((link, message));
                if let Some(group) = message.group {
                    self.owners.entry(group).or_insert(link);
                }
            }
        }

        assert!(delivered.is_sorted(), "{delivered:?}");
        for (link, message) in &delivered {
            assert!(self.may_take(*link, message), "{link} got {message:?}");
            assert_eq!(
                self.ready
                    .range(..message)
                    .find(|earlier| self.may_take(*link, earlier)),
                None,
                "overtaken"
            );
        }

        for (&link, consumer) in self
            .consumers
            .iter()
            .filter(|(_, consumer)| consumer.credit > 0)
        {
            let to_lower = delivered
                .iter()
                .filter(|(other, _)| self.consumers[other].priority < consumer.priority);
            let mut missed = self
                .ready
                .iter()
                .chain(to_lower.map(|(_, message)| message));
            assert_eq!(
                missed.find(|message| self.may_take(link, message)),
                None,
                "{link} has credit"
            );
        }
    }
}

#[test]
#[ignore = "needs an optimized build"]
fn every_consumer_with_credit_gets_the_first_message_that_it_may_have() {
    let seed = Cell::new(0);
    for memory_bytes in [4 << 10, 64 << 20].repeat(2) {
        each_with(
            |config| config.memory_bytes = memory_bytes,
            |world| {
                let c = world.client("c");
                let mut model = Model {
                    random: seed.replace(seed.get() + 1),
                    ..Model::default()
                };
                for _ in 0..300 {
                    model.step(world, c);
                    // A turn that only loads bodies looks idle to the world.
                    (0..8).for_each(|_| world.run());
                    model.check(world, c);
                }
                assert_eq!(world.counts("q").0, model.ready.len() as u64);
            },
        );
    }
}
