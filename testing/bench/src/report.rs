//! The full report of a run, with tables and charts. Each group of cases has its own section.

use crate::chart::{self, Panel};
use crate::row::Row;
use crate::scenario::{Case, Rate, Work};
use crate::slot::Noise;
use crate::stats::{self, Range};
use crate::system;
use crate::targets;
use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The markers around a report in its page, and the file with its measurements.
pub(crate) struct Place<'a> {
    begin: &'a str,
    end: &'a str,
    table: &'a str,
}

const PIPES: Place<'_> = Place {
    begin: "<!-- measured: begin -->",
    end: "<!-- measured: end -->",
    table: "performance.csv",
};
const TRANSACTIONS: Place<'_> = Place {
    begin: "<!-- measured with transactions: begin -->",
    end: "<!-- measured with transactions: end -->",
    table: "performance-tx.csv",
};

const FIXED_RATE: Place<'_> = Place {
    begin: "<!-- B4: begin -->",
    end: "<!-- B4: end -->",
    table: "performance-b4.csv",
};
const PROTON: Place<'_> = Place {
    begin: "<!-- Proton: begin -->",
    end: "<!-- Proton: end -->",
    table: "performance-proton.csv",
};

pub(crate) const PAGE: &str = "target/bench-report/report.md";

/// Returns the path of a file beside the report, and creates its folder.
pub(crate) fn path_of(file: &str) -> Result<PathBuf, String> {
    let path = Path::new(PAGE).with_file_name(file);
    fs::create_dir_all(path.with_file_name(""))
        .map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(path)
}

/// Groups of cases that are measured separately have separate places.
pub(crate) fn place(cases: &[Case], proton: bool) -> &'static Place<'static> {
    if proton {
        &PROTON
    } else if cases.iter().any(Case::transacted) {
        &TRANSACTIONS
    } else if cases.iter().all(|case| case.rate != Rate::Window) {
        &FIXED_RATE
    } else {
        &PIPES
    }
}

impl Place<'_> {
    pub(crate) fn csv(&self) -> Result<PathBuf, String> {
        path_of(self.table)
    }

    fn replace(&self, report: &str) -> Result<(), String> {
        let mut before = fs::read_to_string(path_of("report.md")?).unwrap_or_default();
        if !before.contains(self.begin) {
            before += &format!("{}\n{}\n\n", self.begin, self.end);
        }
        fs::write(PAGE, put(&before, self, report)?).map_err(|error| format!("{PAGE}: {error}"))
    }
}

/// The results of a run, with everything that its report needs.
pub(crate) struct Run<'a> {
    pub(crate) rows: &'a [Row],
    pub(crate) cases: &'a [Case],
    /// Ours first.
    pub(crate) systems: Vec<String>,
    /// The facts that each system reports about itself.
    pub(crate) facts: Vec<(String, Vec<(String, String)>)>,
    pub(crate) rounds: u32,
    /// The client was Qpid Proton C.
    pub(crate) proton: bool,
    pub(crate) seed: u64,
    pub(crate) dir: &'a Path,
    pub(crate) noise: Noise,
}

impl Run<'_> {
    fn has_chart(&self, case: &Case) -> bool {
        self.systems.len() > 1
            && !case.transacted()
            && self.rows.iter().any(|row| row.case == case.name)
    }

    pub(crate) fn chart_name(&self, subject: &str) -> String {
        format!("{subject}{}", if self.proton { "-proton" } else { "" })
    }

    fn panel<'a>(&'a self, case: &Case, title: &'a str, figure: &str) -> Panel<'a> {
        let bar = |system: &'a String| {
            Some((
                &**system,
                stats::figure(self.rows, case.name, system, figure)?.median,
            ))
        };
        Panel {
            title,
            bars: self.systems.iter().filter_map(bar).collect(),
        }
    }
}

/// Writes the charts and puts the report into the page.
pub(crate) fn write(run: &Run<'_>) -> Result<(), String> {
    for case in run.cases.iter().filter(|case| run.has_chart(case)) {
        let first = match case.rate {
            Rate::Window => ("Messages per second", "per_second"),
            _ => ("Confirm p99, µs", "confirm_p99_us"),
        };
        let second = if run.proton {
            ("RSS, MiB", "rss_mib")
        } else {
            ("Confirm p99.9, µs", "confirm_p99_9_us")
        };

        let figures = [first, second, ("Broker CPU per message, µs", "cpu_us")];
        chart::write(
            &run.chart_name(case.name),
            &figures.map(|(title, figure)| run.panel(case, title, figure)),
        )?;
    }
    place(run.cases, run.proton).replace(&render(run)?)
}

/// Replaces the text between the markers of this name.
pub(crate) fn write_section(name: &str, report: &str) -> Result<(), String> {
    Place {
        begin: &format!("<!-- {name}: begin -->"),
        end: &format!("<!-- {name}: end -->"),
        table: "",
    }
    .replace(report)
}

/// Returns `text` with `report` between the markers.
fn put(text: &str, place: &Place<'_>, report: &str) -> Result<String, String> {
    let Place {
        begin: first,
        end: last,
        ..
    } = place;
    let (Some(begin), Some(end)) = (text.find(first), text.find(last)) else {
        return Err(format!(
            "the report goes between `{first}` and `{last}`, and they are not there"
        ));
    };

    if end < begin {
        return Err(format!("`{last}` stands before `{first}`"));
    }
    Ok(format!(
        "{}\n{}\n{}",
        &text[..begin + first.len()],
        report.trim_end(),
        &text[end..]
    ))
}

fn render(run: &Run<'_>) -> Result<String, String> {
    let mut out = String::new();
    conditions(run, &mut out)?;
    reached(run, &mut out);
    for case in run.cases {
        match case.work {
            Work::Pipe => one_case(run, case, &mut out),
            Work::Move { .. } => moved(run, case, &mut out),
            Work::Recover { .. } => recovered(run, case, &mut out),
        }
    }

    if place(run.cases, run.proton).table == PIPES.table {
        durability(run, &mut out);
    }
    Ok(out)
}

/// Describes when, how and on which machine this run was measured.
pub(crate) fn provenance(dir: &Path) -> Result<String, String> {
    let told =
        |program: &str, arguments: &[&str]| system::text(Command::new(program).args(arguments));
    let date = humantime::format_rfc3339(std::time::SystemTime::now()).to_string();
    let commit =
        told("git", &["describe", "--always", "--dirty"]).unwrap_or_else(|_| "unknown".into());
    let file_system = told("stat", &["-f", "-c", "%T", &dir.to_string_lossy()])?;
    let cpu = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let cpu = cpu
        .lines()
        .find_map(|line| line.strip_prefix("model name"))
        .unwrap_or("unknown")
        .trim_start_matches([':', '\t', ' ']);

    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let kernel = told("uname", &["-sr"])?;
    let words: Vec<String> = std::env::args().skip(2).collect();
    Ok(format!(
        "Measured on {} at commit {} with `cargo xtask bench {}`. {cpu}, {cores} cores, {}, {}.",
        &date[..10],
        commit.trim(),
        words.join(" "),
        kernel.trim(),
        file_system.trim(),
    ))
}

fn conditions(run: &Run<'_>, out: &mut String) -> Result<(), String> {
    let _ = write!(
        out,
        "{}\n{} rounds, seed {}. ",
        provenance(run.dir)?,
        run.rounds,
        run.seed
    );

    let Noise {
        foreign_percent,
        apart_percent,
    } = run.noise;
    let table = place(run.cases, run.proton).table;
    let _ = writeln!(
        out,
        "Noise limits: {foreign_percent} % CPU use by other processes, {apart_percent} % between disk probes. \
         All measurements, including void ones: [{table}]({table}).\n"
    );
    Ok(())
}

/// A column of a case's table.
struct Column {
    title: &'static str,
    /// The name of the figure in a row.
    figure: &'static str,
    digits: usize,
}

/// Returns the columns for which the case has a figure.
fn columns_of(run: &Run<'_>, case: &Case) -> Vec<Column> {
    let column = |title, figure, digits| Column {
        title,
        figure,
        digits,
    };
    let mut columns = vec![
        column("messages/s", "per_second", 0),
        column("broker CPU µs", "cpu_us", 2),
        column("confirm p50 µs", "confirm_p50_us", 0),
        column("p99", "confirm_p99_us", 0),
        column("p99.9", "confirm_p99_9_us", 0),
        column("end to end p99 µs", "end_to_end_p99_us", 0),
        column("RSS MiB", "rss_mib", 0),
    ];
    if run.proton {
        columns.push(column("confirmed/s", "confirmed_per_second", 0));
    }

    columns.retain(|column| {
        run.rows
            .iter()
            .any(|row| row.case == case.name && row.get(column.figure).is_some())
    });
    columns
}

/// Writes a table with each system's figures for a case.
fn figures_table(run: &Run<'_>, case: &Case, out: &mut String) {
    let columns = columns_of(run, case);
    let titles: Vec<_> = columns.iter().map(|column| column.title).collect();
    let _ = writeln!(out, "| system | rounds | {} |", titles.join(" | "));
    let _ = writeln!(out, "|---|---|{}", "---|".repeat(titles.len()));

    for system in &run.systems {
        let mut cells = Vec::new();
        for column in &columns {
            let range = stats::figure(run.rows, case.name, system, column.figure);
            cells.push(cell(range, column.digits));
        }

        let rounds = counting(run, case, system);
        let _ = writeln!(out, "| {system} | {rounds} | {} |", cells.join(" | "));
    }
    out.push('\n');
}

fn one_case(run: &Run<'_>, case: &Case, out: &mut String) {
    let rows = run.rows;
    if !rows.iter().any(|row| row.case == case.name) {
        return;
    }

    let _ = writeln!(out, "### {}: {}\n", case.name, case.what);
    if run.has_chart(case) {
        let _ = writeln!(out, "{}\n", chart::link(&run.chart_name(case.name)));
    }

    figures_table(run, case, out);
    if run.systems.len() > 1 {
        ratios(run, case, out);
    }
    if case.scenario == "B1" {
        beside(run, case, out);
    }
    voids(run, case, out);
}

/// Writes the targets for transactions, and whether they were met.
fn reached(run: &Run<'_>, out: &mut String) {
    let targets = targets::targets(run.rows);
    if targets.is_empty() {
        return;
    }

    out.push_str("| measure | target | result | status |\n|---|---|---|---|\n");
    for target in targets {
        let met = if target.met { "met" } else { "not met" };
        let _ = writeln!(
            out,
            "| {} | {} | {} | {met} |",
            target.what,
            target.wanted,
            cell(target.reached, target.digits)
        );
    }
    out.push('\n');
}

/// Writes the results of a case in which workers move messages.
fn moved(run: &Run<'_>, case: &Case, out: &mut String) {
    if !run.rows.iter().any(|row| row.case == case.name) {
        return;
    }
    let _ = writeln!(out, "### {}: {}\n", case.name, case.what);
    out.push_str("| system | rounds | messages/s | transactions/s | broker CPU µs/message | client CPU µs/message | commit p50 µs | p99 | p99.9 | transaction p50 µs | p99 | flushes /1,000 messages | RSS MiB |\n");
    out.push_str("|---|---|---|---|---|---|---|---|---|---|---|---|---|\n");

    for system in run
        .systems
        .iter()
        .filter(|system| run.rows.iter().any(|row| row.is(case, system)))
    {
        let figure = |name, digits| cell(stats::figure(run.rows, case.name, system, name), digits);
        let own = stats::figure(run.rows, case.name, system, "flushes_per_1000");
        let flushes =
            own.or_else(|| stats::figure(run.rows, case.name, system, "sliced_flushes_per_1000"));
        let alone = matches!(
            case.work,
            Work::Move {
                scenario: "transform",
                ..
            }
        );

        let cells = [
            system.clone(),
            counting(run, case, system),
            figure("per_second", 0),
            if alone {
                "–".into()
            } else {
                figure("units_per_second", 0)
            },
            figure("cpu_us", 2),
            figure("client_cpu_us", 2),
            figure("confirm_p50_us", 0),
            figure("confirm_p99_us", 0),
            figure("confirm_p99_9_us", 0),
            figure("whole_p50_us", 0),
            figure("whole_p99_us", 0),
            cell(flushes, 1),
            figure("rss_mib", 0),
        ];
        let _ = writeln!(out, "| {} |", cells.join(" | "));
    }

    out.push('\n');
    voids(run, case, out);
}

/// Writes the table of the branches that were recovered after a kill.
fn recovered(run: &Run<'_>, case: &Case, out: &mut String) {
    if !run.rows.iter().any(|row| row.case == case.name) {
        return;
    }
    let figure = |name, digits| {
        cell(
            stats::figure(run.rows, case.name, system::OURS, name),
            digits,
        )
    };

    let _ = writeln!(out, "### {}: {}\n", case.name, case.what);
    out.push_str("| rounds | prepared | recovered | ready after ms | recover complete after ms | RSS MiB |\n|---|---|---|---|---|---|\n");
    let _ = writeln!(
        out,
        "| {} | {} | {} | {} | {} | {} |\n",
        counting(run, case, system::OURS),
        figure("prepared", 0),
        figure("recovered", 0),
        figure("ready_ms", 1),
        figure("recover_ms", 1),
        figure("rss_mib", 0),
    );
    out.push_str("`recover` listed exactly the confirmed prepares, in order. After they were committed, each message was in its queue once.\n\n");
    voids(run, case, out);
}

/// Returns how many of a system's rounds count, in the form `2 of 3`.
fn counting(run: &Run<'_>, case: &Case, system: &str) -> String {
    let all = run.rows.iter().filter(|row| row.is(case, system));
    let (good, total) = all.fold((0, 0), |(good, total), row| {
        (good + u32::from(row.void.is_none()), total + 1)
    });
    format!("{good} of {total}")
}

fn ratios(run: &Run<'_>, case: &Case, out: &mut String) {
    out.push_str("| Packhorse advantage over | throughput | broker CPU | confirm p50 | p99 | p99.9 |\n|---|---|---|---|---|---|\n");
    for peer in &run.systems[1..] {
        let ratio = |name, ours: &str, theirs: &str| {
            cell(stats::ratio(run.rows, case.name, name, ours, theirs), 2)
        };
        let _ = writeln!(
            out,
            "| {peer} | {} | {} | {} | {} | {} |",
            ratio("per_second", "packhorse", peer),
            ratio("cpu_us", peer, "packhorse"),
            ratio("confirm_p50_us", peer, "packhorse"),
            ratio("confirm_p99_us", peer, "packhorse"),
            ratio("confirm_p99_9_us", peer, "packhorse"),
        );
    }
    out.push('\n');
}

/// Writes the machine's own limits, from the probes around our measurements.
fn beside(run: &Run<'_>, case: &Case, out: &mut String) {
    let figure = |name, digits| {
        cell(
            stats::figure(run.rows, case.name, "packhorse", name),
            digits,
        )
    };
    let _ = writeln!(
        out,
        "A raw write and flush of 4 KiB took {} µs at p50 and {} µs at p99. The confirm's p50 is {} times the raw p50.\n",
        figure("raw_4k_p50_us", 0),
        figure("raw_4k_p99_us", 0),
        figure("confirm_p50_over_raw", 2),
    );
}

fn voids(run: &Run<'_>, case: &Case, out: &mut String) {
    let void = run.rows.iter().filter(|row| row.case == case.name);
    let mut any = false;
    for row in void {
        if let (None, Some(count)) = (&row.void, row.get("reordered").filter(|count| *count > 0.0))
        {
            let _ = writeln!(
                out,
                "- {} in round {} delivered {} messages out of order",
                row.system,
                row.round,
                number(count, 0)
            );
            any = true;
        }

        if let Some(why) = &row.void {
            let _ = writeln!(
                out,
                "- void: {} in round {}: {}",
                row.system,
                row.round,
                why.replace('\n', " ")
            );
            any = true;
        }
    }

    if any {
        out.push('\n');
    }
}

/// Writes what a confirm means on each system, according to its script, and the flushes that were counted.
fn durability(run: &Run<'_>, out: &mut String) {
    out.push_str("### Durability settings\n\n| system | version | a confirm means | settings | flushes seen per 1,000 messages, 1 in flight |\n|---|---|---|---|---|\n");
    for (system, facts) in &run.facts {
        let fact = |name: &str| {
            facts
                .iter()
                .find(|(fact, _)| fact == name)
                .map_or("", |(_, value)| value)
                .replace('|', "/")
        };

        let seen = cell(
            stats::figure(run.rows, "B1", system, "sliced_flushes_per_1000"),
            0,
        );
        let _ = writeln!(
            out,
            "| {system} | {} | {} | {} | {seen} |",
            fact("version"),
            fact("confirm"),
            fact("settings")
        );
    }
}

pub(crate) fn cell(range: Option<Range>, digits: usize) -> String {
    match range {
        None => "–".into(),
        Some(r) if r.count == 1 => number(r.median, digits),
        Some(r) => format!(
            "{} [{} … {}]",
            number(r.median, digits),
            number(r.least, digits),
            number(r.most, digits)
        ),
    }
}

/// Returns how many decimals a value needs.
pub(crate) fn digits(value: f64) -> usize {
    usize::from(value < 100.0) + usize::from(value < 10.0)
}

pub(crate) fn rounded(value: f64) -> String {
    number(value, digits(value))
}

/// Formats a number with commas between thousands.
fn number(value: f64, digits: usize) -> String {
    let text = format!("{value:.digits$}");
    let (whole, rest) = text.split_at(text.find('.').unwrap_or(text.len()));
    let mut out = String::new();
    for (at, digit) in whole.chars().enumerate() {
        if at > 0 && (whole.len() - at) % 3 == 0 && !out.ends_with('-') {
            out.push(',');
        }
        out.push(digit);
    }
    out + rest
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario;

    #[test]
    fn only_what_is_between_the_markers_changes() {
        let Place { begin, end, .. } = PIPES;
        let other = format!("{}\nother\n{}", TRANSACTIONS.begin, TRANSACTIONS.end);
        let text = format!("before\n{begin}\nold\n{end}\n{other}\nafter\n");
        assert_eq!(
            put(&text, &PIPES, "new\n").unwrap(),
            format!("before\n{begin}\nnew\n{end}\n{other}\nafter\n")
        );
        assert!(put("no markers", &PIPES, "new").is_err());
        assert!(put(&text[..text.len() - 40], &TRANSACTIONS, "new").is_err());
        assert!(put(&format!("{end}{begin}"), &PIPES, "new").is_err());
    }

    #[test]
    fn numbers_have_commas_between_thousands() {
        assert_eq!(
            [
                number(1234567.0, 0),
                number(999.0, 0),
                number(1234.5, 1),
                number(-1234.0, 0)
            ],
            ["1,234,567", "999", "1,234.5", "-1,234"]
        );
    }

    #[test]
    fn a_report_of_transactions_has_targets_rates_and_what_a_killed_broker_knew() {
        let cases = scenario::cases(&["tx".to_string()]).unwrap();
        let row = |case: &str, figures: &[(&str, f64)]| {
            let mut row = Row::new(1, case, "packhorse");
            for (name, value) in figures.iter() {
                row.set(name, *value);
            }
            row
        };

        let rows = [
            row("B5-plain", &[("per_second", 100_000.0)]),
            row(
                "B5-tx",
                &[("per_second", 95_000.0), ("units_per_second", 950.0)],
            ),
            row(
                "B6-recover",
                &[("recover_ms", 120.0), ("recovered", 1000.0)],
            ),
        ];

        let run = Run {
            rows: &rows,
            cases: &cases,
            systems: vec!["packhorse".into()],
            facts: Vec::new(),
            rounds: 1,
            proton: false,
            seed: 5,
            dir: Path::new("."),
            noise: Noise {
                foreign_percent: 10.0,
                apart_percent: 40.0,
            },
        };

        let out = render(&run).unwrap();
        for wanted in [
            "| at least 0.9 | 0.95 | met |",
            "| at most 2 | 0.120 | met |",
            "| packhorse | 1 of 1 | 100,000 | – |",
            "| packhorse | 1 of 1 | 95,000 | 950 |",
            "| 1 of 1 | – | 1,000 | – | 120.0 |",
            "performance-tx.csv",
        ] {
            assert!(out.contains(wanted), "{wanted} is not in\n{out}");
        }
        assert!(!out.contains("B6-xa:"), "{out}");
    }

    #[test]
    fn a_report_has_each_system_its_ratio_and_what_is_void() {
        let cases = scenario::cases(&["B2-1k".to_string()]).unwrap();
        let row = |system: &str, per_second: f64, void: bool| {
            let mut row = Row::new(1, "B2-1k", system);
            row.set("per_second", per_second);
            if void {
                row.make_void("the history is wrong: message 0/3 came twice");
            }
            row
        };

        let mut rows = [
            row("packhorse", 123_456.0, false),
            row("artemis", 61_728.0, false),
            row("ramqp", 70_000.0, true),
        ];
        rows[1].set("reordered", 1234.0);

        let facts = vec![(
            "artemis".to_string(),
            vec![("confirm".to_string(), "written and flushed".to_string())],
        )];
        let run = Run {
            rows: &rows,
            cases: &cases,
            systems: ["packhorse", "artemis", "ramqp"].map(str::to_string).into(),
            facts,
            rounds: 1,
            proton: false,
            seed: 5,
            dir: Path::new("."),
            noise: Noise {
                foreign_percent: 10.0,
                apart_percent: 40.0,
            },
        };

        let mut out = String::new();
        one_case(&run, &cases[0], &mut out);
        durability(&run, &mut out);
        for wanted in [
            "| packhorse | 1 of 1 | 123,456 |",
            "| artemis | 2.00 |",
            "| ramqp | 0 of 1 | – |",
            "void: ramqp in round 1: the history is wrong",
            "written and flushed",
            "- artemis in round 1 delivered 1,234 messages out of order",
        ] {
            assert!(out.contains(wanted), "{wanted} is not in\n{out}");
        }
    }
}
