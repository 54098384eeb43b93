//! The differences from the reference brokers that Packhorse has on purpose. `docs/migration/differences.md` gives their reasons.
//! Those of a cluster from a single broker are in `docs/operations/cluster-guarantees.md`.

use super::compare::Difference;
use super::script::Script;

pub(super) struct Intended {
    /// The subject of its row in the manual's table.
    pub(super) name: &'static str,
    pub(super) handling: Handling,
}

pub(super) enum Handling {
    /// Scripts can meet the difference, and this function recognizes it.
    Explained(fn(&Script, &Difference) -> bool),
    /// As `Explained`, but the difference does not change what later steps do, so the comparison goes on.
    Isolated(fn(&Script, &Difference) -> bool),
    /// The generator avoids the case, or the client leaves the detail out of its observations.
    Avoided,
}

pub(super) const fn avoided(name: &'static str) -> Intended {
    Intended {
        name,
        handling: Handling::Avoided,
    }
}

pub(super) const fn explained(
    name: &'static str,
    recognizes: fn(&Script, &Difference) -> bool,
) -> Intended {
    Intended {
        name,
        handling: Handling::Explained(recognizes),
    }
}

impl Intended {
    pub(super) fn explains(&self, script: &Script, difference: &Difference) -> bool {
        match self.handling {
            Handling::Explained(recognizes) | Handling::Isolated(recognizes) => {
                recognizes(script, difference)
            }
            Handling::Avoided => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Reference, SUITES, Suite};

    fn has_peer(suite: &Suite) -> bool {
        matches!(suite.reference, Reference::Peer(_))
    }

    #[test]
    fn a_cluster_differs_only_as_its_guarantees_say() {
        let page = include_str!("../../../../docs/operations/cluster-guarantees.md");

        for suite in SUITES.iter().filter(|suite| !has_peer(suite)) {
            for rule in suite.intended {
                assert!(
                    page.contains(&format!("\n| {} |", rule.name)),
                    "{}",
                    rule.name
                );
            }
        }
    }

    #[test]
    fn the_manual_lists_exactly_the_intended_differences() {
        let manual = include_str!("../../../../docs/migration/differences.md");

        for suite in SUITES.iter().filter(|suite| has_peer(suite)) {
            // A suite with an import shares the list of its peer.
            let peer = suite.name.trim_end_matches("-import");

            let mut documented = Vec::new();
            for row in manual.lines() {
                let cells: Vec<&str> = row.split('|').map(str::trim).collect();
                if cells.len() > 2 && cells[1].eq_ignore_ascii_case(peer) {
                    documented.push(cells[2]);
                }
            }

            let known: Vec<&str> = suite.intended.iter().map(|rule| rule.name).collect();
            assert_eq!(documented, known, "{}", suite.name);
        }
    }
}
