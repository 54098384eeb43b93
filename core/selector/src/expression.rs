//! The syntax tree and its evaluation in three-valued logic, where `None` is unknown.

use crate::like::Pattern;
use crate::value::{Comparison, Operator};
use crate::{Field, Fields, Key, Value};
use alloc::{boxed::Box, collections::BTreeSet, string::String, vec::Vec};

/// A node of the syntax tree. Chains of operators are lists, so the nesting limit bounds the depth
/// of the tree.
#[derive(Clone, Debug)]
pub(crate) enum Expression {
    Literal(Value<'static>),
    Header(Field<'static>),
    Property(String),
    /// A property whose text counts as the number or boolean that it spells.
    Converted(String),
    /// The first operand, then each operator with its right operand. Evaluated from left to right.
    Arithmetic(Box<Expression>, Vec<(Operator, Expression)>),
    Compare(Comparison, Box<[Expression; 2]>),
    /// The value, then the lower and the upper bound.
    Between {
        negated: bool,
        operands: Box<[Expression; 3]>,
    },
    In(Box<Expression>, BTreeSet<String>),
    Like(Box<Expression>, Pattern),
    IsNull(Box<Expression>),
    Not(Box<Expression>),
    And(Vec<Expression>),
    Or(Vec<Expression>),
}

impl Expression {
    /// Evaluates the expression as a condition. Null is unknown, and any other value that is not a
    /// boolean is false.
    pub(crate) fn truth(&self, message: &dyn Fields) -> Option<bool> {
        self.evaluate(message)
            .compare(Comparison::Equal, &Value::Bool(true))
    }

    fn evaluate<'a>(&'a self, message: &'a dyn Fields) -> Value<'a> {
        let truth = match self {
            Expression::Literal(value) => return value.borrowed(),
            Expression::Header(field) => return message.get(*field),
            Expression::Property(name) => return message.get(Field::Property(name)),
            Expression::Converted(name) => return message.get(Field::Property(name)).parsed(),
            Expression::Arithmetic(first, rest) => {
                let first = first.evaluate(message);
                return rest.iter().fold(first, |left, (operator, right)| {
                    left.apply(*operator, &right.evaluate(message))
                });
            }
            Expression::Compare(comparison, sides) => {
                let [left, right] = &**sides;
                left.evaluate(message)
                    .compare(*comparison, &right.evaluate(message))
            }
            Expression::Between { negated, operands } => {
                let [value, low, high] =
                    operands.each_ref().map(|operand| operand.evaluate(message));
                if *negated {
                    any_true([
                        value.compare(Comparison::Less, &low),
                        value.compare(Comparison::Greater, &high),
                    ])
                } else {
                    all_true([
                        value.compare(Comparison::GreaterOrEqual, &low),
                        value.compare(Comparison::LessOrEqual, &high),
                    ])
                }
            }
            // The Jakarta Messaging TCK requires that a number matches neither `IN` nor `NOT IN`.
            Expression::In(operand, set) => match operand.evaluate(message) {
                Value::Text(text) => Some(set.contains(&*text)),
                _ => None,
            },
            Expression::Like(operand, pattern) => match operand.evaluate(message) {
                Value::Null => None,
                Value::Text(text) => Some(pattern.matches(&text)),
                _ => Some(false),
            },
            Expression::IsNull(operand) => Some(operand.evaluate(message) == Value::Null),
            Expression::Not(operand) => operand.truth(message).map(|truth| !truth),
            Expression::And(terms) => all_true(terms.iter().map(|term| term.truth(message))),
            Expression::Or(terms) => any_true(terms.iter().map(|term| term.truth(message))),
        };

        truth.map_or(Value::Null, Value::Bool)
    }

    /// Marks the properties that this expression uses as numbers or booleans, so that their text is
    /// parsed during evaluation. Returns whether there are any.
    pub(crate) fn convert_text(&mut self) -> bool {
        let may_be_text = |side: &Expression| {
            matches!(
                side,
                Expression::Literal(Value::Text(_))
                    | Expression::Property(_)
                    | Expression::Header(_)
            )
        };

        let operands: Vec<&mut Expression> = match self {
            Expression::Property(name) => {
                *self = Expression::Converted(core::mem::take(name));
                return true;
            }
            // `=` and `<>` can compare two texts, which must then stay texts.
            Expression::Compare(comparison, sides)
                if !comparison.needs_order() && sides.iter().all(may_be_text) =>
            {
                return false;
            }
            Expression::Compare(_, sides) => sides.iter_mut().collect(),
            Expression::Arithmetic(first, rest) => rest
                .iter_mut()
                .map(|(_, operand)| operand)
                .chain([&mut **first])
                .collect(),
            Expression::Between { operands, .. } => operands.iter_mut().collect(),
            Expression::Not(operand) => return operand.convert_text(),
            Expression::And(terms) | Expression::Or(terms) => terms.iter_mut().collect(),
            _ => return false,
        };

        let mut has_converted = false;
        for operand in operands {
            has_converted |= operand.convert_text();
        }
        has_converted
    }

    /// Returns a field and the key that it must have for this condition to be true.
    pub(crate) fn equality(&self) -> Option<(Field<'_>, Key<'_>)> {
        match self {
            Expression::Compare(Comparison::Equal, sides) => match &**sides {
                [Expression::Literal(value), other] | [other, Expression::Literal(value)] => {
                    other.field().zip(value.key())
                }
                _ => None,
            },
            Expression::In(operand, set) if set.len() == 1 => {
                Some((operand.field()?, Key::Text(set.first()?)))
            }
            // Every term must be true, so use the equality that matches the fewest messages.
            Expression::And(terms) => terms
                .iter()
                .filter_map(Expression::equality)
                .min_by_key(|&(field, key)| selectivity_rank(field, key)),
            _ => None,
        }
    }

    fn field(&self) -> Option<Field<'_>> {
        match self {
            Expression::Header(field) => Some(*field),
            Expression::Property(name) => Some(Field::Property(name)),
            _ => None,
        }
    }
}

/// Ranks an equality by how many messages it is likely to match. The lowest rank matches the
/// fewest.
fn selectivity_rank(field: Field<'_>, key: Key<'_>) -> u8 {
    match (field, key) {
        (Field::CorrelationId | Field::MessageId, _) => 0,
        (Field::Property(_) | Field::GroupId, Key::Text(_) | Key::Number(_)) => 1,
        _ => 2,
    }
}

/// Three-valued `AND`.
fn all_true(terms: impl IntoIterator<Item = Option<bool>>) -> Option<bool> {
    combine(false, terms)
}

/// Three-valued `OR`.
fn any_true(terms: impl IntoIterator<Item = Option<bool>>) -> Option<bool> {
    combine(true, terms)
}

/// Returns `decisive` as soon as a term has that value. Otherwise the result is unknown if any term
/// is.
fn combine(decisive: bool, terms: impl IntoIterator<Item = Option<bool>>) -> Option<bool> {
    let mut result = Some(!decisive);
    for term in terms {
        match term {
            Some(truth) if truth == decisive => return term,
            Some(_) => {}
            None => result = None,
        }
    }
    result
}
