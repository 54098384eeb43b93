//! Draws the clients that work with a world's queues. The order of the draws defines what a seed means.

use super::PlannedClient;
use crate::client::{
    Board, Browser, Consumer, Helper, Hostile, In, Manager, Manner, Out, Producer, Queue, Replier,
    Role, Transactor, Use, Work,
};
use crate::draw::Draw;
use crate::host::Setup;
use crate::message::Habits;
use crate::operator;

/// The load that the producers of one broker send.
#[derive(Clone, Copy)]
pub(super) struct Sending {
    /// Approximate number of messages, over all producers.
    pub(super) messages: u64,
    /// Queues remember duplicate ids for the whole run, so producers may rely on them.
    pub(super) keeps_duplicate_ids: bool,
    pub(super) work_us: u64,
}

/// Adds the non-transactional clients of a broker.
pub(super) fn add_clients(
    seed: u64,
    host: usize,
    setup: &Setup,
    sending: Sending,
    clients: &mut Vec<PlannedClient>,
) {
    let draw = Draw::new(seed, 20 + host as u64);
    let mut planner = ClientPlanner {
        seed,
        host,
        setup,
        draw,
        clients,
    };

    // Some brokers get tens of clients, each with a few messages.
    let is_crowded = planner.draw.chance(20);
    planner.add_producers(is_crowded, sending);
    planner.add_consumers(is_crowded);
    if planner.draw.chance(60) {
        planner.add_dead_letter_consumer();
    }
    if operator::has_browsers(seed) {
        planner.add_browsers();
    }
    planner.add_hostile_clients();
}

/// Draws the non-transactional clients of one broker. The order of the draws defines what a seed means.
struct ClientPlanner<'a> {
    seed: u64,
    host: usize,
    setup: &'a Setup,
    draw: Draw,
    clients: &'a mut Vec<PlannedClient>,
}

impl ClientPlanner<'_> {
    /// Adds a client that first connects at a random time in the given range.
    fn add(&mut self, role: Role, earliest_us: u64, latest_us: u64) {
        self.clients.push(PlannedClient {
            host: self.host,
            role,
            connects_at: self.draw.range(earliest_us, latest_us),
        });
    }

    /// Returns the generator of the client that is added next.
    fn client_draw(&self) -> Draw {
        Draw::new(self.seed, 1_000 + self.clients.len() as u64)
    }

    fn random_queue(&mut self) -> Queue {
        let queues = &self.setup.queues;
        Queue::new(self.host, &queues[self.draw.below(queues.len())])
    }

    fn add_producers(&mut self, is_crowded: bool, sending: Sending) {
        let producers = if is_crowded {
            self.draw.range(8, 20)
        } else {
            self.draw.range(2, 5).min(sending.messages / 200).max(1)
        };

        for _ in 0..producers {
            let links = self.draw.range(1, 2);
            let burst = [1, 4, 16, 64][self.draw.below(4)];
            let per_link = sending.messages / producers / links + 1;
            let beat_us = (sending.work_us * burst / per_link / 2).max(300);
            let outs = self.sending_links(links, per_link, sending.keeps_duplicate_ids);

            let every = self.draw.range(400_000, 3_000_000);
            let producer = Producer::new(outs, self.client_draw(), burst, beat_us, every);
            self.add(Role::Produce(producer), 0, 40_000);
        }
    }

    /// Draws the links of a producer, which all use the same kind of duplicate detection.
    fn sending_links(&mut self, links: u64, per_link: u64, keeps_duplicate_ids: bool) -> Vec<Out> {
        let client = self.clients.len() as u64;
        let mut detection = Draw::new(self.seed, 5_000 + client);
        let numbered = detection.chance(35);
        let identified = !numbered && keeps_duplicate_ids && detection.chance(45);

        let mut outs = Vec::new();
        for link in 0..links {
            let mut out = self.sending_link(per_link);
            if numbered {
                let mut name = [0; 16];
                name[..8].copy_from_slice(&client.to_be_bytes());
                name[8..].copy_from_slice(&link.to_be_bytes());
                out = out.numbered(name);
            } else if identified {
                out = out.identified();
            }
            outs.push(out);
        }
        outs
    }

    fn sending_link(&mut self, messages: u64) -> Out {
        let queue = self.random_queue();

        let draw = &mut self.draw;
        let habits = Habits {
            volatile: [0, 0, 15, 100][draw.below(4)],
            priorities: [0, 0, 20][draw.below(3)],
            settled: [0, 0, 0, 10][draw.below(4)],
            huge: if draw.chance(40) {
                draw.range(1, 2) as u32
            } else {
                0
            },
            huge_percent: 100,
        };
        let window = [1, 8, 60, 400, 2_000][draw.below(5)];
        Out::new(queue, habits, window, messages)
    }

    fn add_consumers(&mut self, is_crowded: bool) {
        let consumers = if is_crowded {
            self.draw.range(8, 20)
        } else {
            self.draw.range(2, 5)
        };

        for number in 0..consumers {
            let mut ins = Vec::new();
            for link in 0..self.draw.range(1, 2) {
                ins.push(self.receiving_link((number * 2 + link) as usize));
            }

            let every = self.draw.range(60_000, 800_000);
            let mut consumer = Consumer::new(ins, Use::Consume, self.client_draw(), every);
            consumer.polls = self.draw.chance(10);
            self.add(Role::Consume(consumer), 0, 60_000);
        }
    }

    fn receiving_link(&mut self, index: usize) -> In {
        let draw = &mut self.draw;
        let manner = Manner {
            careful: draw.chance(60),
            presettled: draw.chance(4),
            credit: draw.range(2, 120) as u32,
            hold: draw.range(2, 40) as usize,
            hold_us: [3_000, 20_000, 90_000][draw.below(3)],
            accepts: draw.range(70, 100),
        };

        // The first links cover the queues in order, so that each gets a consumer.
        let queue = match self.setup.queues.get(index) {
            Some(name) => Queue::new(self.host, name),
            None => self.random_queue(),
        };
        In::new(queue, Use::Consume, manner)
    }

    fn add_dead_letter_consumer(&mut self) {
        let manner = Manner {
            careful: self.draw.chance(50),
            presettled: false,
            credit: 50,
            hold: 4,
            hold_us: 10_000,
            accepts: 100,
        };
        let link = In::new(Queue::new(self.host, "DLQ"), Use::DeadLetters, manner);

        let consumer = Consumer::new(vec![link], Use::DeadLetters, self.client_draw(), 400_000);
        self.add(Role::Consume(consumer), 10_000, 90_000);
    }

    fn add_browsers(&mut self) {
        for _ in 0..self.draw.range(0, 2) {
            let browser = Browser::new(self.random_queue(), self.client_draw());
            self.add(Role::Browse(browser), 20_000, 400_000);
        }
    }

    fn add_hostile_clients(&mut self) {
        for _ in 0..self.draw.range(0, 2) {
            let hostile = Hostile::new(self.random_queue(), self.client_draw());
            self.add(Role::Annoy(hostile), 20_000, 400_000);
        }
    }
}

/// Adds clients with temporary destinations to some worlds.
pub(super) fn add_repliers(seed: u64, hosts: usize, clients: &mut Vec<PlannedClient>) {
    let mut draw = Draw::new(seed, 67);
    let log = std::rc::Rc::default();
    for number in 0..if draw.chance(35) { hosts + 1 } else { 0 } {
        let role = Role::Reply(Replier::new(
            std::rc::Rc::clone(&log),
            Draw::new(draw.number(), 68),
        ));
        clients.push(PlannedClient {
            host: number % hosts,
            role,
            connects_at: draw.range(20_000, 400_000),
        });
    }
}

/// Adds the clients of a broker that use local or XA transactions.
pub(super) fn add_transactors(
    seed: u64,
    host: usize,
    setup: &Setup,
    consumes: bool,
    work_us: u64,
    clients: &mut Vec<PlannedClient>,
) {
    let mut draw = Draw::new(seed, 40 + host as u64);
    for number in 0..draw.range(2, 4) {
        let work = work(&mut draw, host, setup, consumes);
        let transactions = draw.range(6, 40);
        // A transaction takes about six steps, so eight leave time for retries.
        let beat_us = work_us / transactions / 8;
        let client_draw = Draw::new(seed, 3_000 + clients.len() as u64);

        // The first client is an XA manager. It may share its branches with a helper, through a board.
        let board = (number == 0 && draw.chance(70)).then(Board::default);
        let role = if number == 0 {
            let mut manager = Manager::new(
                work,
                host,
                client_draw,
                transactions,
                beat_us,
                board.clone(),
            );
            manager.postponed = [0, 0, 3][draw.below(3)];
            Role::Manage(Box::new(manager))
        } else {
            let transactor = Transactor::new(work, host, client_draw, transactions, beat_us);
            Role::Transact(Box::new(transactor))
        };

        clients.push(PlannedClient {
            host,
            role,
            connects_at: draw.range(0, 60_000),
        });

        if let Some(board) = board {
            let work = self::work(&mut draw, host, setup, consumes);
            let client_draw = Draw::new(seed, 3_000 + clients.len() as u64);
            let helper = Helper::new(work, host, client_draw, board, beat_us);
            let role = Role::Help(Box::new(helper));
            clients.push(PlannedClient {
                host,
                role,
                connects_at: draw.range(0, 60_000),
            });
        }
    }
}

/// Draws the links of a transactional client.
fn work(draw: &mut Draw, host: usize, setup: &Setup, consumes: bool) -> Work {
    let queue = |draw: &mut Draw| Queue::new(host, &setup.queues[draw.below(setup.queues.len())]);

    let mut outs = Vec::new();
    for _ in 0..draw.range(1, 3) {
        let habits = Habits {
            volatile: [0, 0, 20][draw.below(3)],
            priorities: [0, 0, 20][draw.below(3)],
            settled: [0, 0, 10][draw.below(3)],
            huge: u32::from(draw.chance(20)),
            huge_percent: 100,
        };
        outs.push(Out::new(queue(draw), habits, [8, 100][draw.below(2)], 0));
    }

    let mut ins = Vec::new();
    let receiving_links = if consumes { draw.range(0, 2) } else { 0 };
    for _ in 0..receiving_links {
        let manner = Manner {
            careful: false,
            presettled: false,
            credit: draw.range(2, 20) as u32,
            hold: draw.range(1, 8) as usize,
            hold_us: 5_000,
            accepts: 85,
        };
        ins.push(In::new(queue(draw), Use::Consume, manner));
    }

    Work::new(outs, ins)
}
