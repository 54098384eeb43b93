//! The launcher against the real binary.

use packhorse_test_support::{
    BrokerProcess, HANG_TIMEOUT, Log, ReservedPort, Signal, read_ready_file, serve, until,
};
use rustix::process::{Pid, test_kill_process};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const SHORT: Duration = Duration::from_millis(20);

fn spawn(dir: &Path, command: &mut Command) -> BrokerProcess {
    BrokerProcess::spawn(command, Log::File(dir.join("log"))).unwrap()
}

#[test]
fn a_restart_keeps_the_reserved_port_and_the_log_and_renews_the_ready_file() {
    let dir = tempfile::tempdir().unwrap();
    let port = ReservedPort::any();
    let ready_file = dir.path().join("ready.json");
    let mut command = serve(dir.path(), &["--listen", &port.address().to_string()]);
    command.arg("--ready-file").arg(&ready_file);

    let mut first = spawn(dir.path(), &mut command);
    first.wait_ready(HANG_TIMEOUT).unwrap();
    until("the log", || first.log().contains("ready amqp="));
    first.kill().unwrap();

    let mut second = spawn(dir.path(), &mut command);
    second.wait_ready(HANG_TIMEOUT).unwrap();
    assert_eq!(read_ready_file(&ready_file).unwrap()["pid"], second.pid());
    TcpStream::connect(port.address()).unwrap();

    assert!(second.stop(HANG_TIMEOUT).unwrap().success());
    assert_eq!(second.log().matches("ready amqp=").count(), 2);
}

#[test]
fn a_refused_start_reports_the_exit_code_and_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let mut broker = spawn(dir.path(), &mut serve(dir.path(), &["--set", "no.such=1"]));

    let error = broker.wait_ready(HANG_TIMEOUT).unwrap_err();
    assert!(error.contains("no.such"), "{error}");
    assert_eq!(broker.exit_status().unwrap().code(), Some(64));
}

#[test]
fn waits_for_a_hung_process_time_out() {
    let mut hung = BrokerProcess::spawn(Command::new("sleep").arg("600"), Log::Discard).unwrap();

    assert!(hung.wait_ready(SHORT).unwrap_err().contains("timed out"));
    assert!(hung.wait_exit(SHORT).unwrap_err().contains("not exited"));
}

#[test]
fn a_drop_kills_and_reaps_even_a_paused_broker() {
    let dir = tempfile::tempdir().unwrap();
    let mut broker = spawn(dir.path(), &mut serve(dir.path(), &[]));
    broker.wait_ready(HANG_TIMEOUT).unwrap();
    broker.signal(Signal::STOP).unwrap();
    let pid = Pid::from_child(broker.child_mut());

    drop(broker);
    assert_eq!(test_kill_process(pid), Err(rustix::io::Errno::SRCH));
}
