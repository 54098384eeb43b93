//! Compares the selector engine with Artemis's library on generated selectors and messages.
//!
//! Artemis departs from some rules of Jakarta Messaging 3.1, section 3.8.1. A difference is explained if it disappears
//! when Artemis gets the selector rewritten to spell out what those rules require.

mod generator;

use crate::client::Recipe;
use generator::{RULES, generate};
use packhorse_selector::{Selector, SyntaxError};
use std::error::Error;
use std::process::{Command, Stdio};

const CASES: u64 = 10_000;

/// Prints the results and returns whether every difference is explained. `java` is the recipe of the Java client.
pub(crate) fn compare(java: &Recipe) -> Result<bool, Box<dyn Error>> {
    let mut differing = (0..CASES)
        .map(|seed| Ok((seed, our_result(seed)?)))
        .collect::<Result<Vec<_>, SyntaxError>>()?;
    for explicit in (0..=RULES.len()).map(|count| &RULES[..count]) {
        let cases = differing.iter().map(|(seed, _)| generate(*seed, explicit));
        let output = ask_artemis(
            java,
            &cases
                .map(|(message, selector)| format!("{selector}{message}\n"))
                .collect::<String>(),
        )?;

        let mut results = output.lines();
        let agreeing = differing
            .extract_if(.., |(_, ours)| results.next() == Some(ours))
            .count();
        println!(
            "{agreeing:>6} {}",
            explicit.last().map_or("agree".into(), |rule| format!(
                "differ by the rule {rule:?}"
            ))
        );
    }

    for (seed, ours) in &differing {
        let (message, selector) = generate(*seed, &[]);
        println!("FAILED: only Packhorse gives {ours} for {selector} on{message}");
    }

    let failed = differing.len();
    println!("{CASES} selectors, {failed} unexplained differences");
    println!(
        "{} passed, {} failed, 0 skipped",
        u8::from(failed == 0),
        u8::from(failed > 0)
    );
    Ok(failed == 0)
}

fn our_result(seed: u64) -> Result<&'static str, SyntaxError> {
    let (message, text) = generate(seed, &[]);
    let holds = |text: &str| Selector::parse(text).map(|selector| selector.matches(&message));
    Ok(match (holds(&text)?, holds(&format!("NOT ({text})"))?) {
        (true, _) => "true",
        (_, true) => "false",
        _ => "null",
    })
}

/// Returns a line of output for each line of input.
fn ask_artemis(java: &Recipe, lines: &str) -> Result<String, Box<dyn Error>> {
    let input = tempfile::NamedTempFile::new()?;
    std::fs::write(&input, lines)?;
    let (_main_class, options) = java
        .arguments
        .split_last()
        .ok_or("the Java recipe has no main class")?;
    let output = Command::new(&java.program)
        .args(options)
        .arg("SelectorReference")
        .arg(input.path())
        .stderr(Stdio::inherit())
        .output()?;
    if !output.status.success() {
        return Err(format!("SelectorReference failed: {}", output.status).into());
    }
    Ok(String::from_utf8(output.stdout)?)
}
