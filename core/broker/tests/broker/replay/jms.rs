//! The mark of a replay, as Qpid JMS applications see it.

use super::{LARGE_BYTES, complete, consume, replay, replay_to, replay_with};
use crate::matching::tagged;
use crate::world::{Msg, each};
use packhorse_amqp10::codec::{Attach, Outcome, Role, Source, Symbols};
use packhorse_content::replay::REPLAYED_FOR_JMS;

#[test]
fn a_jms_consumer_gets_the_mark_as_a_property_and_can_select_by_it() {
    each(|world| {
        consume(
            world,
            [Msg::new(0), tagged(1, 7), tagged(2, 7).length(LARGE_BYTES)],
        );
        let mark = complete(world, replay("q")).id.to_string();
        world.fill("q", 3..4);

        let source = Source {
            address: Some("q"),
            default_outcome: Some(Outcome::Released),
            capabilities: Symbols::from_slice(&["queue"]),
            ..Source::default()
        };
        let attach = Attach {
            name: "jms",
            role: Role::Receiver,
            source: Some(source),
            ..Attach::default()
        };
        let c = world.client("jms");
        let r = world[c].attach(0, &attach);
        world[c].credit(r, 10);
        world.pass(100);

        assert_eq!(world[c].numbers(r), [0, 1, 2, 3]);
        for got in &world[c].links[r].got {
            let view = got.view();
            let property = view.application_property(REPLAYED_FOR_JMS);
            let expected = (got.number() < 3).then_some(mark.as_str());
            assert_eq!(property.and_then(|value| value.as_text()), expected);
            assert_eq!(
                view.application_property("x").is_some(),
                (1..3).contains(&got.number())
            );
        }

        world[c].accept_all(r);
        world.pass(100);
        let count_copies = replay_with(|request| {
            request.selector = Some(format!("{REPLAYED_FOR_JMS} = '{mark}'"));
            request.is_dry_run = true;
        });
        assert_eq!(complete(world, count_copies).total, 3);
    });
}

#[test]
fn other_amqp_consumers_get_the_bare_message_unchanged() {
    each(|world| {
        consume(world, [Msg::new(0)]);
        complete(world, replay_to("other"));

        let c = world.client("plain");
        let r = world[c].receiver("other", 1);
        world.pass(100);
        assert!(
            world[c].links[r].got[0]
                .view()
                .application_properties()
                .is_none()
        );
    });
}
