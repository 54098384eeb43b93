//! Checks the manual against the binary: runs its walkthroughs, and compares their output and the documented defaults.

use crate::common::{Broker, packhorse, succeed};
use crate::in_doubt::get;
use rustix::process::Signal;
use serde_json::Value;
use std::collections::BTreeMap;
use std::process::Command;

const CONFIGURATION: &str = include_str!("../../../../docs/reference/configuration.md");
const IN_DOUBT: &str = include_str!("../../../../docs/operations/in-doubt.md");
const TOUR: &str = include_str!("../../../../docs/getting-started/tour.md");

/// A block of the page: what is typed, or what is printed.
pub(crate) enum Block {
    Typed(Vec<String>),
    Printed(String),
}

pub(crate) fn blocks(page: &str) -> Vec<Block> {
    let mut blocks = Vec::new();
    let mut lines = page.lines();
    while let Some(line) = lines.next() {
        let Some(language) = line.strip_prefix("```") else {
            continue;
        };

        let inside: Vec<String> = lines
            .by_ref()
            .take_while(|line| *line != "```")
            .map(str::to_string)
            .collect();
        match language {
            "sh" => blocks.push(Block::Typed(inside)),
            "text" => blocks.push(Block::Printed(inside.join("\n"))),
            "python" | "toml" => {}
            other => panic!("a block of {other}"),
        }
    }
    blocks
}

/// Words of a command line, as a shell splits them.
pub(crate) fn words(line: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;

    for c in line.chars() {
        match (c, quote) {
            ('"' | '\'', None) => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (c, Some(q)) if c == q => quote = None,
            (' ', None) => words.extend(word.take()),
            (c, _) => word.get_or_insert_default().push(c),
        }
    }

    words.extend(word);
    words
}

/// A text without what is another each time: ages, instants, the process's number, and the spaces of columns.
pub(crate) fn plain(text: &str) -> Vec<Vec<String>> {
    let mut lines = Vec::new();
    for line in text.lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        if !words.is_empty() {
            let masked = (0..words.len()).map(|index| mask(&words, index).to_string());
            lines.push(masked.collect());
        }
    }
    lines
}

/// Returns the word at `index`, or a placeholder if it differs from run to run.
fn mask<'a>(words: &[&'a str], index: usize) -> &'a str {
    let word = words[index];
    let next = words.get(index + 1).copied();
    let is_number = word.parse::<u64>().is_ok();

    if is_number && matches!(next, Some("s" | "min" | "h")) {
        "AGE"
    } else if word.starts_with("packhorse-prepare-") || word.starts_with("\"packhorse-send-") {
        "CLIENT"
    } else if word.starts_with("127.0.0.1:") && next == Some("over") {
        "PEER"
    } else if is_number && next == Some("from") && words[..index].ends_with(&["connection"]) {
        "CONNECTION"
    } else if [20, 24].contains(&word.len()) && word.ends_with('Z') && word.contains('-') {
        "INSTANT"
    } else {
        word
    }
}

/// Runs the shell blocks of a page on free ports. Returns the number of lines run and the output of the last block.
pub(crate) fn walk(page: &str, shards: &str) -> (usize, String) {
    let dir = tempfile::tempdir().unwrap();
    let mut broker = None;
    let mut printed = String::new();
    let mut run = 0;

    for block in blocks(page) {
        match block {
            Block::Typed(lines) => {
                printed.clear();
                run += lines.len();
                for line in lines {
                    match line.as_str() {
                        "packhorse serve 2>> broker.log & broker=$!" => {
                            broker = Some(Broker::start(dir.path(), &["--shards", shards]));
                        }
                        // `Broker::start` has waited already.
                        "until packhorse queue list &> /dev/null; do sleep 0.2; done" => {}
                        "kill -9 $broker; wait $broker" => broker.take().unwrap().kill(),
                        "kill $broker; wait $broker" => {
                            let broker = broker.take().unwrap();
                            broker.signal(Signal::TERM);
                            assert_eq!(broker.wait(), Some(0));
                        }
                        line => printed += &run_client(broker.as_ref().unwrap(), line),
                    }
                }
            }
            Block::Printed(text) => assert_eq!(
                plain(&printed),
                plain(&text),
                "with {shards} shards\n{printed}"
            ),
        }
    }
    (run, printed)
}

fn run_client(broker: &Broker, line: &str) -> String {
    if let Some(rest) = line.strip_prefix("packhorse ") {
        broker.done(&words(rest).iter().map(String::as_str).collect::<Vec<_>>())
    } else if let Some(path) = line.strip_prefix("curl -s http://127.0.0.1:8672") {
        get(&broker.http(), path)
    } else {
        panic!("the test cannot run this line: {line}");
    }
}

#[test]
fn the_tour_prints_what_it_shows() {
    let (run, _) = walk(TOUR, "1");
    assert!(run >= 10, "the page has {run} command lines only");
}

#[test]
fn the_troubleshooting_guide_prints_what_it_shows() {
    let (run, _) = walk(
        include_str!("../../../../docs/operations/troubleshooting.md"),
        "2",
    );
    assert!(run >= 10, "the page has {run} command lines only");
}

#[test]
fn the_guide_to_retention_prints_what_it_shows() {
    let (run, _) = walk(include_str!("../../../../docs/guides/retention.md"), "2");
    assert!(run >= 10, "the page has {run} command lines only");
}

#[test]
fn the_guide_to_topics_prints_what_it_shows() {
    let (run, metrics) = walk(include_str!("../../../../docs/guides/topics.md"), "2");
    assert!(run >= 10, "the page has {run} command lines only");
    for line in [
        "packhorse_topics 1",
        "packhorse_topic_published_total{topic=\"prices.eu\"} 1",
    ] {
        assert!(
            metrics.lines().any(|metric| metric == line),
            "{line}: {metrics}"
        );
    }
}

#[test]
fn the_page_for_operators_is_true() {
    for shards in ["1", "2"] {
        let (run, printed) = walk(IN_DOUBT, shards);
        assert!(run >= 15, "the page has {run} command lines only");

        let metrics = IN_DOUBT.split("`packhorse_").skip(1);
        for (name, _) in metrics.filter_map(|text| text.split_once(['`', '{'])) {
            let alarm = name == "alarm";
            assert!(
                alarm || printed.contains(&format!("\npackhorse_{name} ")),
                "no metric packhorse_{name}"
            );
        }
    }
}

fn settings(mut command: Command) -> BTreeMap<String, Value> {
    let shown: Value = succeed(command.args(["config", "show", "--json"]))
        .parse()
        .unwrap();

    let mut settings = BTreeMap::new();
    for setting in shown["settings"].as_array().unwrap() {
        let name = setting["name"].as_str().unwrap();
        settings.insert(name.to_string(), setting["value"].clone());
    }
    settings
}

#[test]
fn the_reference_pages_are_current() {
    for (subject, page) in [
        ("cli", include_str!("../../../../docs/reference/cli.md")),
        ("settings", CONFIGURATION),
        (
            "metrics",
            include_str!("../../../../docs/reference/metrics.md"),
        ),
        ("http", include_str!("../../../../docs/reference/http.md")),
    ] {
        let generated = packhorse()
            .args(["reference", subject])
            .output()
            .unwrap()
            .stdout;
        let (_, committed) = page.split_once("-->\n").unwrap();
        assert!(
            committed.as_bytes() == generated,
            "the {subject} reference is outdated: run `cargo xtask codegen`"
        );
    }
}

/// Every setting is documented, and setting each one to its documented default changes nothing.
#[test]
fn what_is_said_of_settings_is_so() {
    let documented: BTreeMap<&str, &str> = CONFIGURATION
        .lines()
        .filter_map(|line| line.strip_prefix("| `")?.split_once("` | "))
        .collect();
    let defaults = settings(packhorse());
    assert_eq!(
        Vec::from_iter(documented.keys()),
        Vec::from_iter(defaults.keys())
    );

    let mut command = packhorse();
    for (name, cells) in documented {
        if let Some(quoted) = cells.strip_prefix('`')
            && let Some((default, _)) = quoted.split_once('`')
        {
            let variable = format!("PACKHORSE_{}", name.replace('.', "__").to_uppercase());
            command.env(variable, default);
        } else {
            let unset = cells.starts_with("none ")
                && [Value::from(""), Value::Array(Vec::new())].contains(&defaults[name]);
            assert!(
                unset || name == "broker.shards",
                "{name} has no documented default"
            );
        }
    }
    assert_eq!(settings(command), defaults);
}

#[test]
fn uncommenting_the_configuration_template_changes_nothing() {
    let template = succeed(packhorse().args(["config", "template"]));
    // A setting follows its `#` at once, and a comment after a space.
    let lines: Vec<&str> = template
        .lines()
        .filter_map(|line| line.strip_prefix('#'))
        .filter(|rest| !rest.starts_with(' '))
        .collect();
    let defaults = settings(packhorse());
    assert_eq!(lines.len(), defaults.len());

    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, lines.join("\n")).unwrap();
    let mut command = packhorse();
    command.env("PACKHORSE_CONFIG", file.path());
    assert_eq!(settings(command), defaults);
}
