//! The settings that are in force outlast a change of leader, and are reloaded and compared across
//! the set.

use super::fixture::{
    FOUNDERS, Name, ReplicaSet, SECRET, SECRET_VARIABLE, await_that, names_member,
};
use packhorse_certs::{Authority, Issued};
use packhorse_test_support::{ReservedPort, Signal, Wait};
use std::fs;
use std::time::Duration;

const DIFFER: &str = "replica-settings-differ";

/// Replaces a member's configuration file.
pub(super) fn configure(set: &ReplicaSet, name: Name, text: &str) {
    fs::write(set.home(name).join("packhorse.toml"), text).unwrap();
}

/// Starts a member whose configuration file has its secret.
pub(super) fn start_configured(set: &mut ReplicaSet, name: Name) {
    let mut command = set.serve(name);
    command
        .env_remove(SECRET_VARIABLE)
        .current_dir(set.home(name))
        .arg("--config=packhorse.toml");
    set.spawn(name, &mut command);
}

fn install_certificate(set: &ReplicaSet, name: Name, issued: &Issued) {
    fs::copy(&issued.cert, set.home(name).join("cert.pem")).unwrap();
    fs::copy(&issued.key, set.home(name).join("key.pem")).unwrap();
}

/// Starts the founders with a secret and a certificate in files. Returns their ports for AMQP over TLS.
fn start_with_files(set: &mut ReplicaSet, ca: &Authority) -> [ReservedPort; 3] {
    let issued = ca.server(&["127.0.0.1"]);
    FOUNDERS.map(|name| {
        let port = ReservedPort::any();
        let text = format!(
            "replication.secret_file = 'secret'\ntls.cert = 'cert.pem'\ntls.key = 'key.pem'\namqp.listen_tls = '{}'\n",
            port.address()
        );
        configure(set, name, &text);
        fs::write(set.home(name).join("secret"), SECRET).unwrap();
        install_certificate(set, name, &issued);

        start_configured(set, name);
        port
    })
}

/// Hands over from `leader`, which must go on as a follower.
#[track_caller]
fn hand_over_and_survive(set: &mut ReplicaSet, leader: Name, successor: Name) {
    set.done(successor, &format!("replica hand-over --to {successor}"));
    await_that("the return of the former leader", || {
        assert!(!set.has_exited(leader), "member {leader} has exited");
        set.report(leader)["leader"] == successor
    });
    assert_eq!(set.await_healthy(), successor);
}

#[test]
fn a_former_leader_keeps_its_settings_although_the_files_are_broken() {
    let mut set = ReplicaSet::new();
    let ca = Authority::new(set.dir());
    let tls_ports = start_with_files(&mut set, &ca);
    set.hand_over_to("a");

    for name in FOUNDERS {
        configure(&set, name, "tls.kee = 'key.pem'");
        fs::write(set.home(name).join("cert.pem"), "garbage").unwrap();
        for file in ["secret", "key.pem"] {
            fs::remove_file(set.home(name).join(file)).unwrap();
        }
    }
    assert_eq!(set.run("a", "config reload").status.code(), Some(1));

    hand_over_and_survive(&mut set, "a", "b");
    hand_over_and_survive(&mut set, "b", "a");

    for (name, port) in FOUNDERS.into_iter().zip(&tls_ports) {
        let url = format!("amqps://{}", port.address());
        let ca_file = ca.cert.display();
        set.done(
            name,
            &format!("send orders {name} --amqp {url} --ca-file {ca_file}"),
        );
    }
    set.assert_orders("a", &FOUNDERS);
}

#[test]
fn sighup_at_any_moment_of_a_hand_over_does_not_end_the_former_leader() {
    let mut set = ReplicaSet::new();
    let leader = set.start_all();
    let successor = set.others(leader)[0];
    let earlier_log = set.log(leader).len();

    let _hand_over = set.begin(successor, &format!("replica hand-over --to {successor}"));
    let has_returned = Wait::up_to(Duration::from_secs(120)).every_ms(2).until(|| {
        assert!(!set.has_exited(leader), "the former leader has exited");
        set.signal(leader, Signal::HUP);
        set.log(leader)[earlier_log..].contains("standby http=")
    });

    assert!(has_returned);
    assert_eq!(set.await_healthy(), successor);
}

/// Returns when the certificate that a member has loaded expires, in seconds since 1970.
fn certificate_expiry(set: &ReplicaSet, name: Name) -> String {
    let (_, metrics) = set.request(name, "/metrics").unwrap();
    let metric = "packhorse_tls_certificate_expiry_timestamp_seconds ";
    let value = metrics.lines().find_map(|line| line.strip_prefix(metric));
    value.expect(&metrics).into()
}

#[test]
fn a_reload_reaches_all_members_or_names_those_that_it_has_missed() {
    const START_OF_2098: &str = "4039372800";

    let mut set = ReplicaSet::new();
    let ca = Authority::new(set.dir());
    let _tls_ports = start_with_files(&mut set, &ca);
    set.hand_over_to("a");

    let renewed = ca.server_until(&["127.0.0.1"], 2098);
    for name in FOUNDERS {
        install_certificate(&set, name, &renewed);
    }
    set.done("b", "config reload");
    for name in FOUNDERS {
        assert_eq!(
            certificate_expiry(&set, name),
            START_OF_2098,
            "member {name}"
        );
    }

    configure(&set, "b", "tls.kee = 'key.pem'");
    set.kill("c");
    let output = set.run("a", "config reload");
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let error = String::from_utf8(output.stderr).unwrap();
    assert!(
        names_member(&error, "b") && error.contains("tls.kee"),
        "{error}"
    );
    assert!(names_member(&error, "c"), "{error}");
}

#[test]
fn an_alarm_names_the_tables_and_settings_that_differ_also_after_a_reload() {
    let mut set = ReplicaSet::new();
    let common = format!("replication.secret = '{SECRET}'\n");
    let retention = |time: &str| format!("[[address]]\nmatch = 'orders'\nretain_ms = '{time}'\n");
    let equal = format!("{common}{}", retention("1h"));
    configure(&set, "a", &equal);
    configure(&set, "b", &equal);
    configure(&set, "c", &format!("{common}{}", retention("2h")));
    for name in FOUNDERS {
        start_configured(&mut set, name);
    }
    set.await_healthy();

    for name in FOUNDERS {
        set.await_alarm(name, DIFFER, "[[address]]");
    }

    let group = format!("{equal}[[group]]\nname = 'ops'\nrole = 'admin'\n");
    let origins = format!("http.allowed_origins = ['https://console.test']\n{equal}");
    for (text, subject) in [(group, "[[group]]"), (origins, "http.allowed_origins")] {
        configure(&set, "c", &text);
        set.signal("c", Signal::HUP);
        for name in FOUNDERS {
            let alarm = set.await_alarm(name, DIFFER, subject);
            assert!(!alarm.contains("[[address]]"), "{alarm}");
        }
    }

    configure(&set, "c", &equal);
    set.signal("c", Signal::HUP);
    for name in FOUNDERS {
        await_that("the end of the alarm", || !set.has_alarm(name, DIFFER));
    }
}
