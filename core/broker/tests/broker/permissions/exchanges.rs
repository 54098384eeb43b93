//! A transaction depends on the rights on the exchanges that it has published to.

use super::{connect, users};
use crate::amqp091::client::Rabbit;
use crate::coordinator::{declare, discharge};
use crate::world::{each, number};

#[test]
fn a_transaction_fails_with_the_right_on_its_exchange() {
    for (rights, answer, depth) in [("amq.fanout=send", "", 2), ("amq.direct=send", "406", 0)] {
        each(|world| {
            world.set_users(users(&[("root", "admin"), ("ann", "amq.*=send")]));
            let mut root = Rabbit::connect_as(world, "root");
            root.expect(world, "queue q; bind amq.fanout q -", "");

            let mut rabbit = Rabbit::connect_as(world, "ann");
            rabbit.expect(world, "transacted; send amq.fanout k x", "");

            let (c, control) = connect(world, "ann");
            let sender = world[c].sender("/exchanges/amq.fanout/k");
            let txn = declare(world, c, control);
            world[c].send_in(&txn, sender, number(1), false);
            world.run();
            world[c].detach(sender, true);
            world.run();

            world.set_users(users(&[("root", "admin"), ("ann", rights)]));
            rabbit.expect(world, "commit", answer);
            discharge(world, c, control, &txn, false);
            assert_eq!(world.queue("q").counters.depth, depth);
        });
    }
}
