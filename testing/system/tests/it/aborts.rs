//! Crashes that no message has caused.

use crate::rig::Rig;
use rustix::process::{Pid, Resource, Rlimit, Signal, prlimit};
use std::time::Duration;

#[tokio::test]
async fn aborts_outside_a_delivery_never_dead_letter_a_held_message() {
    let mut rig = Rig::start();
    rig.run("send q healthy");

    for _ in 0..6 {
        assert_eq!(rig.broker.queue("q")["depth"], 1);
        let client = rig.worker().await;
        let _held = tokio::time::timeout(Duration::from_secs(60), client.take("q"))
            .await
            .expect("it is still queued");

        let pid = Pid::from_raw(rig.broker.facts["pid"].as_i64().unwrap() as i32);
        prlimit(
            pid,
            Resource::Core,
            Rlimit {
                current: Some(0),
                maximum: Some(0),
            },
        )
        .unwrap();
        rig.broker.signal(Signal::ABORT);
        assert_eq!(rig.broker.wait(), None);
        rig = Rig::start_in(rig.dir, &[]);
    }
    assert_eq!(rig.run("receive q --count 1"), "healthy\n");
}
