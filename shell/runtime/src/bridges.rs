//! The `[[bridge]]` tables of the configuration file. They have the fields of the HTTP API, and
//! `password_file`.

use crate::load::{Mistake, Origin};
use crate::network::load_tls;
use crate::secret::read_secret;
use crate::value::{Kind, Value};
use packhorse_broker::{Bridge, Secret};
use std::path::Path;
use toml::Spanned;
use toml::de::DeValue;

/// A bridge as the file defines it. The files that it names have not been read.
#[derive(Clone, Debug)]
pub(crate) struct BridgeTable {
    pub(crate) bridge: Bridge,
    pub(crate) origin: Origin,
    password_file: Option<String>,
}

/// Parses the value of the key `bridge`. `place` turns an offset in the file into an origin.
pub(crate) fn parse(
    tables: &Spanned<DeValue<'_>>,
    place: impl Fn(usize) -> Origin,
) -> Result<Vec<BridgeTable>, Mistake> {
    let DeValue::Array(list) = tables.get_ref() else {
        return Err(Mistake(format!(
            "{}: each bridge must start with [[bridge]]",
            place(tables.span().start)
        )));
    };

    let mut bridges: Vec<BridgeTable> = Vec::new();
    for table in list.iter() {
        let origin = place(table.span().start);
        let (bridge, password_file) =
            parse_one(table.get_ref()).map_err(|why| Mistake(format!("{origin}: {why}")))?;
        if let Some(first) = bridges
            .iter()
            .find(|other| other.bridge.name == bridge.name)
        {
            return Err(Mistake(format!(
                "{origin}: bridge {:?} is already defined at {}",
                bridge.name, first.origin
            )));
        }

        bridges.push(BridgeTable {
            bridge,
            origin,
            password_file,
        });
    }
    Ok(bridges)
}

fn parse_one(table: &DeValue<'_>) -> Result<(Bridge, Option<String>), String> {
    let DeValue::Table(keys) = table else {
        return Err("each bridge must start with [[bridge]]".into());
    };

    let mut fields = serde_json::Map::new();
    for (key, value) in keys {
        let key = key.get_ref().replace('-', "_");
        let invalid = || {
            format!(
                "bridge.{key} must be a string, list of strings, boolean or positive whole number"
            )
        };
        let value = Value::from_toml(value.get_ref()).ok_or_else(invalid)?;
        // As with settings, numbers and booleans may be quoted.
        let converted = match key.as_str() {
            "window" | "max_hops" => Kind::Number(u64::MAX).convert(&value),
            "enabled" | "prefer_local" => Kind::Flag.convert(&value),
            _ => None,
        };
        fields.insert(key, converted.unwrap_or(value).to_json());
    }

    let mut take = |key| match fields.remove(key) {
        Some(serde_json::Value::String(text)) => Ok(Some(text)),
        Some(_) => Err(format!("bridge.{key} must be a string")),
        None => Ok(None),
    };
    let name = take("name")?.ok_or("bridge.name is required")?;
    let password_file = take("password_file")?;

    let bridge = packhorse_http::parse_bridge(&name, fields)
        .map_err(|why| format!("bridge {name:?}: {why}"))?;
    if password_file.is_some() && (bridge.user.is_none() || bridge.password.is_some()) {
        return Err(format!(
            "bridge {name:?}: password_file must be given with a user and without a password"
        ));
    }
    Ok((bridge, password_file))
}

impl BridgeTable {
    /// Reads the password and checks the certificates.
    pub(crate) fn load(&self) -> Result<Bridge, Mistake> {
        let invalid = |why: String| {
            Mistake(format!(
                "{}: bridge {:?}: {why}",
                self.origin, self.bridge.name
            ))
        };

        let mut bridge = self.bridge.clone();
        if let Some(file) = &self.password_file {
            bridge.password = Some(Secret::new(read_secret(Path::new(file)).map_err(invalid)?));
        }
        bridge.tls = bridge.tls.map(load_tls).transpose().map_err(invalid)?;
        Ok(bridge)
    }
}
