//! Selectors and last values on the real binary.

use crate::common::Broker;
use crate::manual::{Block, blocks, words};

#[test]
fn the_guide_prints_what_it_says_with_a_kill_after_each_command() {
    let dir = tempfile::tempdir().unwrap();
    let mut printed = String::new();
    for block in blocks(include_str!("../../../../docs/guides/matching.md")) {
        match block {
            Block::Typed(lines) => {
                for words in lines.iter().map(|line| words(line)) {
                    let broker = Broker::start(dir.path(), &[]);
                    printed = broker.done(&Vec::from_iter(words[1..].iter().map(String::as_str)));
                    broker.kill();
                }
            }
            Block::Printed(expected) => assert_eq!(printed.trim_end(), expected),
        }
    }
}

#[test]
fn send_sets_the_group_and_the_correlation_id() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &[]);
    broker.done(&["send", "q", "other"]);
    broker.done_line("send q wanted --group g --correlation-id 7");
    let selector = "JMSXGroupID = 'g' AND JMSCorrelationID = '7'";
    assert_eq!(
        broker.done(&["receive", "q?exclusive=true", "--selector", selector]),
        "wanted\n"
    );
}
