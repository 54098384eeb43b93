//! A standby reloads and reports like a holder, and a holder leaves its state behind for others.

use super::{Site, until};
use crate::common::{get, get_text, packhorse, succeed};
use packhorse_certs::Authority;
use packhorse_test_support::{BrokerProcess, Log, ReservedPort};
use rustix::process::Signal;
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

/// A process of node `a` that does not hold it.
struct Standby {
    _process: BrokerProcess,
    url: String,
}

impl Standby {
    fn start(mut serve: Command) -> Standby {
        let http = ReservedPort::any();
        serve.arg("--http").arg(http.address().to_string());
        let standby = Standby {
            _process: BrokerProcess::spawn(&mut serve, Log::Inherit).unwrap(),
            url: format!("http://{}", http.address()),
        };
        until("the listener", || {
            TcpStream::connect(http.address()).is_ok()
        });
        standby.await_readiness("status", "standby");
        standby
    }

    fn await_readiness(&self, field: &str, value: &str) {
        until(value, || {
            get(&self.url, "/readyz?standby=ok")[field] == value
        });
    }

    fn run(&self, words: &[&str]) -> String {
        succeed(packhorse().args(words).args(["--url", &self.url]))
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_standby_takes_over_with_the_rules_and_the_certificate_that_it_has_reloaded() {
    let site = Site::new();
    let config = site.dir.path().join("packhorse.toml");
    let amqps = ReservedPort::any();
    let configure = |max_messages: u32| {
        let authority = Authority::new(site.dir.path());
        let issued = authority.server(&["127.0.0.1"]);
        let tls = format!("[tls]\ncert = {:?}\nkey = {:?}", issued.cert, issued.key);
        std::fs::write(
            &config,
            format!("{tls}\n[[address]]\nmatch = 'q'\nmax_messages = {max_messages}\n"),
        )
        .unwrap();
        authority.cert.display().to_string()
    };

    let holder = site.start();
    configure(111);
    let mut serve = site.command(&[
        "--store",
        &site.server.url(),
        "--listen-tls",
        &amqps.address().to_string(),
    ]);
    serve.arg("--config").arg(&config);
    let standby = Standby::start(serve);

    let ca_file = configure(222);
    standby.run(&["config", "reload"]);
    holder.signal(Signal::TERM);
    standby.await_readiness("status", "ready");

    standby.run(&[
        "send",
        "q",
        "text",
        "--amqp",
        &format!("amqps://{}", amqps.address()),
        "--ca-file",
        &ca_file,
    ]);
    let queue = get_text(&standby.url, "/api/v1/queues/q");
    assert!(queue.contains("\"max_messages\":222"), "{queue}");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_node_waits_while_another_runs_an_outdated_version() {
    let site = Site::new();
    let outdated = super::nodes::start(&site, "b");
    until("the holder's row", || {
        site.count("member WHERE role = 'holder'") == 1
    });
    site.server
        .query("UPDATE packhorse.member SET version = '0.3.0'");

    let mut serve = site.command(&["--store", &site.server.url()]);
    serve.arg("--set=store.adopt_after_ms=0");
    let waiting = Standby::start(serve);
    let status = waiting.run(&["status"]);
    assert!(status.contains("ALARM node-outdated"), "{status}");
    assert!(status.contains("stop all nodes"), "{status}");

    super::nodes::stop(outdated);
    until("the claim", || {
        site.count("node WHERE name = 'a' AND holder IS NOT NULL") == 1
    });
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_standby_without_its_database_is_not_ready_and_raises_an_alarm() {
    let site = Site::new();
    let _holder = site.start();
    let proxy = site.server.proxy();
    let mut serve = site.command(&["--store", &proxy.url()]);
    serve.env("PGCONNECT_TIMEOUT", "10");
    let standby = Standby::start(serve);

    proxy.set_cut(true);
    standby.await_readiness("code", "database-unavailable");
    let status = standby.run(&["status"]);
    assert!(status.contains("ALARM database-unavailable"), "{status}");
    let metrics = get_text(&standby.url, "/metrics");
    assert!(metrics.contains("packhorse_alarm{code=\"database-unavailable\"} 1"));

    proxy.set_cut(false);
    standby.await_readiness("status", "standby");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_standby_removes_a_ready_file_whose_process_id_is_now_its_own() {
    let site = Site::new();
    let _holder = site.start();
    let file = site.dir.path().join("stale.json");
    let serve = site.command(&[
        "--store",
        &site.server.url(),
        "--ready-file",
        file.to_str().unwrap(),
    ]);

    let mut shell = Command::new("sh");
    shell
        .args(["-c", r#"echo "{\"pid\": $$}" > "$0"; exec "$@""#])
        .arg(&file)
        .env("PGCONNECT_TIMEOUT", "60");
    shell
        .arg(serve.get_program())
        .args(serve.get_args())
        .current_dir(&site.dir);

    let _standby = Standby::start(shell);
    assert!(!file.exists());
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_drain_is_in_the_database_when_the_command_returns() {
    let site = Site::new();
    let broker = site.start();

    // The delay is longer than it takes to look.
    site.server.query(
        "CREATE FUNCTION public.slow() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(1); RETURN NULL; END';
         CREATE TRIGGER slow AFTER UPDATE OF draining ON packhorse.node FOR EACH ROW EXECUTE FUNCTION public.slow()",
    );

    let agent = ureq::Agent::config_builder()
        .proxy(None)
        .build()
        .new_agent();
    let url = format!("{}/api/v1/cluster/drain", broker.url());
    agent.post(&url).send_empty().unwrap();
    assert_eq!(site.count("node WHERE draining"), 1);
    agent.delete(&url).call().unwrap();
    assert_eq!(site.count("node WHERE draining"), 0);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn status_metrics_and_console_show_standbys_replicas_and_the_outbox() {
    let site = Site::new();
    let holder = site.start();
    let replica = site.server.replica();
    let url = holder.url();
    let await_metric = |line: &str| {
        until(line, || {
            get_text(&url, "/metrics").contains(&format!("\npackhorse_{line}\n"))
        })
    };
    await_metric("standbys 0");
    await_metric("database_replicas 1");
    await_metric("database_synchronous_replicas 0");

    site.server.set(
        "synchronous_standby_names",
        "ANY 1 (other, \"walreceiver\")",
    );
    let standby = Standby::start(site.command(&["--store", &site.server.url()]));
    site.server.query(
        "INSERT INTO packhorse.node (name) VALUES ('absent');
         UPDATE packhorse.meta SET outbox_node = (SELECT max(id) FROM packhorse.node);
         SELECT packhorse.add_to_outbox('q', 'text', true, NULL);
         UPDATE packhorse.outbox SET created = now() - interval '1 hour'",
    );
    await_metric("standbys 1");
    await_metric("database_synchronous_replicas 1");
    await_metric("database_replication_lag_bytes 0");
    await_metric("outbox_messages 1");

    let redundancy = &get(&url, "/api/v1/status")["redundancy"];
    assert_eq!(redundancy["holder"], holder.amqp());
    assert_eq!(redundancy["lease_ms"], 600_000);
    assert!(
        redundancy["outbox_oldest_age_ms"].as_u64() >= Some(3_600_000),
        "{redundancy}"
    );
    assert!(
        redundancy["database_bytes"].as_u64() > Some(1 << 20),
        "{redundancy}"
    );
    assert!(get_text(&url, "/").contains(redundancy["standbys"][0].as_str().unwrap()));
    until("the standby's status", || {
        standby.run(&["status"]).contains(&holder.amqp())
    });

    drop((standby, replica));
    await_metric("database_synchronous_replicas 0");
    await_metric("standbys 0");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_holder_that_has_lost_its_sessions_delivers_nothing_beside_its_successor() {
    let site = Site::new();
    let proxy = site.server.proxy();
    let holder = site.spawn(&mut site.serve_at(&["--store", &proxy.url()]));
    let standby = Standby::start(site.command(&["--store", &site.server.url()]));

    // These deliveries leave a dispatch mark that covers the other messages too.
    holder.done(&["send", "q", "text", "--count", "100"]);
    super::receive(&holder, "q", 2);
    until("the acknowledgements", || site.count("ref") == 98);

    super::runtime().block_on(async {
        let url = format!("amqp://{}", holder.amqp());
        let connection = packhorse_client::connect(url).await.unwrap();
        let session = connection.session().await.unwrap();

        // The standby finds nobody at the holder's port.
        let closed = ReservedPort::any();
        let port = closed.address().port();
        site.server.query(&format!(
            "UPDATE packhorse.member SET port = {port} WHERE role = 'holder'"
        ));
        proxy.set_cut(true);
        site.server.query(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity, packhorse.node
             WHERE application_name ~ left(holder::text, 8)",
        );
        standby.await_readiness("status", "ready");

        let consumer = session.consumer("q").await.unwrap();
        let delivery = consumer.receive_timeout(Duration::from_secs(1)).await;
        assert!(delivery.unwrap().is_none());
    });
    standby.run(&["receive", "q", "--count", "98", "--timeout", "2min"]);
}
