//! Topics across brokers.

use super::{A, B, C, SECOND, eventually, node, on_demand, run, spread_cluster, traffic};
use packhorse_broker::{Command, Reply, TopicCommand, TopicReply};
use packhorse_journal::sim::CrashMode;
use packhorse_sim::{Death, Script};

/// Fault scenario FS-76.
#[test]
fn a_ring_gives_each_topic_subscriber_every_message_once() {
    for max_hops in [1, 8] {
        run(
            76,
            &[B, C, A].map(|next| node([on_demand(next, max_hops)])),
            |script| {
                for host in [A, B, C] {
                    script.at(host).subscribe(false);
                }
                script.wait(SECOND);
                script.at(A).publish(1_000);
                eventually(script, "all have all", |script| {
                    script.fanned_out() == [1_000; 3]
                });
                assert_eq!(
                    [A, B, C].map(|host| traffic(script.at(host)).received_total),
                    [0, 1_000, 1_000]
                );
            },
        );
    }
}

/// Fault scenario FS-84.
#[test]
fn a_durable_subscription_gets_remote_messages_across_restarts_until_it_is_removed() {
    for (nodes, order) in [spread_cluster(2), vec![node([on_demand(B, 8)]), node([])]]
        .iter()
        .flat_map(|nodes| [(nodes, [A, B]), (nodes, [B, A])])
    {
        run(84, nodes, |script| {
            let (subscription, who) = script.at(B).subscribe(true);
            script.dismiss(who);
            script.wait(SECOND);
            script.at(A).publish(30);
            script.partition(A, B);

            for host in order {
                script.at(host).kill(Death::Power(CrashMode::Lose));
                script.until("the broker runs", |script| script.machine().is_running());
                script.at(A).publish(30);
            }

            script.reconnect(A, B);
            let who = script.at(B).resume(subscription);
            eventually(script, "all have come", |script| {
                script.fanned_out() == [90]
            });
            script.dismiss(who);

            let removal = TopicCommand::SubscriptionDelete {
                name: format!("s{subscription}"),
                force: false,
            };
            let removed = script.operate(Command::Topics(removal));
            assert!(
                matches!(removed, Some(Reply::Topics(TopicReply::Deleted(_, 0)))),
                "{removed:?}"
            );

            script.wait(SECOND);
            let who = script.at(A).probe();
            eventually(script, "A keeps nothing for B", |script| {
                let report =
                    script.operate(Command::Topics(TopicCommand::Get(Script::TOPIC.into())));
                matches!(report, Some(Reply::Topics(TopicReply::Topic(topic, _))) if topic.unrouted_total > 0)
            });
            script.dismiss(who);
        });
    }
}
