//! A recursive-descent parser. It also refuses operands whose type is wrong for every message.

use crate::expression::Expression;
use crate::lexer::{self, Lexer, Token};
use crate::like::Pattern;
use crate::value::{Comparison, Operator};
use crate::{Field, MAX_BYTES, MAX_DEPTH, MAX_PATTERN_CHARS, SyntaxError, Value};
use alloc::{boxed::Box, collections::BTreeSet, format, string::String, vec, vec::Vec};

type Parsed = Result<Expression, SyntaxError>;
/// A function that parses one production of the grammar.
type Rule<'a> = fn(&mut Parser<'a>) -> Parsed;

const SUMS: &[(&str, Operator)] = &[("+", Operator::Add), ("-", Operator::Subtract)];
const PRODUCTS: &[(&str, Operator)] = &[
    ("*", Operator::Multiply),
    ("/", Operator::Divide),
    ("%", Operator::Remainder),
];
const COMPARISONS: &[(&str, Comparison)] = &[
    ("=", Comparison::Equal),
    ("<>", Comparison::NotEqual),
    ("!=", Comparison::NotEqual),
    ("<", Comparison::Less),
    ("<=", Comparison::LessOrEqual),
    (">", Comparison::Greater),
    (">=", Comparison::GreaterOrEqual),
];

/// The type of an expression, as far as the text alone determines it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Type {
    Condition,
    Number,
    Text,
}

impl Type {
    /// Returns `None` for a header or property, whose type depends on the message.
    fn of(expression: &Expression) -> Option<Type> {
        match expression {
            Expression::Header(_) | Expression::Property(_) => None,
            Expression::Literal(Value::Text(_)) => Some(Type::Text),
            Expression::Literal(Value::Bool(_)) => Some(Type::Condition),
            Expression::Literal(_) | Expression::Arithmetic(..) => Some(Type::Number),
            _ => Some(Type::Condition),
        }
    }

    fn name(self) -> &'static str {
        match self {
            Type::Condition => "a condition",
            Type::Number => "a number",
            Type::Text => "a string",
        }
    }
}

pub(crate) fn parse(text: &str) -> Parsed {
    if text.len() > MAX_BYTES {
        let reason = format!(
            "the selector has {} bytes; the limit is {MAX_BYTES}",
            text.len()
        );
        return Err(SyntaxError::new(text, MAX_BYTES, reason));
    }

    let mut parser = Parser {
        lexer: Lexer::new(text)?,
        depth: 0,
    };
    if parser.lexer.token == Token::End {
        return Ok(Expression::Literal(Value::Bool(true)));
    }

    let start = parser.lexer.start;
    let condition = parser.disjunction()?;
    if parser.lexer.token != Token::End {
        return Err(parser.lexer.expected("an operator or the end"));
    }
    parser.check(Type::Condition, start, condition)
}

struct Parser<'a> {
    lexer: Lexer<'a>,
    /// The current nesting, which [`MAX_DEPTH`] limits.
    depth: usize,
}

/// The grammar, from the lowest precedence to the highest.
///
/// A `start` is the byte offset of an operand that is already parsed. A type error in that operand
/// is reported there.
impl<'a> Parser<'a> {
    fn disjunction(&mut self) -> Parsed {
        self.logical("OR", Parser::conjunction, Expression::Or)
    }

    fn conjunction(&mut self) -> Parsed {
        self.logical("AND", Parser::negation, Expression::And)
    }

    /// Parses one or more terms with `keyword` between them.
    fn logical(
        &mut self,
        keyword: &'static str,
        term: Rule<'a>,
        join: fn(Vec<Expression>) -> Expression,
    ) -> Parsed {
        let start = self.lexer.start;
        let first = term(self)?;
        if self.lexer.token != Token::Fixed(keyword) {
            return Ok(first);
        }

        let mut terms = vec![self.check(Type::Condition, start, first)?];
        while self.lexer.accept(keyword)? {
            terms.push(self.typed(Type::Condition, term)?);
        }
        Ok(join(terms))
    }

    /// Parses a comparison or a predicate, with any number of `NOT` before it.
    fn negation(&mut self) -> Parsed {
        if self.lexer.accept("NOT")? {
            let operand = self.typed(Type::Condition, |parser| parser.nested(Parser::negation))?;
            return Ok(Expression::Not(Box::new(operand)));
        }

        let start = self.lexer.start;
        let left = self.sum()?;
        match self.operator(COMPARISONS)? {
            Some(comparison) => self.comparison(start, left, comparison),
            None => self.predicate(start, left),
        }
    }

    /// Parses the right side of a comparison whose left side and operator have been read.
    fn comparison(&mut self, start: usize, left: Expression, comparison: Comparison) -> Parsed {
        // Only numbers are ordered. For `=` and `<>`, the right side must have the type of the
        // left.
        let common_type = if comparison.needs_order() {
            Some(Type::Number)
        } else {
            Type::of(&left)
        };
        let sides = match common_type {
            Some(common) => [
                self.check(common, start, left)?,
                self.typed(common, Parser::sum)?,
            ],
            None => [left, self.sum()?],
        };

        // A message id without `ID:` has two spellings, so the comparison becomes an `IN`.
        if let [
            Expression::Header(Field::MessageId),
            Expression::Literal(Value::Text(id)),
        ] = &sides
            && !id.starts_with("ID:")
        {
            let ids = with_jms_ids(BTreeSet::from([String::from(&**id)]));
            let is_either = Expression::In(Box::new(Expression::Header(Field::MessageId)), ids);
            return Ok(negate_if(comparison == Comparison::NotEqual, is_either));
        }

        Ok(Expression::Compare(comparison, Box::new(sides)))
    }

    /// Parses the `IS`, `BETWEEN`, `IN` or `LIKE` that follows `left`, if there is one.
    fn predicate(&mut self, start: usize, left: Expression) -> Parsed {
        if self.lexer.accept("IS")? {
            let negated = self.lexer.accept("NOT")?;
            self.lexer.require("NULL")?;
            return Ok(negate_if(negated, Expression::IsNull(Box::new(left))));
        }

        let negated = self.lexer.accept("NOT")?;
        if self.lexer.accept("BETWEEN")? {
            let value = self.check(Type::Number, start, left)?;
            let low = self.typed(Type::Number, Parser::sum)?;
            self.lexer.require("AND")?;
            let high = self.typed(Type::Number, Parser::sum)?;
            Ok(Expression::Between {
                negated,
                operands: Box::new([value, low, high]),
            })
        } else if self.lexer.accept("IN")? {
            let operand = self.check(Type::Text, start, left)?;
            Ok(negate_if(negated, self.membership(operand)?))
        } else if self.lexer.accept("LIKE")? {
            let operand = self.check(Type::Text, start, left)?;
            Ok(negate_if(negated, self.like(operand)?))
        } else if negated {
            Err(self.lexer.expected("BETWEEN, IN or LIKE"))
        } else {
            Ok(left)
        }
    }

    /// Parses the list of strings after `IN`.
    fn membership(&mut self, operand: Expression) -> Parsed {
        self.lexer.require("(")?;
        let mut set = BTreeSet::from([self.lexer.string()?]);
        while self.lexer.accept(",")? {
            set.insert(self.lexer.string()?);
        }
        self.lexer.require(")")?;

        if let Expression::Header(Field::MessageId) = operand {
            set = with_jms_ids(set);
        }

        Ok(Expression::In(Box::new(operand), set))
    }

    /// Parses the pattern after `LIKE`, and its `ESCAPE` clause if there is one.
    fn like(&mut self, operand: Expression) -> Parsed {
        let start = self.lexer.start;
        let pattern = self.lexer.string()?;

        let length = pattern.chars().count();
        if length > MAX_PATTERN_CHARS {
            let reason = format!(
                "the LIKE pattern has {length} characters; the limit is {MAX_PATTERN_CHARS}"
            );
            return Err(self.lexer.error_at(start, reason));
        }

        let mut escape = None;
        if self.lexer.accept("ESCAPE")? {
            if !matches!(&self.lexer.token, Token::Text(text) if text.chars().count() == 1) {
                return Err(self.lexer.expected("one character in single quotes"));
            }
            escape = self.lexer.string()?.pop();
        }

        Ok(Expression::Like(
            Box::new(operand),
            Pattern::new(&pattern, escape),
        ))
    }

    fn sum(&mut self) -> Parsed {
        self.arithmetic(SUMS, Parser::product)
    }

    fn product(&mut self) -> Parsed {
        self.arithmetic(PRODUCTS, Parser::signed)
    }

    /// Parses one or more terms with `operators`, which have equal precedence, between them.
    fn arithmetic(&mut self, operators: &[(&'static str, Operator)], term: Rule<'a>) -> Parsed {
        let start = self.lexer.start;
        let first = term(self)?;

        let mut rest = Vec::new();
        while let Some(operator) = self.operator(operators)? {
            let operand = self.typed(Type::Number, term)?;
            rest.push((operator, operand));
        }
        if rest.is_empty() {
            return Ok(first);
        }

        let first = self.check(Type::Number, start, first)?;
        Ok(Expression::Arithmetic(Box::new(first), rest))
    }

    /// Parses a number or another operand, with any signs before it.
    fn signed(&mut self) -> Parsed {
        let sign = self.operator(&[("+", 1), ("-", -1)])?;

        // The sign is part of a numeric literal, or else the lowest `long` would be out of range.
        if let Token::Number(literal) = self.lexer.token {
            let invalid = || {
                self.lexer
                    .expected("a valid Java long or double (a leading 0 means octal)")
            };
            let value = lexer::number(literal, sign.unwrap_or(1)).ok_or_else(invalid)?;
            self.lexer.advance()?;
            return Ok(Expression::Literal(value));
        }

        // A sign before any other operand is a multiplication by 1 or -1.
        let Some(sign) = sign else {
            return self.primary();
        };
        let operand = self.typed(Type::Number, |parser| parser.nested(Parser::signed))?;
        let factor = Expression::Literal(Value::Integer(sign.into()));
        Ok(Expression::Arithmetic(
            Box::new(operand),
            vec![(Operator::Multiply, factor)],
        ))
    }

    /// Parses an identifier, a string, a boolean or an expression in parentheses.
    fn primary(&mut self) -> Parsed {
        if self.lexer.accept("(")? {
            let inner = self.nested(Parser::disjunction)?;
            self.lexer.require(")")?;
            return Ok(inner);
        }

        let operand = match self.lexer.token.clone() {
            Token::Identifier(name) => match Field::header(&name) {
                Some(header) => Expression::Header(header),
                None => Expression::Property(name),
            },
            Token::Text(text) => Expression::Literal(Value::Text(text.into())),
            Token::Fixed(word @ ("TRUE" | "FALSE")) => {
                Expression::Literal(Value::Bool(word == "TRUE"))
            }
            Token::Fixed("NULL") => {
                return Err(self
                    .lexer
                    .error_at(self.lexer.start, "write IS NULL or IS NOT NULL"));
            }
            _ => return Err(self.lexer.expected("an identifier or a literal")),
        };
        self.lexer.advance()?;
        Ok(operand)
    }

    /// Skips one of the symbols if it is next, and returns its meaning.
    fn operator<T: Copy>(
        &mut self,
        symbols: &[(&'static str, T)],
    ) -> Result<Option<T>, SyntaxError> {
        for &(symbol, meaning) in symbols {
            if self.lexer.accept(symbol)? {
                return Ok(Some(meaning));
            }
        }
        Ok(None)
    }

    /// Parses `rule` one level deeper. The limit on nesting bounds the recursion of parsing and
    /// evaluation.
    fn nested(&mut self, rule: Rule<'a>) -> Parsed {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            let reason = format!(
                "the nesting reaches {} levels; the limit is {MAX_DEPTH}",
                self.depth
            );
            return Err(self.lexer.error_at(self.lexer.start, reason));
        }

        let inner = rule(self);
        self.depth -= 1;
        inner
    }

    /// Parses `rule` and checks the type of the result.
    fn typed(&mut self, wanted: Type, rule: Rule<'a>) -> Parsed {
        let start = self.lexer.start;
        let expression = rule(self)?;
        self.check(wanted, start, expression)
    }

    /// Returns `expression` unless its type is known to differ from `wanted`.
    fn check(&self, wanted: Type, start: usize, expression: Expression) -> Parsed {
        if let Some(found) = Type::of(&expression)
            && found != wanted
        {
            let reason = format!("expected {}, found {}", wanted.name(), found.name());
            return Err(self.lexer.error_at(start, reason));
        }

        Ok(expression)
    }
}

/// Adds the JMS spelling of each message id that lacks `ID:`.
///
/// JMS clients put a prefix on such an id. Other clients show the id without that prefix, and
/// select by what they show.
fn with_jms_ids(mut ids: BTreeSet<String>) -> BTreeSet<String> {
    let mut prefixed = ids
        .iter()
        .filter(|id| !id.starts_with("ID:"))
        .map(|id| ["ID:AMQP_NO_PREFIX:", id].concat())
        .collect();
    ids.append(&mut prefixed);
    ids
}

fn negate_if(negated: bool, condition: Expression) -> Expression {
    if negated {
        Expression::Not(Box::new(condition))
    } else {
        condition
    }
}
