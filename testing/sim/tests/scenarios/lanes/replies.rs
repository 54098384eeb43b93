//! Request/reply across brokers.

use super::{A, B, C, SECOND, bridge, eventually, node, run};
use packhorse_broker::{LaneFilter, NetworkCommand, NetworkReply};
use packhorse_sim::bridge_to;

const REQUESTS: &str = "requests";

/// Fault scenario FS-81.
#[test]
fn a_thousand_requesters_two_hops_away_get_their_replies_or_leave_nothing_behind() {
    let chain = [B, C].map(|next| {
        let mut bridge = bridge_to(next);
        bridge.include = vec![REQUESTS.into()];
        node([bridge])
    });
    run(
        81,
        &[chain[A].clone(), chain[B].clone(), node([])],
        |script| {
            let responder = script.at(C).responder(REQUESTS);
            for _ in 0..20 {
                let requesters: Vec<_> =
                    (0..50).map(|_| script.at(A).requester(REQUESTS)).collect();
                let (impatient, patient) = requesters.split_at(25);
                for &who in impatient {
                    script.until("a request is confirmed", |script| {
                        script.exchanged(who).0 == 1
                    });
                    script.kill_client(who);
                    script.dismiss(who);
                }

                for &who in patient {
                    script.until("a reply arrives", |script| script.exchanged(who).1 > 0);
                    script.dismiss(who);
                    assert_eq!(script.exchanged(who), (1, 1));
                }
            }

            eventually(script, "all requests are answered", |script| {
                script.exchanged(responder) == (1_000, 1_000)
            });
            script.dismiss(responder);
            script.wait(45 * SECOND);

            for (host, expected) in [(A, 1), (B, 2), (C, 1)] {
                let listed = script
                    .at(host)
                    .network_command(NetworkCommand::LaneList(LaneFilter::default()));
                let NetworkReply::Lanes { lanes, .. } = listed else {
                    panic!("no list")
                };
                assert_eq!(
                    Vec::from_iter(lanes.iter().map(|lane| lane.queue.as_str())),
                    vec![REQUESTS; expected]
                );
            }

            assert_eq!(
                [A, B].map(|host| bridge(script.at(host)).stall),
                [None, None]
            );
        },
    );
}
