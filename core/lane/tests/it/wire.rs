//! The encoding of frames.

use packhorse_lane::wire::*;
use packhorse_lane::{Lineage, Route};
use packhorse_model::{BrokerId, ContentFormat, DeadLetter, Head, HeadFlags, Overlay, Pattern};
use packhorse_model::{QueueId, QueueName, Reason};

/// The frames of [`frames`], as version 1 wrote them.
const VERSION_1: &[u8] = include_bytes!("../../../../testing/fuzz/corpus/lane_frames/version-1");
/// A stamped `Ready` and the frames that version 4 added.
const VERSION_4: &[u8] = include_bytes!("../../../../testing/fuzz/corpus/lane_frames/version-4");
const VERSION_5: &[u8] = include_bytes!("../../../../testing/fuzz/corpus/lane_frames/version-5");
const BROKER: BrokerId = BrokerId([7; 16]);

fn name() -> QueueName {
    QueueName::new("orders").unwrap()
}

fn hello() -> Hello {
    let mut lineage = Lineage::default();
    lineage.begin(9);
    let terms = Terms {
        bridge: Some(name()),
        sends: true,
        receives: false,
        on_demand: true,
        prefer_local: false,
        max_hops: 2,
        window: 3,
        include: Patterns::from_iter([Pattern::any()]),
        exclude: Patterns::default(),
    };
    Hello {
        version: 1,
        broker: BROKER,
        lineage,
        node: "a".into(),
        serial: 4,
        address: None,
        terms: Some(terms),
    }
}

fn transfer(route: &[u8]) -> Transfer<'_> {
    let letter = DeadLetter {
        reason: Reason::Rejected,
        detail: "no".into(),
        address: name(),
        sequence: 1,
        deliveries: 2,
        leaving: false,
    };

    Transfer {
        epoch: 2,
        number: 0,
        head: Head {
            arrived_ms: 1,
            ttl_ms: 2,
            message_format: 0,
            priority: 4,
            flags: HeadFlags::PERSISTENT,
            format: ContentFormat::Amqp10,
        },
        deliveries: 3,
        attempts: 1,
        home_sequence: 5,
        route,
        overlay: Some(Box::new(Overlay {
            annotations: vec![0xc1, 1, 0].into(),
            dead_letter: Some(Box::new(letter)),
        })),
        producer: Some("g"),
        streamed: None,
        content: b"body",
    }
}

fn frames(route: &[u8]) -> Vec<Frame<'_>> {
    let source = QueueId(1);
    let target = QueueId(2);
    let epoch = 2;
    let to_target = |body| Frame::ToTarget {
        source,
        target,
        body,
    };
    let to_source = |body| Frame::ToSource {
        source,
        target,
        body,
    };
    let state = QueueState {
        supply: 3,
        demand: vec![BROKER.into()],
        selectors: vec![("x = 1".into(), 5)],
        ..QueueState::default()
    };

    vec![
        Frame::Control(Control::Hello(Box::new(hello()))),
        Frame::Control(Control::Welcome { token: 8 }),
        Frame::Ready,
        Frame::Control(Control::Members(vec![Member {
            broker: BROKER,
            address: ("b".into(), 5672),
        }])),
        Frame::Advert(Advert {
            kind: 0,
            name: name(),
            queue: source,
            question: 2,
            answer: 1,
            state,
        }),
        to_target(ToTarget::Request(Request::Propose {
            epoch,
            used: 0,
            issued: 0,
        })),
        to_source(ToSource::Response(Response::Answer { epoch, floor: 4 })),
        to_source(ToSource::Credit(Credit {
            epoch,
            limit: 5,
            max_message_bytes: 9,
            shortage: Some(Shortage::Full),
            awaited_limit: Trailing(0),
        })),
        to_target(ToTarget::Transfer(transfer(route))),
        to_target(ToTarget::Chunk {
            epoch,
            number: 1,
            bytes: b"more",
        }),
        to_source(ToSource::Written {
            epoch,
            number: 1,
            bytes: 4,
        }),
        to_source(ToSource::Response(Response::Confirm { epoch, floor: 1 })),
        to_source(ToSource::Response(Response::Refuse {
            epoch,
            number: 1,
            reason: MessageRefusal::Busy,
        })),
        to_target(ToTarget::Request(Request::Void {
            epoch,
            from: 1,
            to: 3,
        })),
        to_source(ToSource::Release {
            epoch,
            reason: LaneRefusal::Gone,
        }),
        to_target(ToTarget::Request(Request::Close { epoch })),
        to_target(ToTarget::Forget),
    ]
}

#[test]
fn version_1_is_written_and_read_unchanged() {
    let route = Route::new(BROKER, QueueId(1)).encode();

    let mut written = Vec::new();
    for frame in frames(&route) {
        frame.write(&mut written);
    }
    assert_eq!(written, VERSION_1);

    let mut stream = VERSION_1;
    let read: Vec<_> = std::iter::from_fn(|| Frame::read(&mut stream).unwrap())
        .map(|(frame, _)| frame)
        .collect();
    assert_eq!(read, frames(&route));
}

#[test]
fn version_4_is_written_and_read_unchanged() {
    let interest = Interest {
        topic: name(),
        subscriber_set: SubscriberSet::Subscription { cluster: 1, key: 2 },
        selector: Some("x = 1".into()),
        durable: true,
        interrupted: false,
        path: vec![3],
        hops: 0,
        max_hops: 2,
    };
    let frames = [
        Frame::Ready,
        Frame::Control(Control::Bridges(vec![5, 6])),
        Frame::Topic(TopicFrame::Standing(Standing::Searching)),
        Frame::Topic(TopicFrame::Standing(Standing::SeedsAnswered)),
        Frame::Topic(TopicFrame::Standing(Standing::Joined)),
        Frame::Topic(TopicFrame::Gossip {
            node: BROKER,
            interests: vec![interest],
        }),
        Frame::Topic(TopicFrame::VirtualQueues(vec![name()])),
        Frame::Topic(TopicFrame::Sync { relay: true }),
        Frame::Topic(TopicFrame::Synced { relay: false }),
    ];

    let mut written = Vec::new();
    frames[0].write_stamped(Some(1234), &mut written);
    for frame in &frames[1..] {
        frame.write(&mut written);
    }
    assert_eq!(written, VERSION_4);

    let mut stream = VERSION_4;
    let (read, bytes): (Vec<_>, Vec<_>) =
        std::iter::from_fn(|| Frame::read(&mut stream).unwrap()).unzip();
    assert_eq!(read, frames);
    assert_eq!(Frame::stamp_ms(bytes[0]), Some(1234));
}

#[test]
fn calls_and_catalog_records_keep_the_encoding_of_version_5() {
    use packhorse_lane::wire::{ClusterFrame, Definition, Envelope, Neighbor};

    let from = BrokerId([1; 16]);
    let to = BrokerId([2; 16]);
    let envelope = Envelope {
        from,
        to,
        incarnation: 3,
        number: 4,
        service: 5,
        payload: "p".into(),
    };
    let values = vec![(from, Some(vec![0; 3].into())), (to, None)];
    let definitions = vec![Definition {
        kind: 4,
        name: "q".into(),
        version: 1 << 19,
        values,
    }];
    let frames = [
        ClusterFrame::Neighbors(vec![Neighbor {
            broker: from,
            incarnation: 2,
            connection: 3,
        }]),
        ClusterFrame::Call(envelope.clone()),
        ClusterFrame::Response(envelope),
        ClusterFrame::Subscribe { after: 6 },
        ClusterFrame::Page {
            definitions,
            through: 7,
            is_last: true,
        },
        ClusterFrame::Stored,
    ];

    let mut written = Vec::new();
    let mut stream = VERSION_5;
    for frame in frames.map(|frame| Frame::Control(Control::Cluster(Box::new(frame)))) {
        frame.write(&mut written);
        assert_eq!(Frame::read(&mut stream).unwrap().unwrap().0, frame);
    }
    assert_eq!([&written[..], stream].concat(), VERSION_5);

    // The recording ends with the retired codes 7 and 8.
    let (first, second) = stream.split_at(stream.len() / 2);
    for mut retired in [first, second] {
        assert!(Frame::read(&mut retired).is_err());
    }
}

#[test]
fn circuits_and_duplicate_ids_keep_the_encoding_of_version_5() {
    use packhorse_lane::wire::{ClusterFrame, Segment};
    let fixture =
        &include_bytes!("../../../../testing/fuzz/corpus/lane_frames/version-5-circuits")[..];
    let close = Segment::Close {
        code: "closing".into(),
        text: "why".into(),
    };
    let frames = [
        ClusterFrame::Forward {
            connection: 1,
            circuit: 2,
            segment: Segment::Open,
        },
        ClusterFrame::Forwarded {
            connection: 3,
            circuit: 2,
            segment: Segment::Data("p".into()),
        },
        ClusterFrame::Forward {
            connection: 1,
            circuit: 2,
            segment: close,
        },
    ];
    let frames = frames
        .into_iter()
        .map(|frame| Frame::Control(Control::Cluster(Box::new(frame))));
    let duplicate_ids = Frame::DuplicateIds {
        target: QueueId(4),
        ids: vec![([5; 16], 6)],
    };

    let mut written = Vec::new();
    let mut stream = fixture;
    for frame in frames.chain([duplicate_ids]) {
        frame.write(&mut written);
        assert_eq!(Frame::read(&mut stream).unwrap().unwrap().0, frame);
    }
    assert_eq!(written, fixture);
}

#[test]
fn appended_fields_are_ignored_and_a_huge_frame_is_refused_by_its_length() {
    assert!(matches!(
        Frame::read(&mut &[0, 0, 0, 3, 2, 9, 9][..]),
        Ok(Some((Frame::Ready, _)))
    ));
    assert_eq!(Frame::read(&mut &[0, 0, 0, 3, 2][..]), Ok(None));
    assert_eq!(
        Frame::read(&mut &[255; 4][..]),
        Err(Malformed("frame length"))
    );
}

#[test]
fn the_awaited_limit_comes_last_and_is_omitted_if_zero() {
    let credit = Credit {
        awaited_limit: Trailing(7),
        ..Credit::default()
    };
    let encoded = [Credit::default().encode(), 7u64.encode()].concat();
    assert_eq!(credit.encode(), encoded);
    assert_eq!(Credit::decode(&encoded), Ok(credit));
}

#[test]
fn no_truncation_or_changed_byte_panics() {
    let stream = [VERSION_1, VERSION_4, VERSION_5].concat();
    for at in 0..stream.len() {
        fuzz(&stream[..at]);
        for value in [0, 1, 2, 4, 0x80, 0xff] {
            let mut changed = stream.clone();
            changed[at] = value;
            fuzz(&changed);
        }
    }
}

#[test]
fn the_frames_of_the_log_keep_the_encoding_of_version_7() {
    use packhorse_lane::wire::{ClusterFrame, Progress};
    let fixture = &include_bytes!("../../../../testing/fuzz/corpus/lane_frames/version-7-log")[..];
    let progress = Progress {
        log_id: 1,
        applied: 3,
        in_force: 2,
        is_current: true,
    };

    let mut written = Vec::new();
    let mut stream = fixture;
    for frame in [
        ClusterFrame::Log("m".into()),
        ClusterFrame::Progress(progress),
    ] {
        let frame = Frame::Control(Control::Cluster(Box::new(frame)));
        frame.write(&mut written);
        assert_eq!(Frame::read(&mut stream).unwrap().unwrap().0, frame);
    }
    assert_eq!(written, fixture);
}

#[test]
fn the_peer_of_a_bridge_keeps_the_encoding_of_version_8() {
    const ENCODED: &[u8] = b"\x07\x0b\0\0\0\x01b\0\0\0\x03h:10123456789abcdef";
    let frame = Frame::Topic(TopicFrame::BridgePeer {
        bridge: QueueName::new("b").unwrap(),
        address: "h:1".into(),
        peer: BrokerId(*b"0123456789abcdef"),
    });

    assert_eq!(frame.encode(), ENCODED);
    assert_eq!(Frame::decode(ENCODED).unwrap(), frame);
}

#[test]
fn the_frames_of_leases_keep_the_encoding_of_version_9() {
    use packhorse_lane::wire::{ClusterFrame, Extension, LeaseFrame};
    let fixture =
        &include_bytes!("../../../../testing/fuzz/corpus/lane_frames/version-9-leases")[..];
    let extend = LeaseFrame::Extend(Extension {
        log_id: 1,
        run: 2,
        number: 3,
        current_ms: 4,
        claims_ms: 5,
    });
    let granted = LeaseFrame::Granted {
        run: 2,
        number: 3,
        idle_after: Some(6),
    };

    let mut written = Vec::new();
    let mut stream = fixture;
    for frame in [extend, granted] {
        let frame = Frame::Control(Control::Cluster(Box::new(ClusterFrame::Lease(frame))));
        frame.write(&mut written);
        assert_eq!(Frame::read(&mut stream).unwrap().unwrap().0, frame);
    }
    assert_eq!(written, fixture);
}
