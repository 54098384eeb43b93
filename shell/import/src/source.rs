//! The XML file, and which parts of it have been read.

use crate::output::integer;
use crate::{Omission, reasons};
use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};
use roxmltree::{Document, Node};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

/// Decodes by the byte order mark, or else by the XML declaration.
pub(crate) fn decode(file: &[u8]) -> Result<String, String> {
    let start = String::from_utf8_lossy(&file[..file.len().min(200)]);
    let declaration = start
        .trim_start()
        .strip_prefix("<?xml")
        .and_then(|rest| rest.split("?>").next());
    let encoding = match (
        file,
        declaration.and_then(|text| text.split_once("encoding")?.1.split(['"', '\'']).nth(1)),
    ) {
        ([b'<', 0, ..], _) => UTF_16LE,
        ([0, b'<', ..], _) => UTF_16BE,
        // A declaration that reads as ASCII is not in UTF-16, whatever it says.
        (_, Some(name)) => Encoding::for_label(name.as_bytes())
            .ok_or(format!("the encoding {name:?} is unknown"))?
            .output_encoding(),
        _ => UTF_8,
    };
    // Bytes of another encoding are harmless in comments. A value that has them is omitted.
    let text = encoding
        .decode(file)
        .0
        .replace("\r\n", "\n")
        .replace('\r', "\n");
    // Blank lines before the declaration are not XML, so the declaration goes.
    match (
        text.trim_start().starts_with("<?xml"),
        text.split_once("?>"),
    ) {
        (true, Some((before, rest))) => Ok(before.matches('\n').chain([rest]).collect()),
        _ => Ok(text),
    }
}

pub(crate) fn parse(text: &str) -> Result<Document<'_>, String> {
    Document::parse(text).map_err(|error| match error {
        roxmltree::Error::DtdDetected => {
            "the file has a DOCTYPE, whose entities are never resolved; remove it and write their text in place".into()
        }
        error => format!("the file is not valid XML: {error}"),
    })
}

pub(crate) struct Source<'a> {
    properties: &'a BTreeMap<String, String>,
    line_ends: Vec<usize>,
    /// Elements with an empty name, and their attributes.
    read: RefCell<BTreeSet<(u32, &'static str)>>,
    omitted_whole: RefCell<BTreeSet<u32>>,
    omissions: RefCell<BTreeSet<Omission>>,
}

impl<'a> Source<'a> {
    pub(crate) fn new(text: &str, properties: &'a BTreeMap<String, String>) -> Source<'a> {
        let (read, omitted_whole, omissions) = Default::default();
        Source {
            properties,
            line_ends: text.match_indices('\n').map(|(at, _)| at).collect(),
            read,
            omitted_whole,
            omissions,
        }
    }

    pub(crate) fn element(&'a self, node: Node<'a, 'a>) -> Element<'a> {
        self.read.borrow_mut().insert((node.id().get(), ""));
        Element { source: self, node }
    }

    pub(crate) fn omissions(&'a self, root: Node<'a, 'a>) -> Vec<Omission> {
        let read = self.read.borrow();
        let mut nodes = vec![root];
        while let Some(node) = nodes.pop() {
            let id = node.id().get();
            let element = Element { source: self, node };
            if !read.contains(&(id, "")) {
                element.omit(reasons::of(element.name()));
            } else if !self.omitted_whole.borrow().contains(&id) {
                let names = node
                    .attributes()
                    .filter(|it| it.namespace().is_none())
                    .map(|it| it.name());
                let is_read = |name: &&str| {
                    read.range((id, "")..(id + 1, ""))
                        .any(|(_, known)| known == name)
                };
                names
                    .filter(|name| !is_read(name))
                    .for_each(|name| element.omit_part(name, reasons::of(name)));
                nodes.extend(node.children().filter(Node::is_element));
            }
        }
        self.omissions.take().into_iter().collect()
    }

    fn expand(&self, mut text: &str) -> Result<String, String> {
        let mut out = String::new();
        while let Some((before, (inside, after))) = text
            .split_once("${")
            .and_then(|(a, b)| Some((a, b.split_once('}')?)))
        {
            let (name, default) = inside
                .split_once(':')
                .map_or((inside, None), |(name, default)| (name, Some(default)));
            let value = self
                .properties
                .get(name)
                .map(String::as_str)
                .or(default.filter(|it| !it.contains("${")));
            out.extend([
                before,
                value.ok_or(format!(
                    "the placeholder has no value; pass --define {name}=VALUE"
                ))?,
            ]);
            text = after;
        }
        out.push_str(text);
        if out.contains(char::REPLACEMENT_CHARACTER) {
            Err("the value is not in the file's encoding".into())
        } else {
            Ok(out)
        }
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Element<'a> {
    source: &'a Source<'a>,
    node: Node<'a, 'a>,
}

/// The text of an attribute, an element or an option in a URL.
pub(crate) struct Item<'a> {
    pub(crate) text: String,
    owner: Element<'a>,
    name: String,
}

impl<'a> Element<'a> {
    pub(crate) fn name(self) -> &'a str {
        self.node.tag_name().name()
    }

    /// Returns the elements at a path such as `a/b`.
    pub(crate) fn all(self, path: &str) -> Vec<Element<'a>> {
        path.split('/').fold(vec![self], |parents, name| {
            let children = parents.iter().flat_map(|parent| parent.node.children());
            children
                .filter(|node| node.tag_name().name() == name)
                .map(|node| self.source.element(node))
                .collect()
        })
    }

    fn item(self, name: &str, text: &str) -> Option<Item<'a>> {
        let text = self
            .source
            .expand(text.trim())
            .map_err(|why| self.omit_part(name, why))
            .ok()?;
        Some(Item {
            text,
            owner: self,
            name: name.into(),
        })
    }

    pub(crate) fn text(self) -> Option<Item<'a>> {
        self.item(
            "",
            &String::from_iter(
                self.node
                    .children()
                    .filter(Node::is_text)
                    .filter_map(|node| node.text()),
            ),
        )
    }

    /// Returns an attribute, or else the text of a child.
    pub(crate) fn get(self, name: &'static str) -> Option<Item<'a>> {
        self.source
            .read
            .borrow_mut()
            .insert((self.node.id().get(), name));
        match self.node.attribute(name) {
            Some(text) => self.item(name, text),
            None => self.all(name).pop()?.text(),
        }
    }

    /// Returns whether the attribute or child exists, even if its value is unusable.
    pub(crate) fn has(self, name: &str) -> bool {
        self.node.has_attribute(name)
            || self
                .node
                .children()
                .any(|node| node.tag_name().name() == name)
    }

    /// Returns a whole number, or `default` if it is absent. One that is unusable is listed, and gives `None`.
    pub(crate) fn number(self, name: &'static str, default: i64) -> Option<i64> {
        if !self.has(name) {
            return Some(default);
        }

        let item = self.get(name)?;
        integer(&item.text).map_err(|why| item.omit(why)).ok()
    }

    /// As [`Element::get`], for a value without which the whole element is omitted.
    pub(crate) fn require(self, name: &'static str) -> Option<Item<'a>> {
        self.get(name).or_else(|| {
            self.omit(format!("it has no usable {name}"));
            None
        })
    }

    pub(crate) fn is(self, name: &'static str, value: &str) -> bool {
        self.get(name)
            .is_some_and(|item| item.text.eq_ignore_ascii_case(value))
    }

    /// Accepts a setting that says what the broker does anyway.
    pub(crate) fn expect(self, name: &'static str, value: &str) {
        self.get(name)
            .filter(|item| !item.text.eq_ignore_ascii_case(value))
            .iter()
            .for_each(|item| item.omit(reasons::of(name)));
    }

    pub(crate) fn omit(self, reason: impl Into<String>) {
        self.source
            .omitted_whole
            .borrow_mut()
            .insert(self.node.id().get());
        self.omit_part("", reason);
    }

    pub(crate) fn omit_part(self, part: &str, reason: impl Into<String>) {
        let line = self
            .source
            .line_ends
            .partition_point(|end| *end < self.node.range().start)
            + 1;
        let what = format!("<{}> {part}", self.name()).trim_end().into();
        self.source.omissions.borrow_mut().insert(Omission {
            line,
            what,
            reason: reason.into(),
        });
    }
}

impl<'a> Item<'a> {
    pub(crate) fn omit(&self, reason: impl Into<String>) {
        self.owner.omit_part(&self.name, reason);
    }

    /// Splits a URL into its scheme, its address and its options.
    pub(crate) fn url(&self) -> (&str, &str, BTreeMap<&str, Item<'a>>) {
        let (start, query) = self.text.split_once('?').unwrap_or((&self.text, ""));
        let (scheme, address) = start.split_once("://").unwrap_or((start, ""));
        let pairs = query
            .split(['&', ';'])
            .filter_map(|pair| pair.trim().split_once('='));
        let options = pairs.map(|(name, text)| {
            (
                name,
                Item {
                    text: text.into(),
                    owner: self.owner,
                    name: name.into(),
                },
            )
        });
        (scheme, address.trim_end_matches('/'), options.collect())
    }
}
