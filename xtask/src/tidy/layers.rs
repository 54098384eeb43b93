//! The order of the modules in the broker's crates, taken from their READMEs, and the places that
//! may know a protocol.

use super::markdown::{spans, tables};
use super::{Finding, Tree};

/// The folders in `core/` whose README orders their modules.
const CRATES: [&str; 5] = ["broker", "frontends", "session", "network", "engine"];
/// Modules of `core/session` that may import each other.
const LINK_LAYER: [&str; 3] = ["services", "cluster", "links"];
/// Modules of `core/engine` that a front end may reach only through `links::Broker`.
const BEHIND_BROKER: [&str; 5] = ["transactions", "queues", "topology", "context", "storage"];
/// Each protocol, and how the paths begin that may import its codec besides its front end.
///
/// One exception holds for every file. The broker keeps headers and the arguments of declarations
/// as AMQP 0-9-1 field tables, whichever protocol they came from. So any module may import those
/// types, but nothing else of that codec, through `packhorse_content::table`.
const PROTOCOLS: [(&str, &[&str]); 5] = [
    // A connection's output may consist of the engine's buffers.
    ("amqp10", &["core/session/src/frontend.rs"]),
    // A listener recognizes the protocol by its header.
    ("amqp091", &["core/broker/src/frontend/detect.rs"]),
    // A subscription may have a Core filter.
    (
        "artemis",
        &[
            "core/broker/src/admin/topics.rs",
            "core/broker/src/frontend/detect.rs",
        ],
    ),
    // The errors of these codecs convert to the broker's.
    ("openwire", &["core/engine/src/error.rs"]),
    ("stomp", &["core/engine/src/error.rs"]),
];

pub(super) fn check(tree: &Tree<'_>) -> Result<Vec<Finding>, String> {
    let mut findings = Vec::new();
    for folder in CRATES {
        let document = format!("core/{folder}/README.md");
        let tables = tables(&tree.read(&document)?);
        let table = tables
            .iter()
            .find(|table| table.header[0] == "module")
            .ok_or_else(|| format!("{document} has no table of modules"))?;
        let order: Vec<&str> = table
            .rows
            .iter()
            .flat_map(|(_, cells)| spans(&cells[0]))
            .collect();

        let sources = format!("core/{folder}/src/");
        for file in tree.ending(".rs") {
            if let Some(path) = file.strip_prefix(&sources)
                && path != "lib.rs"
                && !path.contains("/tests")
            {
                findings.extend(check_file(&order, folder, path, &tree.read(file)?));
            }
        }
    }
    Ok(findings)
}

fn check_file(order: &[&str], folder: &str, path: &str, source: &str) -> Vec<Finding> {
    let file = format!("core/{folder}/src/{path}");
    let module = identifier(path);
    let Some(rank) = order.iter().position(|known| *known == module) else {
        let what = format!("module `{module}` has no place in the order");
        return vec![Finding::new(
            file,
            what,
            "Add it to the table in the crate's README.md.",
        )];
    };

    let is_front_end = folder == "frontends" || module == "frontend";
    let is_link_layer = folder == "session" && LINK_LAYER.contains(&module);
    let super_to_root = "super::".repeat(path.trim_end_matches("/mod.rs").split('/').count());
    let production = source
        .split("#[cfg(test)]\nmod tests {")
        .next()
        .unwrap_or_default();

    let mut findings = Vec::new();
    for (index, line) in production.lines().enumerate() {
        if line.trim_start().starts_with("//") {
            continue;
        }
        let mut report = |what: String, remedy| {
            findings.push(Finding::new(format!("{file}:{}", index + 1), what, remedy))
        };

        for target in names_after(line, "crate::").chain(names_after(line, &super_to_root)) {
            let is_allowed =
                order[rank..].contains(&target) || is_link_layer && LINK_LAYER.contains(&target);
            let is_protocol = PROTOCOLS.iter().any(|(protocol, _)| *protocol == target);
            if !is_allowed {
                let remedy = "Import each item by the path of a lower module, or send an event through the outbox.";
                report(
                    format!("`crate::{target}` is not a module below `{module}`"),
                    remedy,
                );
            } else if is_front_end && target != module && (is_protocol || target == "admin") {
                report(
                    format!("a front end imports `{target}`"),
                    "Move what they share to core/session.",
                );
            }
        }

        for target in names_after(line, "packhorse_engine::") {
            // A group of imports has no name, and could contain any module.
            if is_front_end && (target.is_empty() || BEHIND_BROKER.contains(&target)) {
                report(
                    format!("a front end imports `packhorse_engine::{target}`"),
                    "Extend `links::Broker` instead.",
                );
            }
        }

        for protocol in misplaced_protocols(&file, line) {
            report(
                format!("names the protocol `{protocol}`"),
                "Use a neutral type, and map it in the front end or in core/content.",
            );
        }
    }
    findings
}

/// Returns the protocols that a line names, although its file must not know them.
fn misplaced_protocols(file: &str, line: &str) -> Vec<&'static str> {
    let mut misplaced = Vec::new();
    for (protocol, exceptions) in PROTOCOLS {
        let is_named = names_after(line, "packhorse_").any(|codec| codec == protocol)
            || protocol == "amqp10" && line.contains("amqp:");
        if is_named
            && !file.starts_with(&format!("core/frontends/src/{protocol}/"))
            && !exceptions.iter().any(|start| file.starts_with(start))
        {
            misplaced.push(protocol);
        }
    }
    misplaced
}

fn names_after<'a>(line: &'a str, prefix: &'a str) -> impl Iterator<Item = &'a str> {
    line.split(prefix).skip(1).map(identifier)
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
        let order = ["amqp10", "stomp", "names", "links", "queues", "mail"];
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
            ("stomp/mod.rs", "use packhorse_engine::queues::QueueSet;", 1),
            ("amqp10/link.rs", "use crate::stomp::Connection;", 1),
            ("amqp10/link.rs", "use packhorse_stomp::Frame;", 1),
            (
                "names.rs",
                "use packhorse_amqp10::Limits;\nf(\"amqp:link:stolen\");",
                2,
            ),
            ("amqp10/link.rs", "use packhorse_amqp10::Limits;", 0),
            ("names.rs", "use packhorse_content::table::Table;", 0),
            ("names.rs", "use packhorse_amqp091::Table;", 1),
            ("unlisted.rs", "", 1),
        ] {
            assert_eq!(
                check_file(&order, "frontends", path, source).len(),
                expected,
                "{source}"
            );
        }
    }
}
