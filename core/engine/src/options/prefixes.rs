//! The prefixes by which clients of Artemis say whether a name is a queue or a topic.

/// Prefixes that are removed from the addresses of clients, such as `jms.queue.`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AddressPrefixes {
    /// Each of these precedes the name of a queue.
    pub anycast: Vec<String>,
    /// Each of these precedes the name of a topic.
    pub multicast: Vec<String>,
}

/// An address without its prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unprefixed<'a> {
    /// What follows the prefix.
    pub name: &'a str,
    /// The prefix was one for topics.
    pub is_topic: bool,
}

impl AddressPrefixes {
    /// Returns whether no prefix is configured.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.anycast.is_empty() && self.multicast.is_empty()
    }

    /// Removes the longest prefix that `address` begins with. Returns `None` if there is none.
    pub fn strip<'a>(&self, address: &'a str) -> Option<Unprefixed<'a>> {
        let of_queues = self.anycast.iter().map(|prefix| (prefix, false));
        let of_topics = self.multicast.iter().map(|prefix| (prefix, true));

        of_queues
            .chain(of_topics)
            .filter(|(prefix, _)| !prefix.is_empty())
            .filter_map(|(prefix, is_topic)| {
                let name = address.strip_prefix(prefix.as_str())?;
                Some(Unprefixed { name, is_topic })
            })
            .min_by_key(|unprefixed| unprefixed.name.len())
    }
}
