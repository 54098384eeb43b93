//! Bar charts as SVG: one panel per measure, with a bar for each broker on a linear scale.

use crate::report::rounded;
use crate::system::OURS;
use std::fmt::Write;

const COLUMNS: usize = 3;
const PANEL_WIDTH: usize = 310;
const ROW_HEIGHT: usize = 22;
/// Where the bars start within a panel, and the length of the longest.
const BAR_X: f64 = 116.0;
const BAR_WIDTH: f64 = 120.0;

pub(crate) struct Panel<'a> {
    pub(crate) title: &'a str,
    pub(crate) bars: Vec<(&'a str, f64)>,
}

/// Returns the Markdown that shows the chart of a case.
pub(crate) fn link(case: &str) -> String {
    format!("![Medians of {case}]({})", path(case))
}

pub(crate) fn write(case: &str, panels: &[Panel<'_>]) -> Result<(), String> {
    let path = crate::report::path_of(&path(case))?;
    std::fs::write(&path, render(panels)).map_err(|error| format!("{}: {error}", path.display()))
}

fn path(case: &str) -> String {
    format!("charts/{}.svg", case.to_lowercase())
}

fn render(panels: &[Panel<'_>]) -> String {
    let panel_height = ROW_HEIGHT
        * (2 + panels
            .iter()
            .map(|panel| panel.bars.len())
            .max()
            .unwrap_or(0));
    let width = PANEL_WIDTH * panels.len().min(COLUMNS);
    let height = panel_height * panels.len().div_ceil(COLUMNS);
    let mut svg = format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{width}' height='{height}' viewBox='0 0 {width} {height}' \
         font-family='sans-serif' font-size='12'>\n<rect width='100%' height='100%' fill='white'/>\n"
    );

    for (index, panel) in panels.iter().enumerate() {
        let x = index % COLUMNS * PANEL_WIDTH + 10;
        let y = index / COLUMNS * panel_height + ROW_HEIGHT;
        let _ = writeln!(
            svg,
            "<g transform='translate({x} {y})'>\n{}</g>",
            render_panel(panel)
        );
    }
    svg + "</svg>\n"
}

fn render_panel(Panel { title, bars }: &Panel<'_>) -> String {
    let escape = |text: &str| text.replace('&', "&amp;").replace('<', "&lt;");
    let largest = bars
        .iter()
        .map(|(_, value)| *value)
        .fold(f64::MIN_POSITIVE, f64::max);
    let mut svg = format!("<text font-weight='bold'>{}</text>\n", escape(title));

    for (row, &(name, value)) in bars.iter().enumerate() {
        let y = (row + 1) * ROW_HEIGHT;
        let width = (value / largest * BAR_WIDTH).max(1.0);
        let is_ours = name.to_lowercase().starts_with(OURS);
        let color = if is_ours { "#1f6feb" } else { "#8c959f" };
        let _ = writeln!(
            svg,
            "<text y='{y}'>{}</text><rect x='{BAR_X}' y='{}' width='{width:.0}' height='16' fill='{color}'/>\
             <text x='{:.0}' y='{y}'>{}</text>",
            escape(name),
            y - 12,
            BAR_X + width + 5.0,
            rounded(value),
        );
    }
    svg
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bars_are_proportional_and_labels_stay_text() {
        let svg = render(&[Panel {
            title: "a < b",
            bars: vec![(OURS, 3000.0), ("artemis", 1000.0)],
        }]);
        for wanted in ["a &lt; b", "width='120'", "width='40'", ">3,000<"] {
            assert!(svg.contains(wanted), "{wanted} is not in\n{svg}");
        }
    }
}
