//! Expirations and scheduled delays, as each protocol sets and sees them.

use super::{
    Sent, Via, browse, check, check_browsers, for_each_sender, send, send_amqp, subscribe,
};
use packhorse_openwire::Primitive;

#[test]
fn a_time_to_live_shows_as_an_expiration_unless_it_is_the_default_of_the_queue() {
    for_each_sender(|world, from| {
        crate::matching::configure(world, "ttl_ms", "60000");
        assert!(send(
            world,
            from,
            Sent {
                to: "q",
                ..Sent::default()
            }
        ));
        check_browsers(world, "q", &[("JMSExpiration", "0")], from);

        let at_ms = (world.now.wall_ms + 5000).to_string();
        assert!(send_amqp(
            world,
            "other",
            crate::world::Msg::new(1).ttl(5000).bytes()
        ));
        for to in [Via::OpenWire, Via::Stomp] {
            check(
                &browse(world, to, "other", &format!("JMSExpiration = {at_ms}")),
                &[("JMSExpiration", &at_ms)],
                "",
            );
        }
    });
}

#[test]
fn a_scheduled_delay_applies_once_unless_it_asks_for_repetition() {
    let [period, repeat, cron] = [
        "AMQ_SCHEDULED_PERIOD",
        "AMQ_SCHEDULED_REPEAT",
        "AMQ_SCHEDULED_CRON",
    ];
    let zero = Primitive::Int(0);
    let five = Primitive::Long(5);
    let cases: [(&[_], _); 6] = [
        (&[], true),
        (&[(repeat, zero)], true),
        (&[(period, zero)], true),
        (
            &[
                (period, five),
                (repeat, zero),
                (cron, Primitive::String("".into())),
            ],
            true,
        ),
        (&[(period, five)], true),
        (&[(cron, Primitive::String("*".into()))], false),
    ];

    for_each_sender(|world, from| {
        for (number, (others, is_accepted)) in cases.into_iter().enumerate() {
            let to = &format!("q{number}");
            let properties = &[&[("AMQ_SCHEDULED_DELAY", Primitive::Long(2500))], others].concat();
            assert_eq!(
                send(
                    world,
                    from,
                    Sent {
                        to,
                        properties,
                        ..Sent::default()
                    }
                ),
                is_accepted,
                "{from:?} {others:?}"
            );

            if is_accepted {
                world.pass(2400);
                assert_eq!(
                    subscribe(world, Via::Amqp, to, false, "")(world).len(),
                    0,
                    "{from:?} {others:?}"
                );

                world.pass(200);
                let selector = "JMSDeliveryTime = JMSTimestamp + 2500";
                assert_eq!(
                    subscribe(world, Via::Amqp, to, false, selector)(world).len(),
                    1,
                    "{from:?} {others:?}"
                );
            }
        }
    });
}
