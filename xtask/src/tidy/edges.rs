//! Which crate may know which: the table of `docs/internals/crate-dependencies.md` against `cargo metadata` and the sources.
//!
//! The table has the columns `crate`, `may import`, `tests also`, `must not know`. A crate stands there by its folder, or with
//! others as `testing/*`; what it may import by folders (`core/model`), by `core/*`, or as `everything`. The words of
//! `must not know` are explained by the table `word`, `packages`, `paths` below it: packages must not be compiled in, paths
//! must not stand in the source.

use super::markdown::{Table, spans, tables};
use super::{Finding, Tree};
use crate::workspace::Package;
use std::collections::BTreeMap;

const DOCUMENT: &str = "docs/internals/crate-dependencies.md";

/// A row of the table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Rule {
    line: usize,
    may: Vec<String>,
    tests: Vec<String>,
    not: Vec<String>,
}

/// The packages and paths that a word in the `must not know` column stands for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Word {
    packages: Vec<String>,
    paths: Vec<String>,
}

/// Both tables.
#[derive(Debug, Default, PartialEq, Eq)]
struct Rules {
    crates: BTreeMap<String, Rule>,
    words: BTreeMap<String, Word>,
}

impl Rules {
    /// Reads the rules from the two tables of the document.
    fn parse(text: &str) -> Result<Rules, String> {
        let tables = tables(text);
        let crates = table_with_header(
            &tables,
            &["crate", "may import", "tests also", "must not know"],
        )?;
        let words = table_with_header(&tables, &["word", "packages", "paths"])?;

        let mut rules = Rules::default();
        rules.add_crates(crates)?;
        rules.add_words(words)?;
        Ok(rules)
    }

    fn add_crates(&mut self, table: &Table) -> Result<(), String> {
        for (line, cells) in &table.rows {
            let [names, may, tests, not] = cells.as_slice() else {
                return Err(format!(
                    "{DOCUMENT}:{line}: a row of the crate table has four cells"
                ));
            };

            let forbidden = not
                .split(',')
                .map(str::trim)
                .filter(|word| *word != "–" && !word.is_empty());
            let rule = Rule {
                line: *line,
                may: allowed_imports(may),
                tests: allowed_imports(tests),
                not: forbidden.map(str::to_owned).collect(),
            };
            for name in spans(names) {
                self.crates.insert(name.to_owned(), rule.clone());
            }
        }
        Ok(())
    }

    fn add_words(&mut self, table: &Table) -> Result<(), String> {
        for (line, cells) in &table.rows {
            let [word, packages, paths] = cells.as_slice() else {
                return Err(format!(
                    "{DOCUMENT}:{line}: a row of the word table has three cells"
                ));
            };

            let meaning = Word {
                packages: names_in(packages),
                paths: names_in(paths),
            };
            self.words.insert(word.clone(), meaning);
        }
        Ok(())
    }

    /// Returns a crate's own rule, or else the rule for its parent folder.
    fn rule(&self, folder: &str) -> Option<&Rule> {
        if let Some(rule) = self.crates.get(folder) {
            return Some(rule);
        }

        let (_, rule) = self
            .crates
            .iter()
            .find(|(pattern, _)| named(pattern, folder))?;
        Some(rule)
    }
}

/// Returns whether a pattern (`core/model`, `core/*`, `*`) matches the folder.
fn named(pattern: &str, folder: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(prefix) => folder.starts_with(prefix),
        None => pattern == folder,
    }
}

/// Returns whether any of the patterns matches the folder.
fn names(patterns: &[String], folder: &str) -> bool {
    patterns.iter().any(|pattern| named(pattern, folder))
}

/// Compares the table with the workspace.
pub(super) fn check(tree: &Tree<'_>) -> Result<Vec<Finding>, String> {
    let rules = Rules::parse(&tree.read(DOCUMENT)?)?;
    let mut findings = Vec::new();
    let folders: BTreeMap<&str, &str> = tree
        .metadata
        .members()
        .map(|package| (package.name.as_str(), package.folder.as_str()))
        .collect();

    for name in rules
        .crates
        .keys()
        .filter(|name| !folders.values().any(|folder| named(name, folder)))
    {
        let place = format!("{DOCUMENT}:{}", rules.crates[name].line);
        findings.push(Finding::new(
            place,
            format!("`{name}` is no member"),
            "Take the row out, or correct the folder.",
        ));
    }

    for package in tree.metadata.members() {
        let Some(rule) = rules.rule(&package.folder) else {
            let what = format!("`{}` has no row in the crate table", package.folder);
            findings.push(Finding::new(
                DOCUMENT,
                what,
                "Add one: what may it import, what must it not know?",
            ));
            continue;
        };

        findings.extend(imports(package, rule, &folders));
        findings.extend(unknown_words(rule, &rules.words));
        for word in &rule.not {
            if let Some(meaning) = rules.words.get(word) {
                findings.extend(packages_known(tree, package, word, meaning));
                findings.extend(paths_known(tree, package, word, meaning)?);
            }
        }
    }
    Ok(findings)
}

fn imports(package: &Package, rule: &Rule, folders: &BTreeMap<&str, &str>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for dependency in &package.dependencies {
        let Some(folder) = folders.get(dependency.name.as_str()) else {
            continue;
        };

        let allowed = names(&rule.may, folder) || (dependency.dev && names(&rule.tests, folder));
        if !allowed && *folder != package.folder {
            findings.push(Finding::new(
                format!("{}/Cargo.toml", package.folder),
                format!(
                    "imports `{folder}`{}, which its row does not allow",
                    if dependency.dev { " in tests" } else { "" }
                ),
                format!("Do without, or add the edge to {DOCUMENT} with a record in docs/decisions that says why."),
            ));
        }
    }
    findings
}

fn unknown_words(rule: &Rule, words: &BTreeMap<String, Word>) -> Vec<Finding> {
    let unknown = rule.not.iter().filter(|word| !words.contains_key(*word));
    unknown
        .map(|word| {
            let place = format!("{DOCUMENT}:{}", rule.line);
            Finding::new(
                place,
                format!("`{word}` is not in the word table"),
                "Add its packages and paths there.",
            )
        })
        .collect()
}

fn packages_known(tree: &Tree<'_>, package: &Package, word: &str, meaning: &Word) -> Vec<Finding> {
    let reach = tree.metadata.reach(package);
    let known = meaning
        .packages
        .iter()
        .filter(|name| reach.contains(name.as_str()));
    known
        .map(|name| {
            let what = format!("must not know {word}, but `{name}` is compiled into it");
            Finding::new(
                format!("{}/Cargo.toml", package.folder),
                what,
                "Move what needs it to a crate that may know it.",
            )
        })
        .collect()
}

fn paths_known(
    tree: &Tree<'_>,
    package: &Package,
    word: &str,
    meaning: &Word,
) -> Result<Vec<Finding>, String> {
    let mut findings = Vec::new();
    if meaning.paths.is_empty() {
        return Ok(findings);
    }

    let source = format!("{}/src/", package.folder);
    let test = |file: &str| file.contains("/tests/") || file.ends_with("/tests.rs");
    for file in tree
        .ending(".rs")
        .filter(|file| file.starts_with(&source) && !test(file))
    {
        for (number, line) in shipped(&tree.read(file)?) {
            if let Some(path) = meaning.paths.iter().find(|path| mentions(line, path)) {
                let what = format!("must not know {word}, but names `{path}`");
                findings.push(Finding::new(
                    format!("{file}:{number}"),
                    what,
                    "Pass in what is needed, as bytes, numbers or `Now`.",
                ));
            }
        }
    }
    Ok(findings)
}

/// Returns whether the line contains the whole path. For example, `.awaiting` does not contain `.await`.
fn mentions(line: &str, path: &str) -> bool {
    let is_in_word = |c: char| c.is_alphanumeric() || c == '_';

    line.match_indices(path).any(|(at, _)| {
        let extends_left = path.starts_with(is_in_word) && line[..at].ends_with(is_in_word);
        let extends_right = line[at + path.len()..].starts_with(is_in_word);
        !extends_left && !extends_right
    })
}

/// Returns the numbered lines that are neither comments nor in the test module at the end of the file.
fn shipped(text: &str) -> Vec<(usize, &str)> {
    let lines = text
        .lines()
        .enumerate()
        .map(|(index, line)| (index + 1, line));
    lines
        .take_while(|(_, line)| *line != "#[cfg(test)]")
        .filter(|(_, line)| !line.trim_start().starts_with("//"))
        .collect()
}

fn table_with_header<'a>(tables: &'a [Table], header: &[&str]) -> Result<&'a Table, String> {
    match tables.iter().find(|table| table.header == header) {
        Some(table) => Ok(table),
        None => Err(format!(
            "{DOCUMENT} has no table with the columns {}",
            header.join(", ")
        )),
    }
}

/// Returns the code spans of a table cell.
fn names_in(cell: &str) -> Vec<String> {
    spans(cell).map(str::to_owned).collect()
}

fn allowed_imports(cell: &str) -> Vec<String> {
    if cell.starts_with("everything") {
        vec!["*".to_owned()]
    } else {
        names_in(cell)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workspace::Dependency;

    const TEXT: &str = "\
| crate | may import | tests also | must not know |
|---|---|---|---|
| `core/model` | – | – | sockets, files |
| `core/queue`, `core/txn` | `core/model`, `core/store` | `core/journal` | – |
| `testing/*` | everything | – | – |

| word | packages | paths |
|---|---|---|
| sockets | `mio` | `std::net` |
";

    #[test]
    fn the_table_is_read() {
        let rules = Rules::parse(TEXT).expect("both tables are there");
        assert_eq!(rules.crates["core/txn"].may, ["core/model", "core/store"]);
        assert_eq!(
            rules
                .rule("testing/sim")
                .expect("all of testing has a row")
                .may,
            ["*"]
        );
        assert_eq!(rules.rule("shell/net"), None);
        assert_eq!(rules.crates["core/model"].not, ["sockets", "files"]);
        assert_eq!(rules.words["sockets"].paths, ["std::net"]);
        assert_eq!(
            unknown_words(&rules.crates["core/model"], &rules.words).len(),
            1,
            "`files` has no meaning"
        );
        assert!(Rules::parse("no table").is_err());
    }

    #[test]
    fn an_edge_must_be_allowed_and_one_of_tests_may_be_wider() {
        let rules = Rules::parse(TEXT).expect("both tables are there");
        let folders = BTreeMap::from([
            ("m", "core/model"),
            ("j", "core/journal"),
            ("b", "core/broker"),
        ]);
        let edge = |name: &str, dev| Dependency {
            name: name.to_owned(),
            dev,
        };
        let package = Package {
            id: String::new(),
            name: "q".to_owned(),
            version: String::new(),
            folder: "core/queue".to_owned(),
            license: None,
            dependencies: vec![
                edge("m", false),
                edge("j", true),
                edge("j", false),
                edge("b", true),
                edge("bytes", false),
            ],
            linked: vec![],
            member: true,
        };

        let found = imports(&package, &rules.crates["core/queue"], &folders);
        let what: Vec<_> = found.iter().map(|finding| finding.what.as_str()).collect();
        assert_eq!(what.len(), 2, "{what:?}");
        assert!(
            what[0].contains("`core/journal`,") && what[1].contains("`core/broker` in tests"),
            "{what:?}"
        );
    }

    #[test]
    fn patterns() {
        let pattern = |text: &str| vec![text.to_owned()];
        assert!(names(&pattern("core/*"), "core/model") && !names(&pattern("core/*"), "shell/net"));
        assert!(names(&pattern("*"), "xtask") && !names(&pattern("core/model"), "core/model2"));
    }

    #[test]
    fn a_path_is_found_whole_only() {
        assert!(mentions("use std::net::TcpStream;", "std::net") && mentions("x.await?", ".await"));
        assert!(!mentions("self.awaiting.len()", ".await") && !mentions("unasync fn", "async fn"));
    }

    #[test]
    fn comments_and_tests_may_name_anything() {
        let text = "use a;\n// std::net\n    /// std::net\nlet b = std::net::c();\n#[cfg(test)]\nmod tests { use std::net; }\n";
        assert_eq!(
            shipped(text),
            [(1, "use a;"), (4, "let b = std::net::c();")]
        );
    }
}
