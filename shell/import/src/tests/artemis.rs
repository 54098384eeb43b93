//! Tests of Artemis's addresses, diverts and prefixes.

use super::{omitted, run};
use crate::Translation;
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
        [
            (5, "<divert> address"),
            (5, "<divert> forwarding-address"),
            (6, "<divert> address")
        ]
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
    assert_eq!(
        omitted(&translation),
        [(3, "<auto-create-dead-letter-resources>")]
    );
}

#[test]
fn the_prefixes_of_all_acceptors_are_joined() {
    let translation = run(r#"<core><acceptors>
        <acceptor>tcp://127.0.0.1:1?protocols=CORE;anycastPrefix=jms.queue.,q.;multicastPrefix=/topic/</acceptor>
        <acceptor>tcp://127.0.0.1:2?protocols=AMQP</acceptor></acceptors></core>"#)
    .unwrap();

    let expected =
        toml! { queues = { anycast_prefixes = ["jms.queue.", "q."], artemis_addresses = true } };
    assert_eq!(
        parse(&translation.configuration)["queues"],
        expected["queues"]
    );
    assert_eq!(
        omitted(&translation),
        [(3, "<acceptor> anycastPrefix"), (3, "<acceptor> protocols")]
    );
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

/// Translates a file with the settings and queues of the address `a`, a queue `b`, and diverts.
fn run_address(settings: &str, queues: &str, diverts: &str) -> Translation {
    run(format!(
        "<core><address-settings><address-setting match='a'>{settings}</address-setting></address-settings>
        <addresses><address name='a'><anycast>{queues}</anycast></address><address name='b'><anycast/></address></addresses>
        <diverts>{diverts}</diverts></core>"
    ))
    .unwrap()
}

fn divert_to_b(elements: &str) -> String {
    format!(
        "<divert name='d'><address>a</address><forwarding-address>b</forwarding-address>{elements}</divert>"
    )
}

#[track_caller]
fn assert_reports_only(translation: &Translation, phrase: &str) {
    let omissions = &translation.omissions;
    assert!(
        matches!(&omissions[..], [only] if only.reason.contains(phrase)),
        "{omissions:?}"
    );
}

const FAIL_AT_3: &str =
    "<address-full-policy>FAIL</address-full-policy><max-size-messages>3</max-size-messages>";

#[test]
fn the_last_value_key_of_an_address_outranks_the_switch_of_its_queue() {
    for switch in [true, false] {
        let queue = format!("<queue name='a' last-value='{switch}'/>");
        let translation = run_address(
            "<default-last-value-key>k</default-last-value-key>",
            &queue,
            "",
        );

        assert_eq!(
            parse(&translation.definitions),
            toml! { queue = [{ name = "a" }] }
        );
        assert_eq!(omitted(&translation), []);
    }
}

#[test]
fn a_ring_applies_only_below_the_limit_of_its_address() {
    let at_limit = run_address(FAIL_AT_3, "<queue name='a' ring-size='3'/>", "");
    assert_eq!(
        parse(&at_limit.definitions),
        toml! { queue = [{ name = "a" }] }
    );
    assert_eq!(omitted(&at_limit), []);

    let below = run_address(FAIL_AT_3, "<queue name='a' ring-size='2'/>", "");
    assert!(below.definitions.contains("drop-oldest"));
    assert_reports_only(&below, "dead-letter queue");
}

#[test]
fn an_expiry_delay_of_zero_still_expires_messages() {
    let translation = run_address("<expiry-delay>0</expiry-delay>", "", "");
    assert_eq!(
        parse(&translation.configuration),
        toml! { address = [{ "match" = "a", ttl_ms = "1ms" }] }
    );
}

#[test]
fn queues_that_share_messages_or_a_limit_are_reported() {
    let rivals = "<queue name='x'/><queue name='y'/>";
    assert_reports_only(&run_address("", rivals, ""), "take turns");

    let filtered = "<queue name='x'><filter string='n=1'/></queue><queue name='y'><filter string='n=2'/></queue>";
    assert_reports_only(&run_address(FAIL_AT_3, filtered, ""), "not to their sum");
}

#[test]
fn dead_letters_for_unrouted_messages_are_kept() {
    let run = |switch| {
        run_address(
            &format!("<send-to-dla-on-no-route>{switch}</send-to-dla-on-no-route>"),
            "",
            "",
        )
    };

    assert_reports_only(&run(true), "keeps these messages");
    assert_eq!(omitted(&run(false)), []);
}

#[test]
fn switches_for_auto_creation_are_reported_if_they_disagree() {
    let queues = "<auto-create-queues>false</auto-create-queues>";
    let addresses = "<auto-create-addresses>false</auto-create-addresses>";

    assert_reports_only(&run_address(queues, "", ""), "cannot create topics");
    assert_reports_only(&run_address(addresses, "", ""), "can create queues");
    assert_eq!(
        omitted(&run_address(&[queues, addresses].concat(), "", "")),
        []
    );
}

#[test]
fn a_divert_is_reported_where_its_address_makes_the_rule_differ() {
    let run = |settings, queues| run_address(settings, queues, &divert_to_b(""));

    assert_eq!(omitted(&run("", "<queue name='a'/>")), []);
    assert_reports_only(&run("", "<queue name='x'/>"), "ADDRESS::QUEUE");
    assert_reports_only(&run("<expiry-delay>5</expiry-delay>", ""), "expiry-delay");
    assert_reports_only(&run(FAIL_AT_3, ""), "no other queue");
}

#[test]
fn a_divert_is_reported_where_its_target_gets_more_or_fewer_copies() {
    let twice = divert_to_b("<exclusive>true</exclusive>").repeat(2);
    assert_reports_only(&run_address("", "", &twice), "one copy");

    let multicast = divert_to_b("<routing-type>MULTICAST</routing-type>");
    assert_reports_only(&run_address("", "", &multicast), "as a topic");
}

#[test]
fn a_divert_applies_to_what_another_one_sends_with_a_foreign_routing_type() {
    let first =
        "<divert name='first'><address>c</address><forwarding-address>a</forwarding-address>
        <routing-type>MULTICAST</routing-type></divert>";
    let translation = run_address("", "", &[first, &divert_to_b("")].concat());

    let definitions = parse(&translation.definitions);
    let onward = toml! { name = "d-topic" from = "topic://a" to = ["queue://b"] redirect = false };
    assert!(
        definitions["forward"]
            .as_array()
            .unwrap()
            .contains(&onward.into())
    );
}

#[test]
fn a_ring_of_last_values_is_reported() {
    let translation = run_address("", "<queue name='a' ring-size='2' last-value='true'/>", "");

    let mut reasons = translation.omissions.iter().map(|one| &one.reason);
    assert!(reasons.any(|reason| reason.contains("replaces a last value")));
}

#[test]
fn a_limit_on_a_subscription_with_a_filter_is_reported() {
    let translation = run(format!(
        "<core><address-settings><address-setting match='t'>{FAIL_AT_3}</address-setting></address-settings><addresses>
        <address name='t'><multicast><queue name='s'><filter string='n=1'/></queue></multicast></address></addresses></core>"
    ));
    assert_reports_only(&translation.unwrap(), "its filter leaves out");
}

#[test]
fn a_division_keeps_its_fraction() {
    let filter = "<filter string='w/8>2'/>";
    let queue = format!("<queue name='x'>{filter}</queue>");
    for translation in [
        run_address("", &queue, ""),
        run_address("", "", &divert_to_b(filter)),
    ] {
        let rule = &parse(&translation.definitions)["forward"][0];
        assert_eq!(rule["selector"].as_str(), Some("w* 1.0 /8>2"));
        assert_eq!(omitted(&translation), []);
    }

    let multicast = run(format!(
        "<core><addresses><address name='t'><multicast>{queue}</multicast></address></addresses></core>"
    ));
    let subscription = &parse(&multicast.unwrap().definitions)["subscription"][0];
    assert_eq!(subscription["selector"].as_str(), Some("w* 1.0 /8>2"));
    assert_eq!(subscription["core_filter"].as_str(), Some("w/8>2"));
}

#[test]
fn a_filter_that_can_leave_out_more_messages_is_reported() {
    for (filter, phrase) in [
        ("hyphenated_props:a-b=1", "confirmed and discarded"),
        ("a &lt;> 1", "different types"),
    ] {
        let queue = format!("<queue name='x'><filter string='{filter}'/></queue>");
        assert_reports_only(&run_address("", &queue, ""), phrase);
    }
}

#[test]
fn the_settings_that_a_dead_letter_queue_loses_are_reported() {
    for (settings, phrase) in [
        ("<expiry-delay>500</expiry-delay>", "never expire"),
        (FAIL_AT_3, "ignores max-size-messages"),
        (
            "<max-delivery-attempts>2</max-delivery-attempts>",
            "without a limit",
        ),
        (
            "<dead-letter-address>DLQ</dead-letter-address>",
            "without a limit",
        ),
    ] {
        let translation = run(format!(
            "<core><address-settings><address-setting match='park'>{settings}</address-setting>
            <address-setting match='work'><expiry-address>park</expiry-address></address-setting></address-settings></core>"
        ));
        assert_reports_only(&translation.unwrap(), phrase);
    }
}

#[test]
fn a_divert_that_closes_a_loop_is_left_out() {
    let back = "<divert name='back'><address>b</address><forwarding-address>a</forwarding-address></divert>";
    let translation = run_address("", "", &[&divert_to_b(""), back].concat());

    assert_reports_only(&translation, "loop");
    assert!(!translation.definitions.contains("back"));
}

#[test]
fn patterns_in_another_syntax_are_left_out() {
    let translation = run("<core><wildcard-addresses><delimiter>/</delimiter></wildcard-addresses><addresses>
        <address name='ev/#'><multicast><queue name='all'/></multicast></address>
        <address name='o/a'><anycast><queue name='o/a'/></anycast></address></addresses><diverts>
        <divert name='d'><address>in/*</address><forwarding-address>o/a</forwarding-address></divert></diverts></core>")
    .unwrap();

    assert_eq!(omitted(&translation), [(2, "<address>"), (4, "<divert>")]);
    assert_eq!(
        parse(&translation.definitions),
        toml! { queue = [{ name = "o/a" }] }
    );
}

#[test]
fn protocols_that_read_addresses_differently_are_reported() {
    let run = |protocol: &str| {
        run(format!(
            "<core><acceptors><acceptor>tcp://127.0.0.1:1?protocols={protocol}</acceptor></acceptors>
            <address-settings><address-setting match='#'>
            <default-address-routing-type>ANYCAST</default-address-routing-type></address-setting></address-settings>
            <addresses><address name='a.b'><anycast/><multicast/></address></addresses></core>"
        ))
        .unwrap()
    };

    assert_reports_only(&run("STOMP"), "without a prefix is a queue");
    assert_reports_only(&run("OPENWIRE"), "instead of copies");
    assert_eq!(omitted(&run("CORE")), []);
}
