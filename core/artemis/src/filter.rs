//! How the JMS client spells selectors, `noLocal` and subscriptions in the terms of Core.

/// Each word of a filter, and the word of a selector that it stands for.
const WORDS: [[&str; 2]; 8] = [
    ["AMQDurable", "JMSDeliveryMode"],
    ["AMQPriority", "JMSPriority"],
    ["AMQTimestamp", "JMSTimestamp"],
    ["AMQUserID", "JMSMessageID"],
    ["AMQExpiration", "JMSExpiration"],
    ["AMQGroupID", "JMSXGroupID"],
    ["'DURABLE'", "'PERSISTENT'"],
    ["'NON_DURABLE'", "'NON_PERSISTENT'"],
];
const NO_LOCAL: &str = "__AMQ_CID<>'";
const AND: &str = " AND ";

/// Splits text into string literals, identifiers and single other characters.
fn words(mut text: &str) -> impl Iterator<Item = &str> {
    let is_letter = |c: char| c.is_alphanumeric() || c == '_' || c == '$';
    std::iter::from_fn(move || {
        let end = match text.chars().next()? {
            '\'' => text[1..].find('\'').map(|at| at + 2),
            first if is_letter(first) => text.find(|c| !is_letter(c)),
            other => Some(other.len_utf8()),
        };
        let word;
        (word, text) = text.split_at(end.unwrap_or(text.len()));
        Some(word)
    })
}

fn translate(text: &str, pairs: &[[&'static str; 2]], from: usize) -> String {
    words(text)
        .map(|word| {
            pairs
                .iter()
                .find(|pair| pair[from] == word)
                .map_or(word, |pair| pair[1 - from])
        })
        .collect()
}

/// What a filter says in the terms of JMS.
///
/// It displays as the JMS client writes it. Other clients may spell the same filter differently.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    /// Empty if there is none.
    pub selector: String,
    /// The connection whose messages are left out.
    pub no_local: Option<String>,
}

impl Filter {
    /// The longest text of a filter, in bytes. It has room for the longest selector and client id.
    pub const MAX_BYTES: usize = 128 * 1024;

    /// Reads a filter. The selector is not checked.
    pub fn parse(text: &str) -> Filter {
        let split = text.rsplit_once(NO_LOCAL).and_then(|(before, id)| {
            let selector = if before.is_empty() {
                before
            } else {
                before.strip_suffix(AND)?
            };
            Some((
                selector,
                id.strip_suffix('\'').filter(|id| !id.contains('\''))?,
            ))
        });
        let selector = split.map_or(text, |(selector, _)| selector);
        // The literals may also be the values of a property.
        let pairs = if words(selector).any(|word| word == WORDS[0][0]) {
            &WORDS[..]
        } else {
            &WORDS[..6]
        };
        Filter {
            selector: translate(selector, pairs, 0),
            no_local: split.map(|(_, id)| id.into()),
        }
    }

    /// Returns the text as the resource adapter writes it, which leaves a selector untranslated.
    pub fn untranslated(&self) -> String {
        self.with_no_local(self.selector.clone())
    }

    /// Returns whether a filter's text must be stored in order to show every client the same text again.
    pub fn is_ambiguous(text: &str) -> bool {
        let filter = Filter::parse(text);
        let is_blank = !filter.selector.is_empty() && filter.selector.trim().is_empty();
        is_blank || filter.to_string() != text || filter.untranslated() != text
    }

    /// Returns whether both filters are equal but for blanks around the selector.
    pub fn is_equivalent(&self, other: &Filter) -> bool {
        self.selector.trim() == other.selector.trim() && self.no_local == other.no_local
    }

    fn with_no_local(&self, selector: String) -> String {
        match &self.no_local {
            None => selector,
            Some(id) if selector.is_empty() => format!("{NO_LOCAL}{id}'"),
            Some(id) => format!("{selector}{AND}{NO_LOCAL}{id}'"),
        }
    }

    /// Returns a word that only Artemis gives a meaning.
    pub fn unsupported(&self) -> Option<&str> {
        words(&self.selector)
            .find(|word| ["AMQSize", "AMQFullSize", "AMQAddress", "__AMQ_CID"].contains(word))
    }
}

impl std::fmt::Display for Filter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.with_no_local(translate(&self.selector, &WORDS, 1)))
    }
}

/// The subscription that the name of a queue stands for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubscriptionName {
    /// The JMS client id, if the name has one.
    pub client_id: Option<String>,
    /// The JMS subscription name.
    pub name: String,
}

impl SubscriptionName {
    /// Reads `[CLIENT.]NAME`, with dots escaped by a backslash. Any other text is a name as a whole.
    pub fn parse(queue: &str, durable: bool) -> SubscriptionName {
        let (mut characters, mut client_id, mut name) = (
            queue
                .strip_prefix("nonDurable.")
                .filter(|_| !durable)
                .unwrap_or(queue)
                .chars(),
            None,
            String::new(),
        );
        while let Some(character) = characters.next() {
            match character {
                '\\' => name.extend(characters.next()),
                '.' if client_id.is_some() => {
                    return SubscriptionName {
                        client_id: None,
                        name: queue.into(),
                    };
                }
                '.' => client_id = Some(std::mem::take(&mut name)),
                _ => name.push(character),
            }
        }
        SubscriptionName { client_id, name }
    }
}
