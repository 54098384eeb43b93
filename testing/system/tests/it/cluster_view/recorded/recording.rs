//! Stores answers, and compares them with the stored ones.
//!
//! A recording has the line of each request, followed by indented lines of the form
//! `POINTER = JSON` or `POINTER removed`. These edits turn the base into the answer. The base is
//! the healthy cluster's answer, and for that cluster an empty object.

use super::Situation;
use super::script::Request;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The answers by the line of their request.
type Answers = BTreeMap<String, Value>;

pub(super) fn path(name: &str) -> PathBuf {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/cluster-answers");
    folder.join(format!("{name}.txt"))
}

pub(super) struct Recording {
    situation: Situation,
    is_rewriting: bool,
    base: Answers,
    expected: Answers,
    /// The new content of the file.
    text: String,
    /// The edits that turn the expected answers into the actual ones.
    mismatches: String,
}

impl Recording {
    pub(super) fn open(situation: Situation) -> Recording {
        let base = match situation {
            Situation::Healthy => Answers::new(),
            _ => read(Situation::Healthy, Answers::new()),
        };

        let is_rewriting = std::env::var_os("PACKHORSE_RECORD").is_some();
        let expected = if is_rewriting {
            Answers::new()
        } else {
            read(situation, base.clone())
        };

        Recording {
            situation,
            is_rewriting,
            base,
            expected,
            text: String::new(),
            mismatches: String::new(),
        }
    }

    pub(super) fn expected(&self, request: &Request) -> Option<&Value> {
        self.expected.get(&request.line)
    }

    pub(super) fn add(&mut self, request: &Request, answer: &Value) {
        self.text += &entry(request, &self.base, answer);
        self.mismatches += &entry(request, &self.expected, answer);
    }

    pub(super) fn finish(self) {
        let path = path(self.situation.name());
        if self.is_rewriting {
            std::fs::write(path, self.text).unwrap();
            return;
        }

        assert!(
            self.mismatches.is_empty(),
            "these parts of the answers differ from {}:\n{}",
            path.display(),
            self.mismatches
        );
    }
}

/// Applies the edits of a recording to `answers`.
fn read(situation: Situation, mut answers: Answers) -> Answers {
    let text = std::fs::read_to_string(path(situation.name())).unwrap();

    let mut request = "";
    for line in text.lines() {
        match line.strip_prefix("  ") {
            Some(edit) => apply(answers.entry(request.into()).or_insert(json!({})), edit),
            None => request = line,
        }
    }
    answers
}

fn apply(answer: &mut Value, edit: &str) {
    let (pointer, action) = edit.split_once(' ').unwrap();
    let (parent, key) = pointer.rsplit_once('/').unwrap();
    let parent = answer.pointer_mut(parent).unwrap();

    let Some(json) = action.strip_prefix("= ") else {
        parent.as_object_mut().unwrap().remove(key);
        return;
    };
    let value = serde_json::from_str(json).unwrap();
    match parent {
        Value::Array(items) => items[key.parse::<usize>().unwrap()] = value,
        object => object[key] = value,
    }
}

/// Returns a request with the edits from its answer in `base` to `answer`, or nothing if they agree.
fn entry(request: &Request, base: &Answers, answer: &Value) -> String {
    let empty = json!({});
    let old = base.get(&request.line).unwrap_or(&empty);
    if old == answer {
        return String::new();
    }

    format!("{}\n{}", request.line, edits("", old, answer))
}

fn edits(pointer: &str, old: &Value, new: &Value) -> String {
    if old == new {
        return String::new();
    }

    let replacement = format!("  {pointer} = {new}\n");
    let mut parts = String::new();
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => {
            for (key, value) in new {
                let pointer = format!("{pointer}/{key}");
                parts += &match old.get(key) {
                    Some(previous) => edits(&pointer, previous, value),
                    None => format!("  {pointer} = {value}\n"),
                };
            }
            for key in old.keys().filter(|key| !new.contains_key(*key)) {
                parts += &format!("  {pointer}/{key} removed\n");
            }
        }
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => {
            for (index, (previous, value)) in old.iter().zip(new).enumerate() {
                parts += &edits(&format!("{pointer}/{index}"), previous, value);
            }
        }
        _ => return replacement,
    }

    if pointer.is_empty() || parts.len() < replacement.len() {
        parts
    } else {
        replacement
    }
}
