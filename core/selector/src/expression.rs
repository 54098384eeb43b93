//! The syntax tree and its evaluation in three-valued logic, where `None` is unknown.

use crate::like::Pattern;
use crate::value::{Comparison, Operator};
use crate::{Field, Fields, Key, Value};
use alloc::{boxed::Box, collections::BTreeSet, string::String, vec::Vec};

/// Chains of operators are lists, so the depth of the tree is bounded by the nesting limit.
#[derive(Clone, Debug)]
pub(crate) enum Expression {
    Literal(Value<'static>),
    Header(Field<'static>),
    Property(String),
    /// A property whose text counts as the number or boolean that it spells.
    Converted(String),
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
            Expression::Compare(comparison, sides) => sides[0]
                .evaluate(message)
                .compare(*comparison, &sides[1].evaluate(message)),
            Expression::Between { negated, operands } => {
                let [value, low, high] =
                    operands.each_ref().map(|operand| operand.evaluate(message));
                let (to_low, to_high) = match negated {
                    true => (Comparison::Less, Comparison::Greater),
                    false => (Comparison::GreaterOrEqual, Comparison::LessOrEqual),
                };
                combine(
                    *negated,
                    [value.compare(to_low, &low), value.compare(to_high, &high)],
                )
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
            Expression::And(terms) => combine(false, terms.iter().map(|term| term.truth(message))),
            Expression::Or(terms) => combine(true, terms.iter().map(|term| term.truth(message))),
        };
        truth.map_or(Value::Null, Value::Bool)
    }

    /// Converts the properties that this expression uses as numbers or booleans. Returns whether there are any.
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
            Expression::Compare(comparison, sides)
                if !comparison.needs_order() && sides.iter().all(may_be_text) =>
            {
                return false;
            }
            Expression::Compare(_, sides) => sides.iter_mut().collect(),
            Expression::Arithmetic(first, rest) => rest
                .iter_mut()
                .map(|(_, it)| it)
                .chain([&mut **first])
                .collect(),
            Expression::Between { operands, .. } => operands.iter_mut().collect(),
            Expression::Not(operand) => return operand.convert_text(),
            Expression::And(terms) | Expression::Or(terms) => terms.iter_mut().collect(),
            _ => return false,
        };
        operands
            .into_iter()
            .fold(false, |any, operand| operand.convert_text() | any)
    }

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
            // Prefer the term that is likely to match the fewest messages.
            Expression::And(terms) => {
                terms
                    .iter()
                    .filter_map(Expression::equality)
                    .min_by_key(|term| match term {
                        (Field::CorrelationId | Field::MessageId, _) => 0,
                        (Field::Property(_) | Field::GroupId, Key::Text(_) | Key::Number(_)) => 1,
                        _ => 2,
                    })
            }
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

/// `OR` if `decisive` is true, and `AND` if it is false. Stops at the first term with that value.
fn combine(decisive: bool, terms: impl IntoIterator<Item = Option<bool>>) -> Option<bool> {
    let mut result = Some(!decisive);
    for term in terms {
        if term == Some(decisive) {
            return term;
        }
        result = result.and(term);
    }
    result
}
