//! Limits on the size of types and front ends, so that state keeps an owner and protocols share one session layer.
//!
//! The sources are formatted by rustfmt, so indentation tells an `impl` block and its methods apart. Calls are matched
//! by name, which can only overestimate what a front end uses.

use super::{Finding, Tree};
use std::collections::{BTreeMap, BTreeSet};

const MAX_METHODS: usize = 100;
const MAX_CALLS: usize = 30;
const MAX_STOMP_LINES: usize = 1_099;

const BROKER: &str = "core/broker/src/";
const FRONT_ENDS: [&str; 5] = ["amqp091", "amqp10", "artemis", "openwire", "stomp"];
/// The modules that front ends call.
const LAYER_BELOW: [&str; 2] = ["session", "links"];

/// Types whose fields only their own file may use, each with that file and the usual name of a variable of the type.
const SEALED: [(&str, &str, &str); 3] = [
    ("Queue", "core/queue/src/queue.rs", "queue"),
    ("QueueSet", "core/broker/src/queues.rs", "queues"),
    ("Log", "core/journal/src/log.rs", "log"),
];

/// A function in an inherent `impl` block.
#[derive(Debug, PartialEq, Eq)]
struct Method<'a> {
    owner: &'a str,
    name: &'a str,
    /// Other modules of the crate can call it.
    is_shared: bool,
}

/// The path and text of each source file, without its unit tests.
type Sources = Vec<(String, String)>;

pub(super) fn check(tree: &Tree<'_>) -> Result<Vec<Finding>, String> {
    let sources = read(tree)?;
    let mut findings = Vec::new();
    for ((place, owner), count) in count_methods(&sources).into_iter().filter(|(_, count)| *count > MAX_METHODS) {
        let what = format!("`{owner}` has {count} methods, and the limit is {MAX_METHODS}");
        findings.push(Finding::new(place, what, "Give a part of its state an owner of its own."));
    }
    for front_end in FRONT_ENDS {
        let calls = calls_below(&sources, front_end);
        if calls.len() > MAX_CALLS {
            let what = format!("calls {} methods below it, and the limit is {MAX_CALLS}: {calls:?}", calls.len());
            findings.push(Finding::new(folder(front_end), what, "Move what is not protocol into `session`."));
        }
    }
    let lines = stomp_lines(tree)?;
    if lines > MAX_STOMP_LINES {
        let what = format!("has {lines} lines, and the limit is {MAX_STOMP_LINES}");
        findings.push(Finding::new(folder("stomp"), what, "Move what is not protocol into `session`."));
    }
    findings.extend(SEALED.into_iter().flat_map(|sealed| check_sealed(&sources, sealed)));
    Ok(findings)
}

/// Returns the current figures as lines of text.
pub(super) fn report(tree: &Tree<'_>) -> Result<String, String> {
    let sources = read(tree)?;
    let mut largest = Vec::from_iter(count_methods(&sources));
    largest.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    let largest: Vec<_> =
        largest.iter().take(5).map(|((at, owner), count)| format!("{owner} ({at}) {count}")).collect();
    let calls = FRONT_ENDS.map(|front_end| format!("{front_end} {}", calls_below(&sources, front_end).len()));
    Ok(format!(
        "most methods: {}\nmethods that each front end calls: {}\nlines of the STOMP front end: {}\n",
        largest.join(", "),
        calls.join(", "),
        stomp_lines(tree)?
    ))
}

fn read(tree: &Tree<'_>) -> Result<Sources, String> {
    let files = tree.ending(".rs").filter(|file| file.contains("/src/") && !file.contains("/tests"));
    let without_tests = |text: String| text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default().to_owned();
    files.map(|file| Ok((file.to_owned(), without_tests(tree.read(file)?)))).collect()
}

fn folder(front_end: &str) -> String {
    format!("{BROKER}frontend/{front_end}")
}

fn stomp_lines(tree: &Tree<'_>) -> Result<usize, String> {
    let files = tree.ending(".rs").filter(|file| file.starts_with(&folder("stomp")));
    files.map(|file| Ok(tree.read(file)?.lines().count())).sum()
}

/// Counts the methods of each type. Types of one name count as one within a crate, or within a front end.
fn count_methods(sources: &Sources) -> BTreeMap<(String, &str), usize> {
    let mut counts = BTreeMap::new();
    for (file, text) in sources {
        let front_end = FRONT_ENDS.map(folder).into_iter().find(|folder| file.starts_with(folder));
        let place = front_end.unwrap_or_else(|| file.split("/src/").next().unwrap_or_default().to_owned());
        methods(text).for_each(|method| *counts.entry((place.clone(), method.owner)).or_default() += 1);
    }
    counts
}

fn calls_below<'a>(sources: &'a Sources, front_end: &str) -> BTreeSet<&'a str> {
    let under =
        |prefix: String| sources.iter().filter(move |(file, _)| file.starts_with(&prefix)).map(|(_, text)| text);
    let below =
        LAYER_BELOW.into_iter().flat_map(|module| under(format!("{BROKER}{module}"))).flat_map(|it| methods(it));
    let code: Vec<_> = under(folder(front_end)).flat_map(|text| code_lines(text)).collect();
    let is_called = |Method { owner, name, .. }: &Method<'_>| {
        let (by_value, by_path) = (format!(".{name}("), format!("{owner}::{name}"));
        let has_path = |line: &str| line.split(&by_path).skip(1).any(|rest| identifier(rest).is_empty());
        code.iter().any(|line| line.contains(&by_value) || has_path(line))
    };
    below.filter(|method| method.is_shared && is_called(method)).map(|method| method.name).collect()
}

/// Rust lets child modules use private fields, so this also looks for an `impl` or a pattern in another file.
fn check_sealed(sources: &Sources, (owner, home, variable): (&str, &str, &str)) -> Vec<Finding> {
    let remedy = "Give the state an owner, and let that borrow what it needs.";
    let home_text = sources.iter().find(|(file, _)| file == home).map_or("", |(_, text)| text);
    let Some((_, body)) = home_text.split_once(&format!(" struct {owner} {{\n")) else {
        return vec![Finding::new(home, format!("does not declare `{owner}`"), "Update the list in this rule.")];
    };
    let fields: Vec<_> = code_lines(body).take_while(|line| *line != "}").map(str::trim_start).collect();
    let visible = fields.iter().filter(|field| field.starts_with("pub"));
    let mut findings: Vec<_> =
        visible.map(|field| Finding::new(home, format!("`{owner}` has `{field}`"), remedy)).collect();
    let sources_folder = &home[..home.rfind('/').unwrap_or(0)];
    for (file, text) in sources.iter().filter(|(file, _)| file != home && file.starts_with(sources_folder)) {
        let is_child = file.starts_with(&home.replace(".rs", "/"));
        let binding = format!("{variable}.");
        let uses_field = |line: &str| {
            let accesses = line.split(&binding).skip(1).filter(|rest| !rest[identifier(rest).len()..].starts_with('('));
            line.contains(&format!("let {owner} {{"))
                || accesses.map(identifier).any(|name| fields.iter().any(|field| identifier(field) == name))
        };
        if methods(text).any(|method| method.owner == owner) || is_child && code_lines(text).any(uses_field) {
            findings.push(Finding::new(file, format!("can use the fields of `{owner}`"), remedy));
        }
    }
    findings
}

fn methods(text: &str) -> impl Iterator<Item = Method<'_>> {
    let mut owner = None;
    text.lines().filter_map(move |line| {
        if let Some(rest) = line.strip_prefix("impl").filter(|rest| rest.starts_with([' ', '<'])) {
            owner = (!line.contains(" for ")).then(|| identifier(after_generics(rest).trim_start()));
        } else if line.starts_with('}') {
            owner = None;
        }
        let (modifiers, rest) = line.strip_prefix("    ")?.split_once("fn ")?;
        let is_method = modifiers.is_empty() || ["pub", "const", "async", "unsafe"].contains(&identifier(modifiers));
        let is_shared = modifiers.starts_with("pub ") || modifiers.starts_with("pub(crate)");
        Some(Method { owner: owner.filter(|_| is_method)?, name: identifier(rest), is_shared })
    })
}

/// Skips a leading list of generic parameters.
fn after_generics(text: &str) -> &str {
    let mut depth = 0;
    for (at, character) in text.char_indices() {
        depth += i32::from(character == '<') - i32::from(character == '>' && !text[..at].ends_with('-'));
        if depth == 0 {
            return &text[at + 1..];
        }
    }
    ""
}

fn code_lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter(|line| !line.trim_start().starts_with("//"))
}

fn identifier(text: &str) -> &str {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sources(files: &[(&str, &str)]) -> Sources {
        files.iter().map(|(file, text)| (format!("{BROKER}{file}"), (*text).to_owned())).collect()
    }

    #[test]
    fn methods_are_counted_over_all_inherent_blocks_of_a_type() {
        let first = "impl<F: Fn() -> Vec<u8>> A<F> {\n    pub(crate) const fn a() {\n        fn inner() {}\n    }\n}\n";
        let second = "impl A<()> {\n    /// Calls fn x.\n    fn b() {}\n}\nimpl Clone for A {\n    fn clone() {}\n}\n";
        let sources = sources(&[("a.rs", first), ("b.rs", second), ("frontend/stomp/a.rs", second)]);
        let expected = [(("core/broker".to_owned(), "A"), 2), ((folder("stomp"), "A"), 1)];
        assert_eq!(count_methods(&sources), expected.into());
    }

    #[test]
    fn a_front_end_is_charged_for_each_method_that_it_names() {
        let session =
            "impl Session {\n    pub fn a() {}\n    pub fn b() {}\n    pub fn c() {}\n    pub(super) fn d() {}\n}\n";
        let stomp = "session.a();\nmap(Session::b);\n// session.c();\nSession::cc();\nother.d();\n";
        let sources = sources(&[("session.rs", session), ("frontend/stomp/mod.rs", stomp)]);
        assert_eq!(calls_below(&sources, "stomp"), ["a", "b"].into());
    }

    #[test]
    fn a_sealed_type_shares_its_fields_with_no_other_file() {
        let declaration = "pub struct Log {\n    /// pub\n    tail: u8,\n}\n";
        for (home, other, expected) in [
            (declaration, "log.tail();\nlog.other;", 0),
            (declaration, "self.log.tail += 1;", 1),
            (declaration, "let Log { tail } = x;", 1),
            (declaration, "impl Log {\n    fn a() {}\n}\n", 1),
            ("pub struct Log {\n    pub(crate) tail: u8,\n}\n", "", 1),
            ("", "", 1),
        ] {
            let sources = sources(&[("log.rs", home), ("log/part.rs", other)]);
            assert_eq!(check_sealed(&sources, ("Log", &sources[0].0, "log")).len(), expected, "{home}{other}");
        }
    }
}
