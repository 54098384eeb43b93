//! A replayed message passes the duplicate audit of activemq-client.

use super::client::ack;
use super::consuming::consuming;
use crate::address_settings::declare;
use crate::replay::{RETAIN, complete, replay};
use crate::world::each;
use packhorse_content::replay::REPLAYED;
use packhorse_openwire::{AckKind, Primitive};

#[test]
fn a_replayed_message_keeps_the_text_of_its_id_under_a_new_number() {
    each(|world| {
        declare(world, "q", RETAIN);
        let mut jms = consuming(world, 1, 9);
        jms.events(world);
        let id = jms.messages()[0].message_id.to_string();
        jms.ok(world, ack(AckKind::Standard, 1, 1));

        let mark = complete(world, replay("q")).id.to_string();
        jms.events(world);
        let copy = jms.messages().pop().unwrap();
        assert_eq!(
            copy.properties().unwrap().get(REPLAYED),
            Some(Primitive::String(mark.as_str().into()))
        );
        // The client puts `ID:` in front of a text that lacks it.
        assert!(copy.message_id.to_string().ends_with(&id));
        assert!(
            copy.message_id
                .producer_id
                .connection_id
                .to_str()
                .ends_with("renumbered")
        );
    });
}
