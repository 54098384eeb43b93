//! Tests the `planted` command with a fault that is detected, one that is not detected in time, and an unknown name.

use std::process::Command;

/// Runs the command. Returns whether it succeeded, and its output.
fn planted(arguments: &[&str]) -> (bool, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_packhorse-sim"));
    let output = command
        .arg("planted")
        .args(arguments)
        .output()
        .expect("the simulator runs");
    let text = [output.stdout, output.stderr].concat();
    (
        output.status.success(),
        String::from_utf8(text).expect("it prints text"),
    )
}

#[test]
fn a_fault_is_found_and_the_control_is_clean() {
    let (passed, text) = planted(&["--seeds", "3", "swap-messages", "none"]);
    assert!(passed, "{text}");
    assert!(
        text.lines()
            .any(|line| line.starts_with("swap-messages") && line.contains("I5 order")),
        "{text}"
    );
    assert!(
        text.lines()
            .any(|line| line.starts_with("none") && line.ends_with("0 violations")),
        "{text}"
    );
    assert!(text.ends_with("2 passed, 0 failed, 0 skipped\n"), "{text}");
}

#[test]
fn a_fault_that_is_not_found_in_time_fails() {
    let (passed, text) = planted(&["--seeds", "0", "swap-messages"]);
    assert!(
        !passed && text.ends_with("0 passed, 1 failed, 0 skipped\n"),
        "{text}"
    );
}

#[test]
fn a_fault_that_does_not_exist_fails() {
    let (passed, text) = planted(&["swap-messages", "swap"]);
    assert!(!passed && text.contains("there is no fault swap"), "{text}");
}
