//! Selectors, groups, consumer ranks and last-value queues in the workload.

use crate::draw::Draw;
use crate::message::DUPLICATE_ID;
use packhorse_history::MessageId;
use packhorse_model::{AddressRule, Pattern, PolicyPatch};

const COLORS: [&str; 3] = ["red", "green", "blue"];
const GROUPS: [&str; 5] = ["a", "b", "c", "d", "e"];

/// Selectors with the colors that they match. The first three match all.
const SELECTORS: [(&str, &[&str]); 6] = [
    ("", &COLORS),
    ("JMSTimestamp = 0", &COLORS),
    ("JMSPriority >= 0", &COLORS),
    ("JMSType = 'red'", &["red"]),
    ("JMSType = 'green' AND JMSPriority < 10", &["green"]),
    ("JMSType LIKE '%re%'", &["red", "green"]),
];

/// How messages are matched to consumers in a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Matching {
    /// All consumers are equivalent.
    #[default]
    None,
    /// Selectors match everything and last-value keys are unique, so the checker's rules on order and progress apply.
    Neutral,
    /// There are real selectors, groups and exclusive consumers.
    Selective,
    /// For scripts: even messages are red and odd ones green.
    Alternating {
        /// All messages are in one group.
        is_grouped: bool,
    },
}

impl Matching {
    /// Returns the matching of a run.
    pub fn of_seed(seed: u64) -> Matching {
        match Draw::new(seed, 61).below(6) {
            0 => Matching::Neutral,
            1 => Matching::Selective,
            _ => Matching::None,
        }
    }

    /// Returns whether a consumer may leave messages for others.
    pub fn is_selective(self) -> bool {
        matches!(self, Matching::Selective | Matching::Alternating { .. })
    }

    /// Returns the settings that the queues need.
    pub fn address_rule(self) -> Option<AddressRule> {
        if self != Matching::Neutral {
            return None;
        }

        let mut settings = PolicyPatch::default();
        settings
            .set("last_value_key", DUPLICATE_ID)
            .expect("the setting is valid");
        Some(AddressRule::new(Pattern::any(), settings))
    }

    /// Returns the labels of a message. A resend gets the same labels.
    pub(crate) fn labels(self, id: MessageId) -> Labels<'static> {
        if let Matching::Alternating { is_grouped } = self {
            let color = Some(COLORS[id.sequence as usize % 2]);
            let group = is_grouped.then_some(GROUPS[0]);
            return Labels {
                color,
                group,
                closes_group: false,
            };
        }

        if self != Matching::Selective {
            return Labels::default();
        }
        let mut draw = Draw::new(id.sequence, 62 + u64::from(id.producer));
        Labels {
            color: Some(COLORS[draw.below(COLORS.len())]),
            // A producer keeps to one group, so the checker's order per producer is the order within groups.
            group: GROUPS
                .get(id.producer as usize % (2 * GROUPS.len()))
                .copied(),
            closes_group: draw.chance(5),
        }
    }

    pub(crate) fn draw_terms(self, draw: &mut Draw) -> Option<Terms> {
        if self == Matching::None {
            return None;
        }

        let is_selective = self == Matching::Selective;
        let choices = if is_selective { SELECTORS.len() } else { 3 };
        let (selector, colors) = SELECTORS[draw.below(choices)];
        Some(Terms {
            selector,
            colors,
            priority: draw.below(2) as u8,
            exclusive: is_selective && draw.chance(10),
        })
    }
}

/// The fields of a message that consumers are matched by.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Labels<'a> {
    /// The `JMSType`.
    pub(crate) color: Option<&'static str>,
    pub(crate) group: Option<&'a str>,
    pub(crate) closes_group: bool,
}

/// The selector, priority and exclusivity of a consuming link.
#[derive(Clone, Copy, Debug)]
pub struct Terms {
    pub(crate) selector: &'static str,
    colors: &'static [&'static str],
    pub(crate) priority: u8,
    pub(crate) exclusive: bool,
}

impl Terms {
    /// Returns the terms of a consumer that selects one color.
    pub fn only(color: &str) -> Terms {
        let (selector, colors) = SELECTORS
            .into_iter()
            .find(|(_, colors)| *colors == [color])
            .expect("a known color");
        Terms {
            selector,
            colors,
            priority: 0,
            exclusive: false,
        }
    }

    pub(crate) fn selects(&self, matching: Matching, id: MessageId) -> bool {
        matching
            .labels(id)
            .color
            .is_none_or(|color| self.colors.contains(&color))
    }
}
