//! What the syntax tree of an expression says about its cost and its matches.
//!
//! The matcher counts only its backtracking steps. [`check`] bounds the work between two of them.

use fancy_regex::{Assertion, Expr, LookAround};

/// Maximum elements of an expression, with its counted repetitions written out.
const MAX_ELEMENTS: usize = 8192;
/// Maximum look-arounds, counted in the same way. Each may read the whole name.
const MAX_LOOK_AROUNDS: usize = 16;
/// Maximum word boundaries, counted in the same way. Each compiles to four short look-arounds.
const MAX_WORD_BOUNDARIES: usize = 64;

/// Refuses an expression whose work between two backtracking steps is large or has no bound.
pub(crate) fn check(expression: &Expr) -> Result<(), String> {
    check_constructs(expression)?;

    let elements = count(expression, |_| true);
    if elements > MAX_ELEMENTS {
        return Err(format!(
            "it must have at most {MAX_ELEMENTS} elements with its repetitions written out, got \
             {elements}"
        ));
    }

    let look_arounds = count(expression, is_look_around);
    if look_arounds > MAX_LOOK_AROUNDS {
        return Err(format!(
            "it must have at most {MAX_LOOK_AROUNDS} look-arounds, got {look_arounds}"
        ));
    }

    let boundaries = count(expression, is_word_boundary);
    if boundaries > MAX_WORD_BOUNDARIES {
        return Err(format!(
            "it must have at most {MAX_WORD_BOUNDARIES} word boundaries, got {boundaries}"
        ));
    }
    Ok(())
}

pub(crate) fn is_word_boundary(expression: &Expr) -> bool {
    matches!(
        expression,
        Expr::Assertion(Assertion::WordBoundary | Assertion::NotWordBoundary)
    )
}

pub(crate) fn is_look_around(expression: &Expr) -> bool {
    matches!(expression, Expr::LookAround(..))
}

fn check_constructs(expression: &Expr) -> Result<(), String> {
    let unsupported = match expression {
        Expr::LookAround(..) if expression.has_descendant(is_look_around) => {
            "a look-around within another"
        }
        Expr::Empty
        | Expr::Any { .. }
        | Expr::Assertion(_)
        | Expr::Literal { .. }
        | Expr::LiteralBytes { .. }
        | Expr::Delegate { .. }
        | Expr::Concat(_)
        | Expr::Alt(_)
        | Expr::Group(_)
        | Expr::LookAround(..)
        | Expr::Repeat { .. } => {
            return expression.children_iter().try_for_each(check_constructs);
        }
        Expr::AtomicGroup(_) => "a possessive repetition",
        _ => "a reference, a condition or a verb",
    };
    Err(format!("{unsupported} is not supported"))
}

/// Returns how often the children of an element occur once it is written out.
pub(crate) fn copies(expression: &Expr) -> usize {
    match *expression {
        Expr::Repeat { lo, hi, .. } if hi == usize::MAX => lo.max(1),
        Expr::Repeat { lo, hi, .. } => hi.max(lo).max(1),
        _ => 1,
    }
}

/// Counts the nodes that satisfy `is_counted`, with the counted repetitions written out.
pub(crate) fn count(expression: &Expr, is_counted: fn(&Expr) -> bool) -> usize {
    let below = expression
        .children_iter()
        .map(|child| count(child, is_counted))
        .fold(0, usize::saturating_add);
    below
        .saturating_mul(copies(expression))
        .saturating_add(is_counted(expression).into())
}

/// Returns whether a name that matches still matches with anything appended to it.
pub(crate) fn ignores_suffix(expression: &Expr) -> bool {
    let is_blind = |part: &Expr| !part.has_descendant_or_self(depends_on_suffix);

    // A final `.*$` takes whatever is appended, because a name has no line breaks.
    if let Expr::Concat(parts) = expression
        && let [start @ .., rest, Expr::Assertion(Assertion::EndText)] = &parts[..]
        && let Expr::Repeat { child, hi, .. } = rest
        && matches!(**child, Expr::Any { .. })
        && *hi == usize::MAX
    {
        return start.iter().all(is_blind);
    }
    is_blind(expression)
}

fn depends_on_suffix(expression: &Expr) -> bool {
    match expression {
        Expr::Assertion(assertion) => *assertion != Assertion::StartText,
        other => is_look_around(other),
    }
}

/// For an expression `^(?!A|B)REST` whose rest [ignores a suffix](ignores_suffix), returns texts
/// such that every name that the look-aheads exclude begins with one of them.
pub(crate) fn excluded_starts(expression: &Expr) -> Option<Vec<String>> {
    let Expr::Concat(parts) = expression else {
        return None;
    };
    let mut rest = parts.strip_prefix(&[Expr::Assertion(Assertion::StartText)])?;

    let mut starts = Vec::new();
    while let [
        Expr::LookAround(excluded, LookAround::LookAheadNeg),
        later @ ..,
    ] = rest
    {
        starts.extend(literal_starts(excluded));
        rest = later;
    }

    ignores_suffix(&Expr::Concat(rest.to_vec())).then_some(starts)
}

/// Returns texts such that every match begins with one of them. A text may be empty.
fn literal_starts(expression: &Expr) -> Vec<String> {
    match expression {
        Expr::Alt(_) | Expr::Group(_) => expression
            .children_iter()
            .flat_map(literal_starts)
            .collect(),
        Expr::Concat(parts) => vec![parts.iter().map_while(ascii_literal).collect()],
        other => vec![ascii_literal(other).unwrap_or_default().into()],
    }
}

/// Returns the one text that an element matches, if that is in ASCII.
pub(crate) fn ascii_literal(element: &Expr) -> Option<&str> {
    match element {
        Expr::Literal { val, casei: false } if val.is_ascii() => Some(val),
        Expr::LiteralBytes { bytes } if bytes.is_ascii() => str::from_utf8(bytes).ok(),
        _ => None,
    }
}
