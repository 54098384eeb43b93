//! Writes the `broker.xml` of a batch. Each `install` step is one line, so that the import's report can be traced to it.

use std::collections::BTreeMap;

use serde_json::Value as Json;

use super::model::{items, text};
use crate::differential::import::Installation;

const HEAD: &str = "<core xmlns='urn:activemq:core'><security-settings><security-setting match='#'>\
    <permission type='send' roles='amq'/></security-setting></security-settings>";

struct Section {
    element: &'static str,
    /// What `artemis create` writes into it.
    defaults: &'static str,
    /// The field that marks its steps.
    field: &'static str,
    render: fn(&Json) -> String,
}

const SECTIONS: [Section; 3] = [
    Section {
        element: "address-settings",
        defaults: "<address-setting match='#'><dead-letter-address>DLQ</dead-letter-address>\
            <expiry-address>ExpiryQueue</expiry-address><auto-delete-queues>false</auto-delete-queues>\
            <auto-delete-addresses>false</auto-delete-addresses></address-setting>",
        field: "match",
        render: address_setting,
    },
    Section {
        element: "addresses",
        defaults: "<address name='DLQ'><anycast><queue name='DLQ'/></anycast></address>\
            <address name='ExpiryQueue'><anycast><queue name='ExpiryQueue'/></anycast></address>",
        field: "address",
        render: address,
    },
    Section {
        element: "diverts",
        defaults: "",
        field: "divert",
        render: divert,
    },
];

/// The index of a script in its batch, and that of a step in its installation.
struct Origin {
    script: usize,
    step: usize,
}

pub(super) struct BrokerXml {
    lines: Vec<String>,
    /// By the start of a line of the report, such as `line 7`.
    origins: BTreeMap<String, Origin>,
    script_count: usize,
}

impl BrokerXml {
    pub(super) fn new(installations: &[Installation<'_>]) -> BrokerXml {
        let mut lines = vec![HEAD.to_owned()];
        let mut origins = BTreeMap::new();

        for section in &SECTIONS {
            lines.push(format!("<{}>{}", section.element, section.defaults));
            for (script, installation) in installations.iter().enumerate() {
                for (step, fields) in installation.steps.iter().enumerate() {
                    if fields[section.field].is_string() {
                        lines.push((section.render)(fields).replace('@', installation.name));
                        origins.insert(format!("line {}", lines.len()), Origin { script, step });
                    }
                }
            }
            lines.push(format!("</{}>", section.element));
        }
        lines.push("</core>".into());

        BrokerXml {
            lines,
            origins,
            script_count: installations.len(),
        }
    }

    pub(super) fn text(&self) -> String {
        self.lines.join("\n")
    }

    /// Returns each script's part of the report. Its lines begin with the index of their step, as in `3: <divert>`.
    pub(super) fn split_report(&self, report: &str) -> Vec<Vec<String>> {
        let mut parts = vec![Vec::new(); self.script_count];
        for line in report.lines() {
            if let Some((place, omission)) = line.split_once(": ")
                && let Some(origin) = self.origins.get(place)
            {
                parts[origin.script].push(format!("{}: {omission}", origin.step));
            }
        }
        parts
    }
}

/// Returns nothing for a value that is absent.
fn element(name: &str, value: &Json) -> String {
    match value {
        Json::Null => String::new(),
        Json::String(text) => format!("<{name}>{text}</{name}>"),
        other => format!("<{name}>{other}</{name}>"),
    }
}

fn filter(parent: &Json) -> String {
    match parent["filter"].as_str() {
        Some(filter) => format!("<filter string=\"{filter}\"/>"),
        None => String::new(),
    }
}

fn address_setting(step: &Json) -> String {
    let settings = step["settings"].as_object().into_iter().flatten();
    let children: String = settings.map(|(name, value)| element(name, value)).collect();
    format!(
        "<address-setting match={}>{children}</address-setting>",
        step["match"]
    )
}

fn address(step: &Json) -> String {
    let mut children = String::new();
    for routing in ["anycast", "multicast"] {
        if step[routing].is_array() {
            let queues: String = items(&step[routing]).iter().map(queue).collect();
            children += &element(routing, &queues.into());
        }
    }
    format!("<address name={}>{children}</address>", step["address"])
}

fn queue(queue: &Json) -> String {
    let mut attributes = Vec::new();
    for (name, value) in queue.as_object().into_iter().flatten() {
        if name != "filter" {
            attributes.push(format!("{name}='{}'", text(value)));
        }
    }
    format!("<queue {}>{}</queue>", attributes.join(" "), filter(queue))
}

fn divert(step: &Json) -> String {
    let children = [
        element("address", &step["from"]),
        element("forwarding-address", &step["to"]),
        element("exclusive", &step["exclusive"]),
        element("routing-type", &step["routing"]),
        filter(step),
    ];
    format!(
        "<divert name={}>{}</divert>",
        step["divert"],
        children.concat()
    )
}
