//! The coverage table of a campaign (entry state × event × fault), and the minimum coverage that a long campaign needs.

use super::outcome::Cells;
use crate::fault::Kind;
use packhorse_queue::entry::{Event, State, transition};
use std::fmt::Write;

/// Minimum number of times that each kind of fault must hit work in flight in a long campaign.
const HITS: u64 = 20;

/// Number of seeds from which a campaign must have full coverage. The rarest kinds of fault hit once in three runs, and
/// the rarest transition occurs about once in forty, so none is missing by chance after 1,000 runs.
const SEEDS: u64 = 1_000;

fn cell(state: State, event: Event) -> usize {
    state as usize * Event::ALL.len() + event as usize
}

/// Returns the (state, event) pairs that are valid entry transitions.
fn pairs() -> Vec<(State, Event)> {
    let all = State::ALL
        .into_iter()
        .flat_map(|state| Event::ALL.iter().copied().map(move |event| (state, event)));
    all.filter(|(state, event)| transition(*state, *event).is_ok())
        .collect()
}

/// Returns one sentence per coverage gap: a kind of fault with too few hits or with no transition, or a transition that
/// never occurred. A campaign of fewer than [`SEEDS`] seeds has no gaps.
pub(crate) fn gaps(
    seeds: u64,
    hits: &[u64; Kind::COUNT],
    cells: &Cells,
    first_seed: u64,
) -> Vec<String> {
    let is_required = |event: Event| match first_seed {
        // Topic and cluster worlds have too few messages in queues to reach every transition.
        crate::TOPIC_SEEDS.. => false,
        // `Abandon` needs a queue to be deleted during a move between two shards, which is too rare in linked worlds.
        crate::NETWORK_SEEDS.. => event != Event::Abandon,
        _ => true,
    };

    let mut gaps = Vec::new();
    if seeds < SEEDS {
        return gaps;
    }

    let is_drawn =
        |kind: &Kind| first_seed <= crate::CLUSTER_SEEDS || crate::plan::cluster::weight(*kind) > 0;
    for kind in Kind::ALL.into_iter().filter(is_drawn) {
        let hits = hits[kind as usize];
        if hits < HITS {
            gaps.push(format!(
                "blind: {} hit work in flight {hits} times, {HITS} are wanted",
                kind.name()
            ));
        }

        if cells[kind as usize].iter().all(|count| *count == 0) {
            gaps.push(format!(
                "blind: no entry changed its state during {}",
                kind.name()
            ));
        }
    }

    for (state, event) in pairs() {
        let count: u64 = cells.iter().map(|cells| cells[cell(state, event)]).sum();
        // Abandoning a peer may duplicate messages and discarding loses them, so only scripted tests do that.
        // Only OpenWire consumers retain deliveries, and simulated clients speak AMQP.
        let is_scripted_only = matches!(
            event,
            Event::ReclaimInDoubt
                | Event::Discard
                | Event::Retain
                | Event::DecideRetain
                | Event::RetainInterrupted
        );

        if count == 0 && is_required(event) && !is_scripted_only {
            gaps.push(format!(
                "blind: no entry in state {state:?} ever took {event:?}"
            ));
        }
    }
    gaps
}

/// Formats a count in at most four characters.
fn short(count: u64) -> String {
    match count {
        0 => ".".to_owned(),
        1..=9_999 => count.to_string(),
        10_000..=999_999 => format!("{}k", count / 1_000),
        1_000_000..=999_999_999 => format!("{}M", count / 1_000_000),
        _ => format!("{}G", count / 1_000_000_000),
    }
}

/// Formats the table, with a row for each kind of fault and a column for each valid transition.
pub(crate) fn table(hits: &[u64; Kind::COUNT], cells: &Cells) -> String {
    let pairs = pairs();
    let mut text = String::from("transitions of entries while a fault lasted\n");
    for (at, (state, event)) in pairs.iter().enumerate() {
        let _written = writeln!(text, "  {} = {state:?} × {event:?}", letter(at));
    }

    let _written = write!(text, "{:<22}{:>8}", "fault", "hits");
    for at in 0..pairs.len() {
        let _written = write!(text, "{:>6}", letter(at));
    }
    text.push('\n');

    let names = Kind::ALL.into_iter().map(Kind::name).chain(["none"]);
    for (row, name) in names.enumerate() {
        let hits = hits.get(row).map_or(String::new(), u64::to_string);
        let _written = write!(text, "{name:<22}{hits:>8}");
        for (state, event) in &pairs {
            let _written = write!(text, "{:>6}", short(cells[row][cell(*state, *event)]));
        }
        text.push('\n');
    }
    text
}

/// The name of a column: a to z, then aa to az.
fn letter(at: usize) -> String {
    let letter = char::from(b'a' + (at % 26) as u8);
    if at < 26 {
        letter.to_string()
    } else {
        format!("a{letter}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coverage::CELLS;

    #[test]
    fn coverage_gaps_are_reported() {
        let mut hits = [HITS; Kind::COUNT];
        let mut cells = vec![[1; CELLS]; Kind::COUNT + 1];
        assert_eq!(gaps(SEEDS, &hits, &cells, 1), [""; 0]);

        hits[Kind::Kill as usize] = HITS - 1;
        cells[Kind::Stop as usize] = [0; CELLS];
        for (state, event) in [
            (State::Acquired, Event::Postpone),
            (State::Staged, Event::Abandon),
        ] {
            for row in &mut cells {
                row[cell(state, event)] = 0;
            }
        }

        assert_eq!(
            gaps(SEEDS - 1, &hits, &cells, 1),
            [""; 0],
            "it was too short to say"
        );
        assert_eq!(
            gaps(SEEDS, &hits, &cells, crate::NETWORK_SEEDS + 1).len(),
            3
        );
        assert_eq!(
            gaps(SEEDS, &hits, &cells, crate::TOPIC_SEEDS + 1).len(),
            2,
            "every kind of fault must still hit"
        );

        let gaps = gaps(SEEDS, &hits, &cells, 1);
        assert_eq!(gaps.len(), 4, "{gaps:?}");
        for (gap, word) in gaps.iter().zip(["kill", "stop", "Abandon", "Postpone"]) {
            assert!(gap.contains(word), "{gap}");
        }
    }

    #[test]
    fn the_table_has_a_row_for_each_kind() {
        let text = table(&[7; Kind::COUNT], &vec![[12_345; CELLS]; Kind::COUNT + 1]);
        for name in Kind::ALL.into_iter().map(Kind::name).chain(["none"]) {
            let row = text
                .lines()
                .find(|line| line.split(' ').next() == Some(name))
                .expect(name);
            assert_eq!(row.matches("12k").count(), pairs().len(), "{row}");
        }
    }
}
