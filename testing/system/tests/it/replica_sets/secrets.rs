//! The replication secret is hard to guess, and can be changed without an outage.

use super::fixture::{
    FOUNDERS, Name, ReplicaSet, SECRET, SECRET_VARIABLE, await_some, await_that, isolated,
};
use super::settings::{configure, start_configured};
use crate::cluster_view::has;
use crate::common::succeed;
use packhorse_test_support::Signal;
use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::time::Duration;

const PLACEHOLDER: &str = "replace-this-with-a-long-random-string";
const NEW_SECRET: &str = "the next secret of the replica set";

#[test]
#[ignore = "needs root and ip"]
fn the_placeholder_of_the_manual_is_refused_beyond_loopback() {
    let mut set = ReplicaSet::new();

    // The member has no route to that address, even if it starts.
    let list = format!(
        "a={},b={},c=192.0.2.3:5680",
        set.listed["a"], set.listed["b"]
    );
    let mut member = set.serve_at("a", "a", &list);
    member.env(SECRET_VARIABLE, PLACEHOLDER);
    set.spawn("a", &mut isolated(&member));

    await_that("the exit", || {
        assert!(!set.log("a").contains("standby"), "the member has started");
        set.has_exited("a")
    });
    assert_eq!(set.await_exit("a"), Some(64));
    has(&set.log("a"), "replication.secret");
}

/// Returns the SHA-256 of `input`, or its HMAC if `arguments` give a key.
fn sha256(arguments: &[&str], input: &[u8]) -> Vec<u8> {
    let mut command = Command::new("openssl");
    command.args(["dgst", "-sha256", "-binary"]).args(arguments);
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(input).unwrap();

    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
    output.stdout
}

/// Returns the key that members derive from `secret`, in hexadecimal digits.
fn derive_key(secret: &str) -> String {
    let mut command = Command::new("openssl");
    command.args(["kdf", "-keylen", "32"]);
    for option in [
        "digest:SHA256",
        "iter:100000",
        "salt:packhorse replica set",
        &format!("pass:{secret}"),
    ] {
        command.args(["-kdfopt", option]);
    }
    succeed(command.arg("PBKDF2")).trim().replace(':', "")
}

/// What a listener without the secret learns from a member that dials it.
struct Proof {
    signed: Vec<u8>,
    signature: Vec<u8>,
}

/// Answers as the member `name`, up to the dialer's proof. docs/formats/replica-sets.md has the steps.
fn read_proof(mut socket: TcpStream, name: Name) -> std::io::Result<Proof> {
    socket.set_nonblocking(false)?;
    socket.set_read_timeout(Some(Duration::from_secs(10)))?;
    let mut preamble = [0; 10];
    socket.read_exact(&mut preamble)?;

    let greeting = [&sha256(&[], name.as_bytes())[..16], &[7; 16]].concat();
    socket.write_all(&[&preamble[..8], &greeting].concat())?;

    let mut answer = [0; 48];
    socket.read_exact(&mut answer)?;
    socket.write_all(&[0; 32])?;

    let (nonce, signature) = answer.split_at(16);
    let channel_binding = [0; 32];
    Ok(Proof {
        signed: [b"dialer", &preamble[..], &channel_binding, &greeting, nonce].concat(),
        signature: signature.into(),
    })
}

#[test]
#[ignore = "needs openssl"]
fn a_stranger_at_the_address_of_a_member_gets_only_proofs_with_a_slowly_derived_key() {
    let mut set = ReplicaSet::new();
    let stranger = TcpListener::bind(set.listed["b"]).unwrap();
    stranger.set_nonblocking(true).unwrap();
    set.start("a");
    let derived_key = format!("hexkey:{}", derive_key(SECRET));

    // A refusal must not make the member try a weaker proof.
    for _ in 0..4 {
        let proof = await_some("a proof", || {
            let (socket, _) = stranger.accept().ok()?;
            read_proof(socket, "b").ok()
        });
        let is_keyed_with_secret = proof.signature == sha256(&["-hmac", SECRET], &proof.signed);
        assert!(
            !is_keyed_with_secret,
            "one HMAC tests a guess of the secret"
        );

        let expected = sha256(&["-mac", "HMAC", "-macopt", &derived_key], &proof.signed);
        assert_eq!(proof.signature, expected);
    }
}

fn with_only(secret: &str) -> String {
    format!("replication.secret = '{secret}'\n")
}

#[test]
fn the_secret_changes_member_by_member_without_an_outage() {
    let mut set = ReplicaSet::new();
    for name in FOUNDERS {
        configure(&set, name, &with_only(SECRET));
        start_configured(&mut set, name);
    }
    set.hand_over_to("a");
    let term = set.report("a")["term"].clone();

    // "c" restarts while the others know only the old secret.
    let both = format!(
        "{}replication.previous_secret_file = 'previous'\n",
        with_only(NEW_SECRET)
    );
    for name in FOUNDERS {
        fs::write(set.home(name).join("previous"), SECRET).unwrap();
    }
    configure(&set, "c", &both);
    set.terminate("c");
    start_configured(&mut set, "c");
    await_that("the return of the member", || {
        assert!(!set.has_exited("c"), "the member has exited");
        set.is_ready("c")
    });
    set.send("c", "mixed");

    for name in ["a", "b"] {
        configure(&set, name, &both);
    }
    set.done("b", "config reload");
    set.send("b", "both");

    for name in FOUNDERS {
        configure(&set, name, &with_only(NEW_SECRET));
    }
    set.done("c", "config reload");
    set.terminate("b");
    start_configured(&mut set, "b");
    assert_eq!(set.await_healthy(), "a");
    set.assert_orders("b", &["mixed", "both"]);
    assert_eq!(set.report("a")["term"], term);

    // The old secret no longer admits a member.
    set.terminate("c");
    configure(&set, "c", &with_only(SECRET));
    start_configured(&mut set, "c");
    set.await_alarm("a", "replica-degraded", "another replication.secret");
    assert!(!set.takes_clients("c"));

    // A secret that nobody accepts can be corrected at once.
    set.await_alarm("c", "replica-no-majority", "another replication.secret");
    configure(&set, "c", &with_only(NEW_SECRET));
    set.signal("c", Signal::HUP);
    set.await_healthy();
}

#[test]
fn a_leader_that_completes_a_change_of_the_secret_alone_is_cut_off() {
    let mut set = ReplicaSet::new();
    for name in FOUNDERS {
        configure(&set, name, &with_only(SECRET));
        start_configured(&mut set, name);
    }
    set.await_healthy();
    set.hand_over_to("a");

    let both = format!(
        "{}replication.previous_secret = '{SECRET}'\n",
        with_only(NEW_SECRET)
    );
    configure(&set, "a", &both);
    set.done("a", "config reload");
    configure(&set, "a", &with_only(NEW_SECRET));
    set.signal("a", Signal::HUP);

    set.await_alarm("a", "replica-no-majority", "another replication.secret");
    await_that("the refusal of clients", || !set.takes_clients("a"));
    await_that("a take-over", || {
        set.takes_clients("b") && set.report("b")["leader"] != "a"
    });
    set.send("b", "served");
}

#[test]
fn a_reload_that_drops_the_secret_in_force_is_refused() {
    let mut set = ReplicaSet::new();
    for name in FOUNDERS {
        configure(&set, name, &with_only(SECRET));
        start_configured(&mut set, name);
    }
    let leader = set.await_healthy();

    configure(&set, leader, &with_only(NEW_SECRET));
    let output = set.run(leader, "config reload");
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    has(
        &String::from_utf8_lossy(&output.stderr),
        "replication.previous_secret",
    );

    // The former leader needs its secret to rejoin.
    let successor = set.others(leader)[0];
    set.hand_over_to(successor);
    set.send(leader, "served");
}
