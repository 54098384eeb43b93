//! A running producer or consumer: its settings, its business logic and its ledger.

use crate::Result;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

pub(crate) struct Instance {
    settings: BTreeMap<String, String>,
    ledger: File,
}

impl Instance {
    pub(crate) fn load(path: &str) -> Result<Instance> {
        let mut settings = BTreeMap::new();
        for line in fs::read_to_string(path)?.lines() {
            let (key, value) = line.split_once('=').ok_or("a setting must be KEY=VALUE")?;
            settings.insert(key.to_owned(), value.to_owned());
        }

        let ledger = File::options().append(true).open(&settings["ledger"])?;
        Ok(Instance { settings, ledger })
    }

    pub(crate) fn text(&self, key: &str) -> &str {
        &self.settings[key]
    }

    pub(crate) fn number(&self, key: &str) -> usize {
        self.text(key).parse().expect("the setting is a number")
    }

    pub(crate) fn flag(&self, key: &str) -> bool {
        self.text(key) == "true"
    }

    pub(crate) fn list(&self, key: &str) -> Vec<&str> {
        self.text(key).split(',').collect()
    }

    pub(crate) async fn sleep(&self, key: &str) {
        tokio::time::sleep(Duration::from_millis(self.number(key) as u64)).await;
    }

    pub(crate) fn is_running(&self) -> bool {
        Path::new(self.text("run_file")).exists()
    }

    pub(crate) fn address(&self, name: &str) -> String {
        if self.flag("topic") {
            format!("topic://{name}")
        } else {
            name.to_owned()
        }
    }

    pub(crate) fn body(&self, message: usize) -> String {
        let is_large = message % self.number("large_every") == 1;
        let bytes = if is_large {
            self.number("large_bytes")
        } else {
            10
        };
        format!("{message} {}", "0123456789".repeat(bytes / 10))
    }

    /// Does the work that a message asks for, and returns its number.
    pub(crate) async fn process(&self, body: &str, is_redelivered: bool) -> Result<usize> {
        let (digits, _) = body.split_once(' ').ok_or("the body has no number")?;
        let message: usize = digits.parse()?;
        let arrival = if is_redelivered {
            "redelivered"
        } else {
            "delivered"
        };
        self.record(arrival, message);
        if body != self.body(message) {
            self.record("damaged", message);
        }

        if !is_redelivered && self.list("failing").contains(&digits) {
            self.record("threw", message);
            return Err("planned failure".into());
        }

        let is_slow = message.is_multiple_of(self.list("destinations").len());
        if is_slow && Path::new(self.text("slow_file")).exists() {
            self.sleep("slow_ms").await;
        }
        self.record("processed", message);
        Ok(message)
    }

    pub(crate) fn record(&self, what: &str, subject: impl Display) {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
        let line = format!("{now} {what} {subject}\n");
        (&self.ledger)
            .write_all(line.as_bytes())
            .expect("the ledger is writable");
    }
}
