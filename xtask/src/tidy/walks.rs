//! The walks through the code in the crates' READMEs: each row names a file and functions in it, and these must exist.
//!
//! A walk is a table whose last two columns are `file` and `function`.

use super::markdown::{Table, spans, tables};
use super::{Finding, Tree};

/// The document that must follow a message from its producer to its consumer.
const BROKER_README: &str = "core/broker/README.md";

/// Looks up each function that a walk in any README names.
pub(super) fn check(tree: &Tree<'_>) -> Result<Vec<Finding>, String> {
    let mut findings = Vec::new();
    let mut broker_walks = 0;

    for document in tree.ending("README.md") {
        let text = tree.read(document)?;
        for walk in tables(&text).into_iter().filter(is_walk) {
            if document == BROKER_README {
                broker_walks += 1;
            }
            for (line, cells) in &walk.rows {
                let place = format!("{document}:{line}");
                let step = cells.get(walk.header.len() - 2..).unwrap_or_default();
                findings.extend(check_step(tree, &place, step)?);
            }
        }
    }

    if broker_walks < 2 {
        findings.push(Finding::new(
            BROKER_README,
            "the two walks are missing",
            "Keep both: producer to confirm, queue to settled.",
        ));
    }
    Ok(findings)
}

fn is_walk(table: &Table) -> bool {
    matches!(&table.header[..], [.., file, function] if file == "file" && function == "function")
}

/// Checks the cells of one row, from its column `file` on.
fn check_step(tree: &Tree<'_>, place: &str, cells: &[String]) -> Result<Vec<Finding>, String> {
    let [file, functions, ..] = cells else {
        let remedy = "Name a file and a function.";
        return Ok(vec![Finding::new(
            place,
            "the row has too few cells",
            remedy,
        )]);
    };
    let Some(file) = spans(file).next() else {
        let remedy = "Put the path into backticks.";
        return Ok(vec![Finding::new(place, "the row names no file", remedy)]);
    };

    if !tree.files.iter().any(|known| known == file) {
        let what = format!("`{file}` does not exist");
        return Ok(vec![Finding::new(
            place,
            what,
            "Name the file that does this now.",
        )]);
    }

    let source = tree.read(file)?;
    let mut findings = Vec::new();
    for function in spans(functions) {
        if !defines(&source, function) {
            let what = format!("`{function}` is not in `{file}`");
            findings.push(Finding::new(
                place,
                what,
                "Name the function that does this now.",
            ));
        }
    }
    Ok(findings)
}

/// Returns whether a formatted source defines `function` or `Type::function`.
fn defines(source: &str, function: &str) -> bool {
    let (owner, name) = match function.rsplit_once("::") {
        Some((owner, name)) => (Some(owner), name),
        None => (None, function),
    };
    let mut block = "";

    for line in source.lines() {
        let indented = line.starts_with(' ');
        if !indented && (line.starts_with("impl") || line.contains("trait ")) {
            block = line;
        } else if !indented && line.starts_with('}') {
            block = "";
        }

        let Some((_, rest)) = line.split_once("fn ") else {
            continue;
        };

        let found = rest
            .strip_prefix(name)
            .is_some_and(|rest| rest.starts_with(['(', '<']));
        let owned = match owner {
            Some(owner) => block
                .split(|c: char| !c.is_alphanumeric() && c != '_')
                .any(|word| word == owner),
            None => true,
        };
        if found && owned && !line.trim_start().starts_with("//") {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: &str = "\
pub fn free<T>(t: T) {}
impl<'a> Shard<'a> {
    pub(crate) fn turn(&mut self) {}
}
pub trait Store {
    fn submit(&mut self);
}
// fn commented() {}
";

    #[test]
    fn functions_are_found_in_their_type() {
        for there in ["free", "Shard::turn", "turn", "Store::submit"] {
            assert!(defines(SOURCE, there), "{there}");
        }
        for not_there in [
            "Node::turn",
            "Shard::submit",
            "tur",
            "commented",
            "Shard::free",
        ] {
            assert!(!defines(SOURCE, not_there), "{not_there}");
        }
    }
}
