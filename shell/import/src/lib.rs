//! Translates the configuration of other brokers into Packhorse's configuration file and
//! definitions.
//!
//! [`translate`] takes the `activemq.xml` of Classic or the `broker.xml` of Artemis, and returns a
//! [`Translation`]. [`rabbitmq::translate`] takes RabbitMQ's `definitions.json`. No other file is
//! opened, and a DTD is refused.
//!
//! Start with `source.rs`. It records what a translator reads, so that everything else is reported
//! as an [`Omission`].

mod artemis;
mod classic;
mod forwarding;
mod output;
pub mod rabbitmq;
mod reasons;
mod source;

use output::Output;
use source::Source;
use std::collections::BTreeMap;

/// Says which files can be translated, for the error about any other.
const FILE_KINDS: &str = "`packhorse import` reads the activemq.xml of Classic, the broker.xml of \
    Artemis, or RabbitMQ's definitions.json, which `rabbitmqctl export_definitions` writes; it does \
    not read rabbitmq.conf or advanced.config";

/// How much an [`Omission`] matters, from most to least.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// The result lacks the old broker's failover or replication.
    Availability,
    /// The result lacks something that acts on messages, clients or rights.
    Loss,
    /// The result has it with a difference, or does not need it.
    Note,
}

/// Something in the file that has no counterpart in the result.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Omission {
    /// The line of its element.
    pub line: usize,
    /// The name of the element, attribute or option. Values are left out, because they may be
    /// secret.
    pub what: String,
    /// Why, and what to do instead.
    pub reason: String,
    /// Anything but a note makes the translation partial.
    pub severity: Severity,
}

/// The result of [`translate`].
#[derive(Debug)]
pub struct Translation {
    /// The configuration file.
    pub configuration: String,
    /// The input of `packhorse definitions import`.
    pub definitions: String,
    /// What was not translated, in the order of the file.
    pub omissions: Vec<Omission>,
}

/// Says why a configuration file with this text would be refused.
pub type Check<'a> = &'a dyn Fn(&str) -> Result<(), String>;

/// Translates a file. `properties` has the values of `${placeholders}`.
///
/// # Errors
/// The file is not XML, or does not configure exactly one broker.
pub fn translate(
    file: &[u8],
    properties: &BTreeMap<String, String>,
    check: Check<'_>,
) -> Result<Translation, String> {
    let text = source::decode(file)?;
    let document = source::parse(&text)?;
    let source = Source::new(&text, properties);
    let mut output = Output::new(check);

    let root = source.element(document.root_element());
    let is_broker = |name: &str| matches!(name, "broker" | "core");
    let brokers = if is_broker(root.name()) {
        vec![root]
    } else {
        [root.all("broker"), root.all("core")].concat()
    };
    match brokers[..] {
        [core] if core.name() == "core" => artemis::translate(core, &mut output),
        [broker] if !broker.all("server").is_empty() => {
            return Err(format!("the file is Artemis's bootstrap.xml; {FILE_KINDS}"));
        }
        [broker] => classic::translate(broker, &mut output),
        _ => {
            return Err(format!(
                "the file must have one <broker> of Classic or one <core> of Artemis, got {}; {FILE_KINDS}",
                brokers.len()
            ));
        }
    }

    let (configuration, definitions) = output.finish();
    Ok(Translation {
        configuration,
        definitions,
        omissions: source.omissions(document.root_element()),
    })
}

/// The body of the fuzz target.
///
/// # Panics
/// If a result is not TOML.
pub fn fuzz(file: &[u8]) {
    let json = String::from_utf8_lossy(file);
    if let Ok(translation) = rabbitmq::translate(&json, None, &serde_json::Value::Null, &|_| Ok(()))
    {
        assert!(translation.definitions.parse::<toml::Table>().is_ok());
    }
    if let Ok(Translation {
        configuration,
        definitions,
        ..
    }) = translate(file, &BTreeMap::new(), &|_| Ok(()))
    {
        assert!(
            configuration.parse::<toml::Table>().is_ok()
                && definitions.parse::<toml::Table>().is_ok()
        );
    }
}

#[cfg(test)]
mod tests;
