//! A bridge into a replica set.

use super::fixture::{FOUNDERS, ReplicaSet, SPARE, await_some};
use crate::common::serve;

#[test]
fn a_bridge_with_all_addresses_delivers_once_across_take_overs() {
    let mut set = ReplicaSet::new();
    set.start_all();

    let ports = &set.ports[SPARE];
    let amqp = ports.amqp.address().to_string();
    let http = ports.http.address().to_string();
    let mut command = serve(&set.home(SPARE), &["--listen", &amqp, "--http", &http]);
    let _source = set.spawn_outsider(SPARE, &mut command);
    await_some("the source", || set.get(SPARE, "/readyz"));

    let addresses = FOUNDERS.map(|name| set.ports[name].amqp.address().to_string());
    let peer = format!("amqp://{}", addresses.join(","));
    set.done(
        SPARE,
        &format!("bridge add b --peer {peer} --include orders"),
    );
    assert!(set.done(SPARE, "bridge list").contains(&peer));

    let mut sent = Vec::new();
    for victim in FOUNDERS {
        set.hand_over_to(victim);
        for number in 0..10 {
            if number == 5 {
                set.kill(victim);
            }
            let body = format!("{victim}{number}");
            set.send(SPARE, &body);
            sent.push(body);
        }

        await_some("an empty source", || {
            let queue = set.get(SPARE, "/api/v1/queues/orders")?;
            (queue["depth"] == 0).then_some(())
        });
        set.start(victim);
    }

    let leader = set.await_healthy();
    set.assert_orders(leader, &Vec::from_iter(sent.iter().map(String::as_str)));
}
