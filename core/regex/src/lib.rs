//! Regular expressions that select names, for permissions and policies.
//!
//! An expression means what it means to RabbitMQ: it has PCRE's syntax, works on bytes, and matches
//! anywhere in a name unless it is anchored. A construct that would mean something else here, or
//! whose cost has no bound, is refused. `dialect.rs` checks the former, and `shape.rs` the latter.

mod cost;
mod dialect;
mod shape;
#[cfg(test)]
mod tests;

use fancy_regex::{BytesMode, Expr, RegexBuilder};
use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;
use std::sync::{Arc, OnceLock};

/// Maximum length of an expression.
pub const MAX_BYTES: usize = 4096;
/// Maximum backtracking steps in one match. Only look-arounds and word boundaries need any.
pub const MAX_BACKTRACKS: usize = 10_000;
/// Maximum memory of each automaton of an expression.
const MAX_AUTOMATON_BYTES: usize = 1 << 20;
/// Maximum memory of the cache of an automaton, which grows with the variety of the names.
const MAX_CACHE_BYTES: usize = 32 << 10;

/// A regular expression. It is cheap to clone, and compares by its text.
#[derive(Clone)]
pub struct Regex(Arc<Shared>);

struct Shared {
    text: Box<str>,
    /// Holds `None` if the text does not compile.
    program: OnceLock<Option<Program>>,
    cost: OnceLock<usize>,
}

struct Program {
    matcher: fancy_regex::Regex,
    /// Replaces `matcher` for a name beyond ASCII, if the expression has word boundaries. It needs
    /// more backtracking steps.
    latin_matcher: Option<fancy_regex::Regex>,
    /// See [`shape::ignores_suffix`].
    ignores_suffix: bool,
    /// See [`shape::excluded_starts`].
    excluded_starts: Option<Vec<String>>,
}

/// Why an expression was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid regular expression \"{excerpt}\": {rule}")]
pub struct RegexError {
    excerpt: String,
    rule: String,
}

/// Why it is unknown whether a name matches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MatchError {
    /// The match was abandoned after [`MAX_BACKTRACKS`] steps.
    #[error("the match needs more than {MAX_BACKTRACKS} backtracking steps")]
    LimitExceeded,
    /// The text of a [stored](Regex::stored) expression does not compile.
    #[error("the stored regular expression is invalid")]
    Invalid,
}

fn build(translated: &str) -> Result<fancy_regex::Regex, String> {
    RegexBuilder::new(translated)
        .bytes_mode(BytesMode::Ascii)
        .backtrack_limit(MAX_BACKTRACKS)
        .delegate_size_limit(MAX_AUTOMATON_BYTES)
        .delegate_dfa_size_limit(MAX_CACHE_BYTES)
        .build()
        .map_err(|error| error.to_string())
}

impl Program {
    fn compile(text: &str) -> Result<Program, String> {
        if text.len() > MAX_BYTES {
            let length = text.len();
            return Err(format!(
                "it must have at most {MAX_BYTES} bytes, got {length}"
            ));
        }

        let translated = dialect::translate(text)?;
        let tree = Expr::parse_tree(&translated).map_err(|error| error.to_string())?;
        shape::check(&tree.expr)?;

        let latin = dialect::with_latin_boundaries(&translated);
        Ok(Program {
            matcher: build(&translated)?,
            latin_matcher: latin.as_deref().map(build).transpose()?,
            ignores_suffix: shape::ignores_suffix(&tree.expr),
            excluded_starts: shape::excluded_starts(&tree.expr),
        })
    }
}

impl Regex {
    /// Checks and compiles an expression. The empty one matches every name.
    ///
    /// # Errors
    /// The text is malformed, exceeds a limit, or uses a construct that is not supported.
    pub fn new(text: &str) -> Result<Regex, RegexError> {
        let program = Program::compile(text).map_err(|rule| RegexError {
            excerpt: format!("{text:.100}").replace(char::is_control, " "),
            rule,
        })?;

        Ok(Regex(Arc::new(Shared {
            text: text.into(),
            program: OnceLock::from(Some(program)),
            cost: OnceLock::new(),
        })))
    }

    /// Takes a text that [`Regex::new`] accepted before it was stored. It is compiled at the first
    /// match, so that reading many records does not stall a shard.
    pub fn stored(text: &str) -> Regex {
        Regex(Arc::new(Shared {
            text: text.into(),
            program: OnceLock::new(),
            cost: OnceLock::new(),
        }))
    }

    /// Compiles a [stored](Regex::stored) expression ahead of its first match, for all its clones.
    /// Unlike a match, this allocates no cache for the calling thread.
    pub fn compile(&self) {
        self.program().ok();
    }

    /// Returns the expression as it was given.
    pub fn as_str(&self) -> &str {
        &self.0.text
    }

    /// Estimates the steps of the worst match against a name of 255 bytes, plus a charge for the
    /// expression's memory. It does not compile the expression. An invalid one costs nothing.
    pub fn cost(&self) -> usize {
        let estimate = || {
            let translated = dialect::translate(self.as_str()).ok()?;
            let tree = Expr::parse_tree(&translated).ok()?;
            shape::check(&tree.expr).ok()?;
            Some(cost::estimate(&tree.expr))
        };
        *self.0.cost.get_or_init(|| estimate().unwrap_or(0))
    }

    /// Returns whether the expression matches any part of `name`.
    ///
    /// # Errors
    /// The result is unknown. The same expression and name always give the same error.
    pub fn is_match(&self, name: &str) -> Result<bool, MatchError> {
        let program = self.program()?;
        let matcher = match &program.latin_matcher {
            Some(latin) if !name.is_ascii() => latin,
            _ => &program.matcher,
        };

        matcher
            .is_match(name.as_bytes())
            .map_err(|_| MatchError::LimitExceeded)
    }

    /// Returns whether the expression is known to match every name that begins with `prefix`.
    ///
    /// # Errors
    /// As [`Regex::is_match`].
    pub fn matches_all_with_prefix(&self, prefix: &str) -> Result<bool, MatchError> {
        if !self.program()?.ignores_suffix {
            return Ok(false);
        }
        self.is_match(prefix)
    }

    /// As [`Regex::matches_all_with_prefix`], but also sees through leading exclusions that no such
    /// name can meet, as in `^(?!amq\.)` for the prefix `orders.`.
    ///
    /// # Errors
    /// As [`Regex::is_match`].
    pub fn covers_prefix(&self, prefix: &str) -> Result<bool, MatchError> {
        let Some(excluded) = &self.program()?.excluded_starts else {
            return self.matches_all_with_prefix(prefix);
        };

        let may_apply = |start: &String| start.starts_with(prefix) || prefix.starts_with(start);
        if excluded.iter().any(may_apply) {
            return Ok(false);
        }
        self.is_match(prefix)
    }

    fn program(&self) -> Result<&Program, MatchError> {
        let compile = || Program::compile(self.as_str()).ok();
        let program = self.0.program.get_or_init(compile);
        program.as_ref().ok_or(MatchError::Invalid)
    }
}

/// Returns an expression that matches `text` literally.
pub fn escape(text: &str) -> String {
    fancy_regex::escape(text).into_owned()
}

impl FromStr for Regex {
    type Err = RegexError;

    fn from_str(text: &str) -> Result<Regex, RegexError> {
        Regex::new(text)
    }
}

impl fmt::Display for Regex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for Regex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Regex").field(&self.as_str()).finish()
    }
}

impl PartialEq for Regex {
    fn eq(&self, other: &Regex) -> bool {
        self.as_str() == other.as_str()
    }
}

impl Eq for Regex {}

impl Ord for Regex {
    fn cmp(&self, other: &Regex) -> Ordering {
        self.as_str().cmp(other.as_str())
    }
}

impl PartialOrd for Regex {
    fn partial_cmp(&self, other: &Regex) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
