//! Tests of Artemis's addresses, diverts and prefixes.

use super::{omitted, run};
use toml::{Table, toml};

fn parse(text: &str) -> Table {
    text.parse().unwrap()
}

#[test]
fn anycast_queues_with_another_name_or_a_filter_get_rules() {
    let translation = run(r#"<core><addresses>
        <address name="job"><anycast><queue name="jobs"><filter string="AMQPriority > 6"/></queue></anycast></address>
        <address name="orders.*"><anycast><queue name="all"/></anycast></address>
        <address name="plain"><anycast><queue name="plain"/></anycast></address>
        </addresses></core>"#)
    .unwrap();

    let expected = toml! {
        queue = [{ name = "all" }, { name = "job" }, { name = "jobs" }, { name = "plain" }]
        forward = [
            { name = "all", from = "queue://orders.*", to = ["orders.*::all"] },
            { name = "jobs", from = "queue://job", to = ["job::jobs"], selector = "JMSPriority > 6" }
        ]
    };
    assert_eq!(parse(&translation.definitions), expected);
    assert_eq!(omitted(&translation), []);
}

#[test]
fn a_divert_takes_an_undefined_address_for_a_queue_and_a_topic() {
    let translation = run(
        r#"<core><addresses><address name="t"><multicast/></address></addresses><diverts>
        <divert name="in"><address>a</address><forwarding-address>t</forwarding-address></divert>
        <divert name="out"><address>t</address><forwarding-address>b</forwarding-address></divert>
        </diverts></core>"#,
    )
    .unwrap();

    let expected = toml! {
        forward = [
            { name = "in", from = "queue://a", to = ["topic://t"], redirect = false },
            { name = "in-topic", from = "topic://a", to = ["topic://t"], redirect = false },
            { name = "out", from = "topic://t", to = ["queue://b", "topic://b"], redirect = false }
        ]
    };
    assert_eq!(
        parse(&translation.definitions)["forward"],
        expected["forward"]
    );
    assert_eq!(omitted(&translation), [(3, "<forwarding-address>")]);
}

#[test]
fn a_divert_that_applies_to_other_messages_than_before_is_reported() {
    let translation = run(r#"<core><address-settings>
        <address-setting match="q"><dead-letter-address>dead</dead-letter-address></address-setting>
        </address-settings><addresses><address name="b"><anycast/></address></addresses><diverts>
        <divert name="1"><address>a</address><forwarding-address>b</forwarding-address><exclusive>true</exclusive></divert>
        <divert name="2"><address>a</address><forwarding-address>b</forwarding-address></divert>
        <divert name="3"><address>dead</address><forwarding-address>b</forwarding-address></divert>
        </diverts></core>"#)
    .unwrap();

    assert_eq!(
        omitted(&translation),
        [(5, "<divert> address"), (6, "<divert> address")]
    );
}

#[test]
fn a_dead_letter_address_leads_to_its_queue_or_its_topic() {
    let translation = run(r#"<core><address-settings><address-setting match="q">
        <dead-letter-address>dead</dead-letter-address><expiry-address>late</expiry-address>
        </address-setting></address-settings><addresses>
        <address name="dead"><anycast><queue name="letters"/></anycast></address>
        <address name="late"><multicast><queue name="s"/></multicast></address></addresses></core>"#)
    .unwrap();

    let expected =
        toml! { address = [{ "match" = "q", dead_letter = "letters", expiry = "topic://late" }] };
    assert_eq!(parse(&translation.configuration), expected);
    assert_eq!(omitted(&translation), []);
}

#[test]
fn each_address_keeps_its_own_dead_letter_queue() {
    let translation = run(r##"<core><address-settings><address-setting match="#">
        <dead-letter-address>dead</dead-letter-address><dead-letter-queue-suffix>.old</dead-letter-queue-suffix>
        <auto-create-dead-letter-resources>true</auto-create-dead-letter-resources></address-setting></address-settings>
        <addresses><address name="job"><anycast><queue name="jobs"/></anycast></address></addresses></core>"##)
    .unwrap();

    let expected = toml! {
        address = [{ "match" = "#", dead_letter = "DLQ.{queue}.old" }, { "match" = "jobs", dead_letter = "DLQ.job.old" }]
    };
    assert_eq!(parse(&translation.configuration), expected);
    assert_eq!(omitted(&translation), [(2, "<dead-letter-address>")]);
}

#[test]
fn the_prefixes_of_all_acceptors_are_joined() {
    let translation = run(r#"<core><acceptors>
        <acceptor>tcp://127.0.0.1:1?protocols=CORE;anycastPrefix=jms.queue.,q.;multicastPrefix=/topic/</acceptor>
        <acceptor>tcp://127.0.0.1:2?protocols=AMQP</acceptor></acceptors></core>"#)
    .unwrap();

    let expected = toml! { queues = { anycast_prefixes = ["jms.queue.", "q."] } };
    assert_eq!(
        parse(&translation.configuration)["queues"],
        expected["queues"]
    );
    assert_eq!(omitted(&translation), [(3, "<acceptor> anycastPrefix")]);
}

#[test]
fn a_pattern_or_a_queue_can_turn_last_values_off_again() {
    let translation = run(r#"<core><address-settings>
        <address-setting match="a.#"><last-value-queue>true</last-value-queue></address-setting>
        <address-setting match="a.b"><default-last-value-queue>false</default-last-value-queue></address-setting>
        </address-settings><addresses>
        <address name="a.c"><anycast><queue name="a.c" last-value="false"/></anycast></address></addresses></core>"#)
    .unwrap();

    let expected = toml! {
        address = [{ "match" = "a.#", last_value_key = "_AMQ_LVQ_NAME" }, { "match" = "a.b", last_value_key = "" }]
    };
    assert_eq!(parse(&translation.configuration), expected);
    assert_eq!(
        parse(&translation.definitions),
        toml! { queue = [{ name = "a.c", last_value_key = "" }] }
    );
    assert_eq!(omitted(&translation), []);
}

#[test]
fn patterns_that_overlap_in_too_many_ways_are_reported() {
    let settings = (0..8).map(|n| format!(r##"<address-setting match="#.w{n}.#"/>"##));
    let settings: String = settings.collect();
    let translation = run(format!(
        "<core><address-settings>{settings}</address-settings></core>"
    ))
    .unwrap();

    assert_eq!(omitted(&translation), [(1, "<address-setting> match")]);
}
