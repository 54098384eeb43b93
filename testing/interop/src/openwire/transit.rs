//! Takes OpenWire messages through a kill, the operator's tools, a lane and a plain bridge, and back to the client.

use super::{Outcome, Result, Rig, export, import, until};
use crate::broker::Broker;
use packhorse_postgres::Postgres;
use serde_json::Value as Json;

/// The position and the body of the short text message in `Samples.java`.
const TEXT: (usize, &str) = (3, "saddle é€🐴");

pub(super) fn from_journal(rig: &Rig<'_>) -> Outcome {
    travel(rig, rig.single_broker(&[])?)
}

pub(super) fn from_postgres(rig: &Rig<'_>) -> Outcome {
    let Some(database) = Postgres::start() else {
        return Ok(None);
    };
    travel(
        rig,
        rig.single_broker(&[("PACKHORSE_STORE__URL", database.url())])?,
    )
}

fn travel(rig: &Rig<'_>, mut first: Broker) -> Outcome {
    rig.java(&first, &["send", "sent"])?;
    first.kill_and_restart()?;
    let sent = export(&first, "sent")?;
    check_listing(&first)?;
    check_edit(&first, &sent[TEXT.0])?;
    first.operate(&["queue", "create", "copies"])?;
    import(&first, "copies", &sent)?;

    let second = bridge(rig, &first, "lanes", sent.len())?;
    let is_same = |(copy, sent): (&Json, &Json)| {
        sent["openwire"].is_string() && copy["openwire"] == sent["openwire"]
    };
    if !export(&second, "copies")?.iter().zip(&sent).all(is_same) {
        return Err("the import or the lane has changed a message".into());
    }

    let third = bridge(rig, &second, "amqp", sent.len())?;
    rig.java(&third, &["receive", "copies"])?;
    Ok(Some(format!(
        "{} messages intact after a kill, an export, a lane and a plain bridge",
        sent.len()
    )))
}

/// Returns a new broker once `count` messages have moved to it.
fn bridge(rig: &Rig<'_>, from: &Broker, protocol: &str, count: usize) -> Result<Broker> {
    let to = rig.single_broker(&[("PACKHORSE_BROKER__NAME", protocol.into())])?;
    let peer = format!("amqp://{}", to.amqp());
    from.operate(&[
        "bridge",
        "add",
        protocol,
        "--peer",
        &peer,
        "--include",
        "copies",
        "--protocol",
        protocol,
    ])?;
    until("the bridge", || {
        Ok(to
            .get("/api/v1/queues/copies")?
            .is_some_and(|(_, queue)| queue["ready"] == count))
    })?;
    Ok(to)
}

/// The console and `packhorse queue browse` show this listing. The selector leaves the four text messages.
fn check_listing(broker: &Broker) -> Result<()> {
    let (_, page) = broker
        .get("/api/v1/queues/sent/messages?selector=JMSType%3D%27TEXT%27")?
        .unwrap_or_default();
    let short = &page["messages"][2];
    let large = &page["messages"][3];
    let has_preview = large["preview"]
        .as_str()
        .is_some_and(|preview| preview.starts_with(TEXT.1));
    if short["body"] != TEXT.1 || large["properties"]["i"] != -3 || !has_preview {
        return Err(format!("unexpected listing {page}").into());
    }

    let id = short["message_id"].as_str().unwrap_or_default();
    broker.operate(&["message", "show", "sent", id])?;
    Ok(())
}

fn check_edit(broker: &Broker, original: &Json) -> Result<()> {
    let mut edited = original.clone();
    edited["body"] = "bridle".into();
    broker.operate(&["queue", "create", "edited"])?;
    import(broker, "edited", std::slice::from_ref(&edited))?;

    let stored = &export(broker, "edited")?[0];
    let is_kept = ["body", "message_id", "properties", "priority"]
        .iter()
        .all(|field| stored[field] == edited[field]);
    if is_kept {
        Ok(())
    } else {
        Err(format!("the edit was stored as {stored}").into())
    }
}
