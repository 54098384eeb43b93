//! Scripts with the clients of the topic workload. Its oracle judges them when the script finishes.

use super::{Script, Who};
use crate::client::{Publisher, Role, Stage, Subscriber};
use crate::draw::Draw;
use crate::topics::{Listener, TOPIC};

impl Script {
    /// The address of the topic.
    pub const TOPIC: &str = TOPIC;

    /// Creates a subscription, and returns its index. Its client acknowledges everything.
    pub fn subscribe(&mut self, is_durable: bool) -> (usize, Who) {
        let reached_from = (0..self.world.hosts.len()).collect();
        let listener = Listener {
            host: self.host,
            address: TOPIC,
            is_durable,
            reached_from,
            ..Listener::default()
        };

        let index = self.world.books.topics.add(listener);
        let who = self.resume(index);
        self.until("a subscription exists", |script| {
            script.world.books.topics.are_subscribed()
        });
        (index, who)
    }

    /// Attaches a new client to a durable subscription.
    pub fn resume(&mut self, subscription: usize) -> Who {
        self.enter(Role::Subscribe(Subscriber::new(subscription, 100)))
    }

    /// Publishes messages as a new client, and waits for their answers.
    pub fn publish(&mut self, count: u64) {
        let who = self.publisher(count);
        self.until("the messages are published", |script| {
            script.world.people[who.0].is_done()
        });
        self.dismiss(who);
    }

    /// Starts a publisher of probe messages, which the oracle ignores, until they reach all subscriptions.
    pub fn probe(&mut self) -> Who {
        for listener in self.world.books.topics.listeners.iter_mut() {
            listener.reached_from.clear();
        }
        self.publisher(1)
    }

    fn publisher(&mut self, count: u64) -> Who {
        self.enter(Role::Publish(Box::new(Publisher::new(
            self.host,
            Draw::new(self.world.seed, 65),
            count,
            0,
            100,
        ))))
    }

    /// Makes a subscriber or publisher close its connection.
    pub fn dismiss(&mut self, who: Who) {
        self.world.people[who.0].stage = Stage::Leaving;
        self.world.wake_client(who.0);
        self.until("a client leaves", |script| !script.is_there(who));
    }

    /// Returns how many different messages each subscription has received.
    pub fn fanned_out(&self) -> Vec<usize> {
        self.world.books.topics.oracle.received()
    }

    pub(super) fn enter(&mut self, role: Role) -> Who {
        self.world.join(self.host, role, self.world.now_us + 1);
        Who(self.world.people.len() - 1)
    }
}
