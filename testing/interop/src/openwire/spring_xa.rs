//! Runs `docs/examples/spring-xa` while the application and the broker are killed. Each order must end as exactly one
//! row and one message, with no branch left in doubt.

use super::{Jvm, Outcome, Result, Rig, export, import, until};
use crate::broker::Broker;
use crate::client::Recipe;
use crate::install;
use packhorse_postgres::{PASSWORD, Postgres, ReservedPort};
use serde_json::json;

/// Orders that wait at the start of a round, so that the kill finds the application at work.
const BACKLOG: usize = 400;
const CLASSIC_STARTER: &str =
    "org.springframework.boot.autoconfigure.jms.activemq.ActiveMQAutoConfiguration";

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Mode {
    OpenWire,
    Core,
    /// The store is PostgreSQL, and each kill of the broker is a take-over on another port.
    CoreWithStandby,
}

pub(super) fn run(rig: &Rig<'_>, mode: Mode) -> Outcome {
    let Some(database) = Postgres::start_with(&["max_prepared_transactions=100"]) else {
        return Ok(None);
    };

    let ports = [ReservedPort::any(), ReservedPort::any()];
    let log = tempfile::tempdir()?;
    let has_standby = mode == Mode::CoreWithStandby;
    let store = has_standby.then(|| database.create_database("broker"));
    let start = |port: &ReservedPort| {
        let mut settings = vec![("PACKHORSE_OPENWIRE__LISTEN", port.address().to_string())];
        if let Some(url) = &store {
            settings.push(("PACKHORSE_STORE__URL", url.clone()));
        }
        rig.broker(&settings).map_err(|error| error.to_string())
    };

    let mut broker = start(&ports[0])?;
    broker.operate(&["queue", "create", "orders", "--max-deliveries", "0"])?;

    let mut example = configured_example(rig, &broker, &database, log.path())?;
    if mode != Mode::OpenWire {
        switch_to_core(&mut example, rig, &broker, has_standby.then_some(&ports[1]))?;
    }

    let mut takeovers = 0;
    let strike = |broker: &mut Broker| {
        if !has_standby {
            return broker.kill_and_restart();
        }

        takeovers += 1;
        let port = &ports[takeovers % 2];
        take_over(broker, || start(port))
    };
    let (orders, in_doubt) = work(&example, &mut broker, &database, rig.kills, strike)?;

    check_each_once("rows", database.query("SELECT item FROM orders"), orders)?;
    check_each_once("shipments", shipments(&broker)?, orders)?;
    Ok(Some(format!(
        "{} kills, {takeovers} take-overs, {in_doubt} with branches in doubt: {orders} orders, rows and messages agree",
        rig.kills
    )))
}

/// Returns the example application, set up to use the broker over OpenWire.
fn configured_example(
    rig: &Rig<'_>,
    broker: &Broker,
    database: &Postgres,
    log: &std::path::Path,
) -> Result<Recipe> {
    let mut example = install::xa_example(rig.cache)?;
    let address = broker.listener("openwire")?;
    let port = database.port();

    // Many kills in a row must not turn an order into a dead letter.
    let options = "jms.prefetchPolicy.all=1&jms.redeliveryPolicy.maximumRedeliveries=-1";
    example.arguments.extend([
        format!("--spring.activemq.broker-url=tcp://{address}?{options}"),
        format!("--spring.datasource.url=jdbc:postgresql://127.0.0.1:{port}/packhorse"),
        "--spring.datasource.username=packhorse".into(),
        format!("--spring.datasource.password={PASSWORD}"),
        format!("--narayana.log-dir={}", log.display()),
    ]);
    Ok(example)
}

/// Makes the example use the Core protocol, with `standby` as its second address.
fn switch_to_core(
    example: &mut Recipe,
    rig: &Rig<'_>,
    broker: &Broker,
    standby: Option<&ReservedPort>,
) -> Result<()> {
    // The checks' own class path has the Artemis starter.
    let flag = example.arguments.iter().position(|word| word == "-cp");
    let class_path = flag.ok_or("the example has no class path")? + 1;
    example.arguments[class_path].extend([":", &rig.java.arguments[class_path]]);

    let mut urls = format!("tcp://{}", broker.listener("openwire")?);
    if let Some(port) = standby {
        urls += &format!(",tcp://{}", port.address());
    }
    example.arguments.extend([
        format!("--spring.autoconfigure.exclude={CLASSIC_STARTER}"),
        format!("--spring.artemis.broker-url=({urls})"),
    ]);
    Ok(())
}

/// Starts a standby, kills the broker, and replaces it with the standby once that is ready.
fn take_over(
    broker: &mut Broker,
    start_standby: impl FnOnce() -> std::result::Result<Broker, String> + Send,
) -> std::result::Result<(), String> {
    std::thread::scope(|scope| {
        let standby = scope.spawn(start_standby);
        packhorse_test_support::pause(std::time::Duration::from_secs(2));

        broker.kill()?;
        *broker = standby.join().expect("a start does not panic")?;
        Ok(())
    })
}

/// Returns the bodies of the shipments on all nodes.
fn shipments(broker: &Broker) -> Result<Vec<String>> {
    let mut bodies = Vec::new();
    for node in broker.nodes() {
        for message in export(node, "shipments")? {
            bodies.push(message["body"].as_str().unwrap_or_default().to_owned());
        }
    }
    Ok(bodies)
}

/// Kills the application, the broker and both in turn, and then lets the application finish. Returns the number of
/// orders, and of kills after which the broker had prepared branches.
fn work(
    example: &Recipe,
    broker: &mut Broker,
    database: &Postgres,
    kills: u32,
    mut strike: impl FnMut(&mut Broker) -> Result<(), String>,
) -> Result<(usize, u32)> {
    let count = |rows: &str| {
        database
            .query(&format!("SELECT count(*) FROM {rows}"))
            .concat()
            .parse::<usize>()
    };
    let mut application = Jvm::start(example, &[])?;
    let mut orders = 0;
    let mut in_doubt = 0;
    until("the table", || {
        application.check_alive()?;
        Ok(count("pg_tables WHERE tablename = 'orders'")? > 0)
    })?;

    let mut random = fastrand::Rng::with_seed(1);
    for kill in 0..kills {
        let done = count("orders")?;
        let new: Vec<_> = (orders..done + BACKLOG)
            .map(|order| json!({ "body": order.to_string() }))
            .collect();
        import(broker, "orders", &new)?;
        orders += new.len();

        let target = done + random.usize(20..BACKLOG / 4);
        until("progress", || {
            application.check_alive()?;
            Ok(count("orders")? >= target)
        })?;

        let kills_application = kill % 3 != 1;
        let kills_broker = kill % 3 != 0;
        if kills_application {
            application.process.kill()?;
        }
        if kills_broker {
            strike(broker)?;
        }

        in_doubt += u32::from(has_prepared(broker)?);
        if kills_application {
            drop(application);
            application = Jvm::start(example, &[])?;
        }
    }

    until("the last order and for recovery", || {
        application.check_alive()?;
        let (_, queue) = broker.queue("orders")?.unwrap_or_default();
        Ok(queue["depth"] == 0 && !has_prepared(broker)? && count("pg_prepared_xacts")? == 0)
    })?;
    Ok((orders, in_doubt))
}

fn has_prepared(broker: &Broker) -> Result<bool> {
    broker.nodes().iter().try_fold(false, |found, node| {
        let (_, page) = node.get("/api/v1/transactions")?.unwrap_or_default();
        let branches = page["transactions"]
            .as_array()
            .ok_or_else(|| format!("unexpected transactions {page}"))?;
        Ok(found || branches.iter().any(|branch| branch["state"] == "prepared"))
    })
}

fn check_each_once(what: &str, items: Vec<String>, orders: usize) -> Result<()> {
    let mut counts = vec![0; orders];
    for item in items {
        *counts
            .get_mut(item.parse::<usize>()?)
            .ok_or_else(|| format!("order {item} was never sent"))? += 1;
    }
    match counts.iter().position(|count| *count != 1) {
        Some(order) => {
            Err(format!("order {order} of {orders} has {} {what}", counts[order]).into())
        }
        None => Ok(()),
    }
}
