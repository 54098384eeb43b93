//! The module order of `core/broker`, taken from the table in its README, and the places that may know AMQP.

use super::markdown::{spans, tables};
use super::{Finding, Tree};

const DOCUMENT: &str = "core/broker/README.md";
const SOURCES: &str = "core/broker/src/";
const AMQP_FRONT_END: &str = "frontend/amqp10/";
/// Modules that a front end may reach only through `links::Broker`.
const BEHIND_BROKER: [&str; 6] = [
    "admin",
    "transactions",
    "queues",
    "topology",
    "context",
    "storage",
];

pub(super) fn check(tree: &Tree<'_>) -> Result<Vec<Finding>, String> {
    let text = tree.read(DOCUMENT)?;
    let tables = tables(&text);
    let table = tables
        .iter()
        .find(|table| table.header[0] == "module")
        .ok_or_else(|| format!("{DOCUMENT} has no table of modules"))?;
    let order: Vec<&str> = table
        .rows
        .iter()
        .flat_map(|(_, cells)| spans(&cells[0]))
        .collect();
    let mut findings = Vec::new();
    for file in tree.ending(".rs") {
        if let Some(path) = file
            .strip_prefix(SOURCES)
            .filter(|path| *path != "lib.rs" && !path.contains("/tests"))
        {
            findings.extend(check_file(&order, path, &tree.read(file)?));
        }
    }
    Ok(findings)
}

fn check_file(order: &[&str], path: &str, source: &str) -> Vec<Finding> {
    let module = identifier(path);
    let Some(rank) = order.iter().position(|known| *known == module) else {
        let what = format!("module `{module}` has no place in the order");
        return vec![Finding::new(
            format!("{SOURCES}{path}"),
            what,
            "Add it to the table in core/broker/README.md.",
        )];
    };
    let super_to_root = "super::".repeat(path.trim_end_matches("/mod.rs").split('/').count());
    let production = source
        .split("#[cfg(test)]\nmod tests {")
        .next()
        .unwrap_or_default();
    let mut findings = Vec::new();
    for (index, line) in production
        .lines()
        .enumerate()
        .filter(|(_, line)| !line.trim_start().starts_with("//"))
    {
        let mut report = |what: String, remedy| {
            findings.push(Finding::new(
                format!("{SOURCES}{path}:{}", index + 1),
                what,
                remedy,
            ))
        };
        for target in line
            .split("crate::")
            .skip(1)
            .chain(line.split(&super_to_root).skip(1))
            .map(identifier)
        {
            if !order[rank..].contains(&target) {
                let remedy = "Import each item by the path of a lower module, or send an event through the outbox.";
                report(
                    format!("`crate::{target}` is not a module below `{module}`"),
                    remedy,
                );
            } else if module == "frontend" && BEHIND_BROKER.contains(&target) {
                report(
                    format!("a front end imports `{target}`"),
                    "Extend `links::Broker` instead.",
                );
            }
        }
        let names_amqp = line.contains("packhorse_amqp10") || line.contains("amqp:");
        if names_amqp && !path.starts_with(AMQP_FRONT_END) {
            report(
                "names AMQP 1.0".into(),
                "Use a neutral type, and map it in frontend/amqp10 or core/content.",
            );
        }
    }
    findings
}

fn identifier(text: &str) -> &str {
    text.split(|c: char| !c.is_alphanumeric() && c != '_')
        .next()
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upward_imports_and_protocol_names_are_found() {
        for (path, source, expected) in [
            (
                "links/open.rs",
                "use crate::queues::QueueSet;\nuse super::Broker;",
                0,
            ),
            ("queues.rs", "use crate::links::Broker;", 1),
            ("queues.rs", "use super::links::Broker;", 1),
            ("queues/limits.rs", "let x = super::super::links::f();", 1),
            (
                "queues.rs",
                "use crate::{links, mail};\nuse crate::Shard;",
                2,
            ),
            (
                "queues.rs",
                "/// [`crate::Shard`]\n#[cfg(test)]\nmod tests {\nuse crate::links;",
                0,
            ),
            ("frontend/mod.rs", "use crate::queues::QueueSet;", 1),
            (
                "frontend/names.rs",
                "use packhorse_amqp10::Limits;\nf(\"amqp:link:stolen\");",
                2,
            ),
            (
                "frontend/amqp10/link.rs",
                "use packhorse_amqp10::Limits;",
                0,
            ),
            ("unlisted.rs", "", 1),
        ] {
            assert_eq!(
                check_file(&["frontend", "links", "queues", "mail"], path, source).len(),
                expected,
                "{source}"
            );
        }
    }
}
