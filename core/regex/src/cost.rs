//! Estimates the worst cost of an expression from its syntax tree.
//!
//! A *step* is one visit of the matcher to an element. The estimate follows the expression from left
//! to right, and tracks the *arrivals*: how often the matcher can get to the next element.
//!
//! An automaton arrives at most once for each position in the name. Look-arounds and word boundaries
//! need backtracking, which arrives once for each way to get there, and then runs an automaton.

use crate::MAX_BACKTRACKS;
use crate::shape::{ascii_literal, copies, count, is_look_around, is_word_boundary};
use fancy_regex::{Assertion, Expr};

/// The positions in the longest name.
const POSITIONS: usize = 256;
/// The memory of an element, and of an automaton, as a number of steps.
const ELEMENT_MEMORY: usize = 16;
const AUTOMATON_MEMORY: usize = 200;
/// A word boundary compiles to four look-arounds.
const BOUNDARY_STEPS: usize = 4;

/// Returns the steps of the worst match, plus a charge for the memory of the compiled expression.
pub(crate) fn estimate(expression: &Expr) -> usize {
    let elements = count(expression, |_| true);
    let groups = count(expression, |part| matches!(part, Expr::Group(_)));
    let automata = 1
        + 2 * count(expression, is_look_around)
        + BOUNDARY_STEPS * count(expression, is_word_boundary);

    // Each state of an automaton has a slot for each group, which a step may copy.
    let memory = elements * (ELEMENT_MEMORY + 2 * groups) + automata * AUTOMATON_MEMORY;
    let steps = steps_to_end(expression, POSITIONS).saturating_mul(1 + groups / 16);
    steps.saturating_add(memory)
}

fn needs_backtracking(expression: &Expr) -> bool {
    expression.has_descendant_or_self(|part| is_look_around(part) || is_word_boundary(part))
}

/// Returns the steps of a whole expression, or of the inside of a look-around, that is tried at
/// `starts` positions.
fn steps_to_end(expression: &Expr, starts: usize) -> usize {
    if !needs_backtracking(expression) {
        let mut walk = Walk::default();
        walk.element(expression, starts, POSITIONS);
        return walk.steps;
    }

    match expression {
        Expr::Concat(parts) => steps_with_backtracking(parts, starts),
        // Each alternative reaches the end by itself, and is tried anew at each start.
        Expr::Alt(_) | Expr::Group(_) | Expr::Repeat { lo: 0, hi: 1, .. } => {
            let steps = |child: &Expr| {
                if needs_backtracking(child) {
                    steps_to_end(child, starts)
                } else {
                    steps_to_end(child, 1).saturating_mul(starts)
                }
            };
            expression
                .children_iter()
                .map(steps)
                .fold(0, usize::saturating_add)
        }
        _ => steps_with_backtracking(std::slice::from_ref(expression), starts),
    }
}

fn steps_with_backtracking(parts: &[Expr], starts: usize) -> usize {
    let mut walk = Walk {
        is_backtracking: true,
        steps: 0,
    };
    let mut arrivals = starts;

    // What follows the last look-around is one automaton, which runs for each arrival.
    let end = parts
        .iter()
        .rposition(needs_backtracking)
        .map_or(0, |last| last + 1);
    for part in &parts[..end] {
        arrivals = match part {
            // Only one of the starts gets past a leading `^`.
            Expr::Assertion(Assertion::StartText) if walk.steps == 0 => 1,
            _ => walk.element(part, arrivals, MAX_BACKTRACKS),
        };
    }

    // A final `.*` cannot fail, so it runs once.
    let mut tail = &parts[end..];
    if let Some((Expr::Repeat { child, lo: 0, .. }, before)) = tail.split_last()
        && matches!(**child, Expr::Any { .. })
    {
        tail = before;
        walk.add(1, POSITIONS);
    }

    let mut rest = Walk::default();
    rest.sequence(tail, 1, POSITIONS);
    walk.add(arrivals, rest.steps);
    walk.steps
}

#[derive(Default)]
struct Walk {
    is_backtracking: bool,
    steps: usize,
}

impl Walk {
    fn add(&mut self, arrivals: usize, steps_each: usize) {
        self.steps = self
            .steps
            .saturating_add(arrivals.saturating_mul(steps_each));
    }

    /// Adds the steps of an element, and returns the arrivals after it, which are at most `limit`.
    fn element(&mut self, element: &Expr, arrivals: usize, limit: usize) -> usize {
        match element {
            Expr::Concat(parts) => return self.sequence(parts, arrivals, limit),
            Expr::Alt(_) | Expr::Group(_) => {
                let mut departures = 0;
                for child in element.children_iter() {
                    departures += self.element(child, arrivals, limit);
                }
                return departures.min(limit);
            }
            Expr::Repeat { child, hi, .. } => {
                let rounds = (*hi).min(POSITIONS).max(copies(element));
                let entries =
                    arrivals.saturating_mul(ways_to_repeat(child, 0, rounds.saturating_sub(1)));
                let limit_of_copies = limit * copies(element);
                self.element(child, entries.min(limit_of_copies), limit_of_copies);
            }
            Expr::Assertion(Assertion::StartText)
                if !self.is_backtracking && limit == POSITIONS =>
            {
                return 1;
            }
            Expr::LookAround(inside, _) => self.add(arrivals, steps_to_end(inside, 1)),
            _ if is_word_boundary(element) => self.add(arrivals, BOUNDARY_STEPS),
            _ => self.add(arrivals, 1),
        }
        arrivals.saturating_mul(ways(element)).min(limit)
    }

    fn sequence(&mut self, parts: &[Expr], mut arrivals: usize, limit: usize) -> usize {
        let are_literals = |left: &Expr, right: &Expr| {
            ascii_literal(left).is_some() && ascii_literal(right).is_some()
        };

        for run in parts.chunk_by(are_literals) {
            if let [element] = run {
                arrivals = self.element(element, arrivals, limit);
            } else if self.is_backtracking {
                self.add(arrivals, run.len());
            } else {
                // Partial matches of a text overlap only where it repeats its first character.
                let first = ascii_literal(&run[0]);
                let overlaps = run
                    .iter()
                    .filter(|part| ascii_literal(part) == first)
                    .count();
                self.add(1, (arrivals * run.len()).min(limit * overlaps));
            }
        }
        arrivals
    }
}

/// Returns in how many ways an element can match at one position.
fn ways(element: &Expr) -> usize {
    let of_children = element.children_iter().map(ways);
    match element {
        Expr::Concat(_) | Expr::Group(_) => of_children.fold(1, usize::saturating_mul),
        Expr::Alt(_) => of_children.fold(0, usize::saturating_add),
        Expr::Repeat { child, lo, hi, .. } => {
            ways_to_repeat(child, *lo, (*hi).min(POSITIONS).max(*lo))
        }
        _ => 1,
    }
}

/// Returns at least the number of ways in which `child` can match from `min` to `max` times.
fn ways_to_repeat(child: &Expr, min: usize, max: usize) -> usize {
    ways(child)
        .saturating_pow(max as u32)
        .saturating_mul(max - min + 1)
}

#[cfg(test)]
mod tests {
    use crate::Regex;

    #[test]
    fn usual_expressions_are_cheap() {
        for expression in [
            ".*",
            r"^(?!amq\.).*",
            r"^tenant-1234\..*",
            r"\.orders-1234$",
            "^(eu|us)-[0-9]+$",
        ] {
            let cost = Regex::stored(expression).cost();
            assert!(cost < 1_500, "{expression}: {cost}");
        }
    }

    #[test]
    fn a_final_wildcard_counts_once_unless_something_can_fail_after_it() {
        let cost = |expression: &str| Regex::stored(expression).cost();

        for start in [r"(?!amq\.)", r"^.*\.(?!dlq)", r"\borders"] {
            let open = cost(&format!("{start}.*")) - cost(start);
            assert!(open < 500, "{start}: {open}");

            let followed = cost(&format!("{start}.*x")) - cost(start);
            assert!(followed > 50_000, "{start}: {followed}");
        }
    }

    #[test]
    fn backtracking_size_and_groups_are_costly() {
        for expression in [
            "(?=.*a.{60}b)",
            ".*(?=.*x)b",
            "(?!b).*a.{60}b",
            "x|(?!b).*a.{60}b",
            "((?!b).*a.{60}b)?c",
            "^(a|aa)+(?=.*x)",
            "(?:.?){4000}x",
            &"(a?)".repeat(1_000),
        ] {
            let cost = Regex::stored(expression).cost();
            assert!(cost > 500_000, "{expression}: {cost}");
        }
    }
}
