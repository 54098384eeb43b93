//! Damages the journal's last block on one member, and has that member elected.
//!
//! A leader that took the block for a torn write would cut it from all copies. The block must hold
//! a confirmed message and have no successor, so this fault runs on an idle set, before the load.

use super::set::ReplicaSet;
use super::{copies, files};
use crate::{Random, client};
use std::net::SocketAddr;

pub(super) fn inject(set: &mut ReplicaSet, random: &mut Random) -> Result<(), String> {
    let leader = set.await_healthy()?;
    let count = set.members.len();
    let mut followers = Vec::from_iter((0..count).filter(|member| *member != leader));
    let damaged = followers.swap_remove(random.below(followers.len()));

    // The absent members miss the message. Together with the damaged one, they are a majority.
    let absent = followers.split_off(followers.len() - count / 2);
    let mut intact = followers;
    intact.push(leader);
    set.kill(&absent);

    let queue = format!("last-block-{}", random.number());
    send_one(set.members[leader].setup.amqp, &queue)?;
    await_applied(set, damaged, leader)?;
    set.kill(&intact);

    // The member keeps running, because a start would write the block again from the log.
    let member = &mut set.members[damaged];
    member.was_damaged = true;
    let data = &member.setup.data;
    files::flip_last_block(data).map_err(|error| files::describe(data, &error))?;

    // Only the damaged member has the newest entries, so no other can win the election.
    set.start(&absent)?;
    set.await_some("a leader after damage", ReplicaSet::find_leader)?;
    set.start(&intact)?;

    let leader = set.await_healthy()?;
    let report = set.members[leader].broker().queue(&queue)?;
    if report.is_none_or(|report| report["depth"] != 1) {
        return Err("the confirmed message in the damaged last block is lost".into());
    }

    // No damage may be left when a later fault takes data from another member.
    copies::await_identical(set)?;
    Ok(())
}

/// Sends a persistent message, and waits for its confirm.
fn send_one(amqp: SocketAddr, queue: &str) -> Result<(), String> {
    let sent = client::run(amqp, "last-block", async |connection| {
        let session = connection.session().await?;
        let producer = session.producer(queue).await?;
        Ok(producer.send("in the last block").await?)
    });
    sent.map_err(|error| format!("cannot send to {queue}: {error:?}"))
}

/// Waits until a follower has applied what the leader has applied by now.
fn await_applied(set: &mut ReplicaSet, follower: usize, leader: usize) -> Result<(), String> {
    let applied =
        |set: &ReplicaSet, member: usize| set.members[member].client.status().ok()?.applied();

    let goal = set.await_some("the leader's status", |set| applied(set, leader))?;
    let has_caught_up = |set: &ReplicaSet| applied(set, follower).filter(|index| *index >= goal);
    set.await_some("a follower to apply the last block", has_caught_up)?;
    Ok(())
}
