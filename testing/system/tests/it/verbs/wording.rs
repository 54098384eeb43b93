//! Errors and command output use plain technical English.

use crate::common::Broker;
use std::io::{Read, Write};
use std::net::TcpStream;

#[test]
fn an_idle_connection_is_told_how_long_it_was_silent() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &["--set", "limits.idle_timeout_ms=2000"]);
    let mut socket = TcpStream::connect(broker.amqp()).unwrap();
    // The protocol header, and an open frame with the container id "c".
    socket
        .write_all(b"AMQP\0\x01\0\0\0\0\0\x11\x02\0\0\0\0\x53\x10\xc0\x04\x01\xa1\x01c")
        .unwrap();
    let mut received = Vec::new();
    socket.read_to_end(&mut received).unwrap();
    let text = String::from_utf8_lossy(&received);
    assert!(
        text.contains("idle timeout: no frame received for 4000 ms"),
        "{text}"
    );
}

#[test]
fn a_refused_login_gives_the_reason_in_words() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(
        dir.path(),
        &["--set", "auth.admin_password=a long password"],
    );
    let output = broker.run(&[
        "send",
        "q",
        "text",
        "--user",
        "admin",
        "--password",
        "wrong",
    ]);
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(
        text.contains("the broker refused the login: authentication failed"),
        "{text}"
    );
}

#[tokio::test]
async fn a_branch_says_which_of_its_messages_are_not_persistent() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &[]);
    let options =
        packhorse_client::ConnectOptions::new(format!("amqp://{}", broker.amqp())).unwrap();
    let connection = options.connect().await.unwrap();
    let session = connection.xa_session().await.unwrap();
    let xid = packhorse_client::Xid::new(1, [0xaa], [0xbb]).unwrap();
    session.start(&xid).await.unwrap();
    let message = packhorse_client::Message::new("text").with_durable(false);
    session
        .producer("q")
        .await
        .unwrap()
        .send(message)
        .await
        .unwrap();
    session.end(&xid).await.unwrap();
    session.prepare(&xid).await.unwrap();
    let shown = broker.done(&["tx", "show", "1:aa:bb"]);
    assert!(
        shown.contains("1 of these messages would not survive a broker restart"),
        "{shown}"
    );
}
