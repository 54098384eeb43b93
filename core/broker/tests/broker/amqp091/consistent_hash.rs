//! The exchange type `x-consistent-hash`.

use super::client::Rabbit;
use crate::world::{World, each};

const QUEUES: [&str; 3] = ["a", "b", "c"];
const KEYS: usize = 30;

/// Declares the exchange `e`, and binds the queues with equal weights.
fn declare(world: &mut World, kind_and_arguments: &str) -> Rabbit {
    let mut client = Rabbit::connect(world);
    client.expect(world, &format!("exchange e {kind_and_arguments}"), "");
    for queue in QUEUES {
        client.expect(world, &format!("queue {queue}; bind e {queue} 1"), "");
    }
    client
}

/// Sends a message for each key, in which `N` stands for that key. Returns what each queue has got.
fn spread(world: &mut World, command: &str) -> [String; 3] {
    let mut client = Rabbit::connect(world);
    for key in 0..KEYS {
        client.expect(world, &command.replace('N', &key.to_string()), "");
    }
    world.pass(200);
    collect(world)
}

/// Empties the queues, each of which must have a share of the keys.
fn collect(world: &mut World) -> [String; 3] {
    let mut client = Rabbit::connect(world);
    let shares = QUEUES.map(|queue| client.exchange(world, &format!("consume {queue} +no-ack")));
    client.expect(world, "close", "");

    assert!(!shares.contains(&String::new()), "{shares:?}");
    assert_eq!(shares.join(" ").split(' ').count(), KEYS);
    shares
}

#[test]
fn a_key_reaches_the_same_queue_after_a_restart() {
    for (arguments, first, second) in [
        ("", "kN", "kN user=N"),
        ("hash-header=user", "one user=N", "two user=N"),
        (
            "hash-property=message_id",
            "one message-id=N",
            "two message-id=N",
        ),
        (
            "hash-property=correlation_id",
            "one correlation-id=N",
            "two correlation-id=N",
        ),
        (
            "hash-property=timestamp",
            "one timestamp=N",
            "two timestamp=N",
        ),
    ] {
        each(|world| {
            declare(world, &format!("x-consistent-hash {arguments}"));
            let before = spread(world, &format!("send e {first} mN"));

            world.restart();
            assert_eq!(spread(world, &format!("send e {second} mN")), before);
        });
    }
}

#[test]
fn delayed_messages_dead_letters_and_other_protocols_are_hashed_alike() {
    each(|world| {
        let kind = "x-delayed-message x-delayed-type=x-consistent-hash";
        let mut client = declare(world, &format!("{kind} hash-property=correlation_id"));
        let direct = spread(world, "send e - mN correlation-id=N");
        assert_eq!(
            spread(world, "send e - mN correlation-id=N x-delay=50"),
            direct
        );

        client.expect(world, "queue q x-max-length=0 x-dead-letter-exchange=e", "");
        assert_eq!(spread(world, "send - q mN correlation-id=N"), direct);

        let stomp = world.stomp("");
        for key in 0..KEYS {
            let frame = format!("SEND destination:/exchange/e/k correlation-id:{key}|m{key}");
            stomp.expect(world, &frame, "");
        }
        assert_eq!(collect(world), direct);
    });
}

#[test]
fn invalid_weights_and_arguments_are_refused() {
    each(|world| {
        let mut client = declare(world, "x-consistent-hash hash-header=user");
        for command in [
            "bind e a 0",
            "bind e a key",
            "exchange e x-consistent-hash hash-header=other",
            "exchange f x-consistent-hash hash-property=app_id",
            "exchange f x-consistent-hash hash-header=user hash-property=timestamp",
        ] {
            client.expect(world, command, "406");
        }

        client.expect(world, "exchange e x-consistent-hash", "");
        client.expect(world, "exchange f x-consistent-hash", "");
        client.expect(world, "send f k x +mandatory", "returned:x");
    });
}
