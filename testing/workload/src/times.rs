//! Expiry, delivery delay and back-off in the workload. Expired messages go to the dead-letter queue.

use crate::draw::Draw;
use packhorse_history::MessageId;
use packhorse_model::{AddressRule, Pattern, PolicyPatch};

/// The maximum random delay or time to live.
pub const LONGEST_MS: u64 = 1_500;

/// The time to live and delivery delay of a message; 0 means none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Times {
    /// The time to live.
    pub ttl_ms: u32,
    /// The delay before delivery.
    pub delay_ms: u32,
}

/// How the messages of a run get a time to live and a delay.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Timing {
    /// No message has either.
    #[default]
    None,
    /// Some messages get random times.
    Drawn,
    /// All messages get the times that a script has set.
    Fixed(Times),
}

impl Timing {
    /// Returns the timing of a run.
    pub fn of_seed(seed: u64) -> Timing {
        if Draw::new(seed, 60).chance(35) {
            Timing::Drawn
        } else {
            Timing::None
        }
    }

    /// Returns the times of a message. A resend gets the same times.
    pub fn times(self, id: MessageId) -> Times {
        match self {
            Timing::None => Times::default(),
            Timing::Fixed(times) => times,
            Timing::Drawn => {
                let mut draw = Draw::new(id.sequence, id.producer.into());
                let mut time = || {
                    let most = [10, 150, LONGEST_MS][draw.below(3)];
                    if draw.chance(12) {
                        draw.range(1, most) as u32
                    } else {
                        0
                    }
                };
                Times {
                    ttl_ms: time(),
                    delay_ms: time(),
                }
            }
        }
    }
}

/// Returns a rule that gives all queues a doubling redelivery delay.
pub fn backoff_rule(first_ms: u64) -> AddressRule {
    let mut settings = PolicyPatch::default();
    for (name, value) in [
        ("redelivery_delay_ms", first_ms),
        ("redelivery_multiplier", 2),
    ] {
        settings
            .set(name, &value.to_string())
            .expect("the setting is valid");
    }
    AddressRule::new(Pattern::any(), settings)
}
