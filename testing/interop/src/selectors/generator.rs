//! Generates a message and a selector from a seed. The values come from small sets, so that many comparisons hold.

use fastrand::Rng;
use packhorse_selector::{Field, Fields, Value};
use std::fmt;

const INTEGERS: &[&str] = &[
    "i",
    "i",
    "l",
    "l",
    "-i",
    "+l",
    "0",
    "1",
    "2",
    "-3",
    "7L",
    "0x10",
    "010",
    "5000000000",
];
const FRACTIONS: &[&str] = &["f", "d", "-d", "0.5", "2.", ".25", "-1.5", "1E1", "25e-1"];
const STRINGS: &[&str] = &[
    "", "a", "A", "ab", "aab", "a_b", "a%", "it's", "é", "a.b", "1", "true",
];
const COMPARISONS: &[&str] = &["=", "<>", "<", "<=", ">", ">="];

/// A rule of the specification that Artemis does not follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rule {
    /// A comparison of unlike types is false. Artemis makes `<>` true.
    UnlikeTypes,
    /// Arithmetic uses Java's numeric promotion. Artemis divides integers as doubles.
    IntegerDivision,
    /// A comparison with null is unknown. Artemis makes `=` and `<>` true or false if the right side is null.
    NullOperand,
    /// Numbers compare as in Java, where -0.0 equals 0.0. Artemis orders them.
    NegativeZero,
}

pub(super) const RULES: [Rule; 4] = [
    Rule::UnlikeTypes,
    Rule::IntegerDivision,
    Rule::NullOperand,
    Rule::NegativeZero,
];

/// The name, Java type and value of each property.
pub(super) struct Message(Vec<(&'static str, &'static str, String)>);

/// Returns the seed's message and selector. The selector is rewritten so that it does not depend on the `explicit` rules.
pub(super) fn generate(seed: u64, explicit: &[Rule]) -> (Message, String) {
    let mut generator = Generator {
        random: Rng::with_seed(seed),
        explicit,
    };
    (generator.message(), generator.condition(3))
}

impl Fields for Message {
    fn get(&self, field: Field<'_>) -> Value<'_> {
        let found = self
            .0
            .iter()
            .find(|(name, ..)| field == Field::Property(name));
        found.map_or(Value::Null, |(_, java_type, text)| match *java_type {
            "boolean" => Value::Bool(text == "true"),
            "int" | "long" => text.parse().map_or(Value::Other, Value::Integer),
            "float" => text.parse().map_or(Value::Other, Value::Float),
            "double" => text.parse().map_or(Value::Other, Value::Double),
            _ => Value::Text(text.into()),
        })
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0
            .iter()
            .try_for_each(|(name, java_type, text)| write!(f, "\t{name}:{java_type}:{text}"))
    }
}

struct Generator<'a> {
    random: Rng,
    explicit: &'a [Rule],
}

impl Generator<'_> {
    fn pick(&mut self, from: &[&'static str]) -> &'static str {
        from[self.random.usize(..from.len())]
    }

    fn message(&mut self) -> Message {
        const LONGS: &[&str] = &["0", "1", "2", "7", "-3", "16", "5000000000"];
        const FLOATS: &[&str] = &["0", "0.5", "2", "-1.5", "7"];
        const DOUBLES: &[&str] = &["0", "0.5", "2", "0.1", "1e10"];

        let mut properties = vec![
            ("b", "boolean", self.random.bool().to_string()),
            ("i", "int", self.random.i32(-3..9).to_string()),
            ("l", "long", self.pick(LONGS).into()),
            ("f", "float", self.pick(FLOATS).into()),
            ("d", "double", self.pick(DOUBLES).into()),
            ("s", "string", self.pick(STRINGS).into()),
            ("t", "string", self.pick(STRINGS).into()),
        ];

        // One property in seven is missing.
        properties.retain(|_| self.random.u8(..7) > 0);
        Message(properties)
    }

    fn condition(&mut self, depth: u8) -> String {
        match self.random.u8(..if depth == 0 { 8 } else { 18 }) {
            0..=2 => {
                let left = self.operand(2);
                let operator = self.pick(COMPARISONS);
                let right = self.operand(1);
                self.comparison(&left, operator, &right)
            }
            3 => {
                let value = self.operand(1);
                let not = self.pick(&["", "not "]);
                format!(
                    "{value} {not}BETWEEN {} AND {}",
                    self.operand(0),
                    self.operand(1)
                )
            }
            4..=6 => self.predicate(),
            7 => self.unlike_types(),
            8..=10 => format!(
                "{}({})",
                self.pick(&["", "NOT "]),
                self.condition(depth - 1)
            ),
            _ => [self.condition(depth - 1), self.condition(depth - 1)]
                .join(self.pick(&[" AND ", " OR ", " and ", " or "])),
        }
    }

    fn comparison(&self, left: &str, operator: &str, right: &str) -> String {
        let plain = format!("{left} {operator} {right}");
        if !self.explicit.contains(&Rule::NullOperand) {
            return plain;
        }
        format!("({plain} AND {right} IS NOT NULL OR {right} IS NULL AND absent)")
    }

    fn predicate(&mut self) -> String {
        let not = self.pick(&["", "NOT "]);
        let equals = self.pick(&["=", "<>"]);
        match self.random.u8(..8) {
            0 => format!("{not}b"),
            1 => format!("b {equals} {}", self.pick(&["TRUE", "false"])),
            2 => format!("{} IS {not}NULL", self.pick(&["b", "i", "d", "s", "S"])),
            3 => self.comparison("s", equals, "t"),
            4 => format!("s {equals} {}", self.string()),
            5 => format!(
                "s {not}IN ({})",
                (0..self.random.u8(1..7))
                    .map(|_| self.string())
                    .collect::<Vec<_>>()
                    .join(", ")
            ),
            _ => {
                let pieces = ["%", "%", "_", "a", "a", "b", ".", "!_", "!%"];
                let pattern: String = (0..self.random.u8(..4))
                    .map(|_| self.pick(&pieces))
                    .collect();
                format!("s {not}LIKE '{pattern}'{}", self.pick(&["", " ESCAPE '!'"]))
            }
        }
    }

    fn string(&mut self) -> String {
        format!("'{}'", self.pick(STRINGS).replace('\'', "''"))
    }

    fn unlike_types(&mut self) -> String {
        let text = self.pick(&[
            "s = 1",
            "s <> 1",
            "s > 0",
            "s = TRUE",
            "i = '1'",
            "i <> '1'",
            "i IN ('1')",
            "i LIKE '1'",
            "b <> 1",
        ]);

        // False, or unknown without the property.
        let is_rewritten = self.explicit.contains(&Rule::UnlikeTypes) && !text.contains(" IN ");
        if is_rewritten {
            format!("({text:.1} IS NULL AND absent)")
        } else {
            text.into()
        }
    }

    fn operand(&mut self, depth: u8) -> String {
        self.number(depth)
            + if self.explicit.contains(&Rule::NegativeZero) {
                " + 0"
            } else {
                ""
            }
    }

    fn number(&mut self, depth: u8) -> String {
        match self.random.u8(..if depth == 0 { 8 } else { 16 }) {
            0..=4 => self.pick(INTEGERS).into(),
            5..=7 => self.pick(FRACTIONS).into(),
            8 => match (self.pick(INTEGERS), self.pick(&["2", "3", "-2"])) {
                (a, b) if self.explicit.contains(&Rule::IntegerDivision) => {
                    format!("(({a} - {a} % {b}) / {b})")
                }
                (a, b) => format!("({a} / {b})"),
            },
            9 => self.number(depth - 1) + self.pick(&[" / 2.0", " / 0.5", " / -3E0"]),
            10 => format!("{}({})", self.pick(&["", "-"]), self.number(depth - 1)),
            _ => [self.number(depth - 1), self.number(depth - 1)]
                .join(self.pick(&[" + ", " - ", " * "])),
        }
    }
}
