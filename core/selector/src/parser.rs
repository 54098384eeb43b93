//! A recursive-descent parser. It also refuses operands whose type is wrong for every message.

use crate::expression::Expression;
use crate::lexer::{self, Lexer, Token};
use crate::like::Pattern;
use crate::value::{Comparison, Operator};
use crate::{Field, MAX_BYTES, MAX_DEPTH, MAX_PATTERN_CHARS, SyntaxError, Value};
use alloc::{boxed::Box, collections::BTreeSet, format, string::String, vec, vec::Vec};

type Parsed = Result<Expression, SyntaxError>;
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

#[derive(Clone, Copy, PartialEq, Eq)]
enum Type {
    Condition,
    Number,
    Text,
}

impl Type {
    /// `None` if the message decides.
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
    let (start, condition) = (parser.lexer.start, parser.disjunction()?);
    if parser.lexer.token != Token::End {
        return Err(parser.lexer.expected("an operator or the end"));
    }
    parser.check(Type::Condition, start, condition)
}

struct Parser<'a> {
    lexer: Lexer<'a>,
    depth: usize,
}

/// The grammar, from the lowest precedence to the highest.
impl<'a> Parser<'a> {
    fn disjunction(&mut self) -> Parsed {
        self.logical(
            "OR",
            |parser| parser.logical("AND", Parser::negation, Expression::And),
            Expression::Or,
        )
    }

    fn logical(
        &mut self,
        keyword: &'static str,
        term: Rule<'a>,
        join: fn(Vec<Expression>) -> Expression,
    ) -> Parsed {
        let (start, first) = (self.lexer.start, term(self)?);
        if self.lexer.token != Token::Fixed(keyword) {
            return Ok(first);
        }
        let mut terms = vec![self.check(Type::Condition, start, first)?];
        while self.lexer.accept(keyword)? {
            terms.push(self.typed(Type::Condition, term)?);
        }
        Ok(join(terms))
    }

    fn negation(&mut self) -> Parsed {
        if self.lexer.accept("NOT")? {
            return Ok(negate_if(
                true,
                self.typed(Type::Condition, |parser| parser.nested(Parser::negation))?,
            ));
        }
        let (start, left) = (self.lexer.start, self.sum()?);
        match self.operator(COMPARISONS)? {
            Some(comparison) => self.comparison(start, left, comparison),
            None => self.predicate(start, left),
        }
    }

    fn comparison(&mut self, start: usize, left: Expression, comparison: Comparison) -> Parsed {
        let sides = match comparison
            .needs_order()
            .then_some(Type::Number)
            .or(Type::of(&left))
        {
            Some(common) => [
                self.check(common, start, left)?,
                self.typed(common, Parser::sum)?,
            ],
            None => [left, self.sum()?],
        };
        if let [
            Expression::Header(Field::MessageId),
            Expression::Literal(Value::Text(id)),
        ] = &sides
            && !id.starts_with("ID:")
        {
            let ids = with_jms_ids(BTreeSet::from([String::from(&**id)]));
            let is_one = Expression::In(Box::new(Expression::Header(Field::MessageId)), ids);
            return Ok(negate_if(comparison == Comparison::NotEqual, is_one));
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
            let (value, low) = (
                self.check(Type::Number, start, left)?,
                self.typed(Type::Number, Parser::sum)?,
            );
            self.lexer.require("AND")?;
            Ok(Expression::Between {
                negated,
                operands: Box::new([value, low, self.typed(Type::Number, Parser::sum)?]),
            })
        } else if self.lexer.accept("IN")? {
            Ok(negate_if(
                negated,
                self.membership(self.check(Type::Text, start, left)?)?,
            ))
        } else if self.lexer.accept("LIKE")? {
            Ok(negate_if(
                negated,
                self.like(self.check(Type::Text, start, left)?)?,
            ))
        } else if negated {
            Err(self.lexer.expected("BETWEEN, IN or LIKE"))
        } else {
            Ok(left)
        }
    }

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

    fn like(&mut self, operand: Expression) -> Parsed {
        let (start, pattern) = (self.lexer.start, self.lexer.string()?);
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
        self.arithmetic(SUMS, |parser| parser.arithmetic(PRODUCTS, Parser::signed))
    }

    fn arithmetic(&mut self, operators: &[(&'static str, Operator)], term: Rule<'a>) -> Parsed {
        let (start, first, mut rest) = (self.lexer.start, term(self)?, Vec::new());
        while let Some(operator) = self.operator(operators)? {
            rest.push((operator, self.typed(Type::Number, term)?));
        }
        if rest.is_empty() {
            return Ok(first);
        }
        Ok(Expression::Arithmetic(
            Box::new(self.check(Type::Number, start, first)?),
            rest,
        ))
    }

    fn signed(&mut self) -> Parsed {
        let sign = self.operator(&[("+", 1), ("-", -1)])?;
        if let Token::Number(literal) = self.lexer.token {
            let invalid = || {
                self.lexer
                    .expected("a valid Java long or double (a leading 0 means octal)")
            };
            let value = lexer::number(literal, sign.unwrap_or(1)).ok_or_else(invalid)?;
            return self.lexer.advance().map(|()| Expression::Literal(value));
        }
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

    fn primary(&mut self) -> Parsed {
        if self.lexer.accept("(")? {
            let inner = self.nested(Parser::disjunction)?;
            return self.lexer.require(")").map(|()| inner);
        }
        let operand = match self.lexer.token.clone() {
            Token::Identifier(name) => {
                Field::header(&name).map_or(Expression::Property(name), Expression::Header)
            }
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
        self.lexer.advance().map(|()| operand)
    }

    /// Skips one of the symbols if it is next, and returns its meaning.
    fn operator<T: Copy>(
        &mut self,
        symbols: &[(&'static str, T)],
    ) -> Result<Option<T>, SyntaxError> {
        let found = symbols
            .iter()
            .find(|(symbol, _)| self.lexer.token == Token::Fixed(symbol));
        found
            .map(|(_, meaning)| self.lexer.advance().map(|()| *meaning))
            .transpose()
    }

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

    fn typed(&mut self, wanted: Type, rule: Rule<'a>) -> Parsed {
        let (start, expression) = (self.lexer.start, rule(self)?);
        self.check(wanted, start, expression)
    }

    fn check(&self, wanted: Type, start: usize, expression: Expression) -> Parsed {
        match Type::of(&expression).filter(|found| *found != wanted) {
            Some(found) => Err(self.lexer.error_at(
                start,
                format!("expected {}, found {}", wanted.name(), found.name()),
            )),
            None => Ok(expression),
        }
    }
}

/// JMS clients put a prefix on a message id that lacks `ID:`. Other clients show the id without it, and select by that.
fn with_jms_ids(mut ids: BTreeSet<String>) -> BTreeSet<String> {
    let bare = ids.iter().filter(|id| !id.starts_with("ID:"));
    ids.append(&mut bare.map(|id| ["ID:AMQP_NO_PREFIX:", id].concat()).collect());
    ids
}

fn negate_if(negated: bool, condition: Expression) -> Expression {
    if negated {
        Expression::Not(Box::new(condition))
    } else {
        condition
    }
}
