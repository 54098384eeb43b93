//! Values, with comparison and arithmetic under Java's numeric promotion.

use alloc::borrow::Cow;
use core::cmp::Ordering;

/// The value of a field or an expression.
#[derive(Clone, Debug, PartialEq)]
pub enum Value<'a> {
    /// Absent or unknown.
    Null,
    /// A boolean.
    Bool(bool),
    /// An integer of any width.
    Integer(i64),
    /// A Java `float`.
    Float(f32),
    /// A Java `double`.
    Double(f64),
    /// A string.
    Text(Cow<'a, str>),
    /// Present, but of a type that compares with nothing.
    Other,
}

/// What a value is indexed by. Values that compare equal have the same key; different numbers may
/// share one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Key<'a> {
    /// A boolean.
    Bool(bool),
    /// The bits of the nearest `float`, the least precise type that a comparison promotes to.
    Number(u32),
    /// A string.
    Text(&'a str),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Comparison {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

impl Comparison {
    pub(crate) fn needs_order(self) -> bool {
        !matches!(self, Comparison::Equal | Comparison::NotEqual)
    }

    /// Returns whether two operands in this order satisfy the comparison. `order` is `None` if an
    /// operand is NaN.
    fn holds(self, order: Option<Ordering>) -> bool {
        let Some(order) = order else {
            return self == Comparison::NotEqual;
        };

        match self {
            Comparison::Equal => order.is_eq(),
            Comparison::NotEqual => order.is_ne(),
            Comparison::Less => order.is_lt(),
            Comparison::LessOrEqual => order.is_le(),
            Comparison::Greater => order.is_gt(),
            Comparison::GreaterOrEqual => order.is_ge(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operator {
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
}

impl Operator {
    /// Wraps on overflow, as Java does. Returns `None` for a division by zero.
    fn on_integers(self, a: i64, b: i64) -> Option<i64> {
        match self {
            Operator::Add => Some(a.wrapping_add(b)),
            Operator::Subtract => Some(a.wrapping_sub(b)),
            Operator::Multiply => Some(a.wrapping_mul(b)),
            Operator::Divide | Operator::Remainder if b == 0 => None,
            Operator::Divide => Some(a.wrapping_div(b)),
            Operator::Remainder => Some(a.wrapping_rem(b)),
        }
    }

    fn on_doubles(self, a: f64, b: f64) -> f64 {
        match self {
            Operator::Add => a + b,
            Operator::Subtract => a - b,
            Operator::Multiply => a * b,
            Operator::Divide => a / b,
            Operator::Remainder => a % b,
        }
    }
}

/// Two numbers in their common type.
enum Promoted {
    Integers(i64, i64),
    Floats(f32, f32),
    Doubles(f64, f64),
}

impl Value<'_> {
    /// Returns the key by which an index finds this value. `Null` and `Other` equal no value, and
    /// have no key.
    pub fn key(&self) -> Option<Key<'_>> {
        match self {
            Value::Bool(value) => Some(Key::Bool(*value)),
            Value::Text(text) => Some(Key::Text(text)),
            _ => {
                // Adding zero turns -0.0 into 0.0.
                let number = self.as_double()? as f32 + 0.0;
                Some(Key::Number(number.to_bits()))
            }
        }
    }

    /// Returns the same value without copying its text.
    pub fn borrowed(&self) -> Value<'_> {
        match self {
            Value::Text(text) => Value::Text(Cow::Borrowed(text)),
            other => other.clone(),
        }
    }

    /// Returns the number or boolean that a text spells, and any other value as it is.
    pub(crate) fn parsed(self) -> Self {
        let Value::Text(text) = &self else {
            return self;
        };

        let text = text.trim();
        if let Ok(integer) = text.parse::<i64>() {
            Value::Integer(integer)
        } else if let Ok(double) = text.parse::<f64>()
            && double.is_finite()
        {
            Value::Double(double)
        } else if text.eq_ignore_ascii_case("true") {
            Value::Bool(true)
        } else if text.eq_ignore_ascii_case("false") {
            Value::Bool(false)
        } else {
            self
        }
    }

    fn as_double(&self) -> Option<f64> {
        match *self {
            Value::Integer(number) => Some(number as f64),
            Value::Float(number) => Some(number.into()),
            Value::Double(number) => Some(number),
            _ => None,
        }
    }

    /// Converts both values to their common numeric type. Returns `None` if either is not a number.
    fn promote(&self, other: &Value<'_>) -> Option<Promoted> {
        Some(match (self, other) {
            (Value::Integer(a), Value::Integer(b)) => Promoted::Integers(*a, *b),
            (Value::Double(_), _) | (_, Value::Double(_)) => {
                Promoted::Doubles(self.as_double()?, other.as_double()?)
            }
            _ => Promoted::Floats(self.as_double()? as f32, other.as_double()? as f32),
        })
    }

    /// Returns `None` (unknown) if either side is null, and false if the types cannot be compared
    /// in this way.
    pub(crate) fn compare(&self, comparison: Comparison, other: &Value<'_>) -> Option<bool> {
        let order = match (self, other) {
            (Value::Null, _) | (_, Value::Null) => return None,
            (Value::Text(a), Value::Text(b)) if !comparison.needs_order() => a.partial_cmp(b),
            (Value::Bool(a), Value::Bool(b)) if !comparison.needs_order() => a.partial_cmp(b),
            _ => match self.promote(other) {
                Some(Promoted::Integers(a, b)) => a.partial_cmp(&b),
                Some(Promoted::Floats(a, b)) => a.partial_cmp(&b),
                Some(Promoted::Doubles(a, b)) => a.partial_cmp(&b),
                None => return Some(false),
            },
        };
        Some(comparison.holds(order))
    }

    /// Computes `self operator other`. The result is null if either side is not a number, or an
    /// integer is divided by zero.
    pub(crate) fn apply(&self, operator: Operator, other: &Value<'_>) -> Value<'static> {
        match self.promote(other) {
            Some(Promoted::Integers(a, b)) => operator
                .on_integers(a, b)
                .map_or(Value::Null, Value::Integer),
            Some(Promoted::Floats(a, b)) => {
                Value::Float(operator.on_doubles(a.into(), b.into()) as f32)
            }
            Some(Promoted::Doubles(a, b)) => Value::Double(operator.on_doubles(a, b)),
            None => Value::Null,
        }
    }
}
