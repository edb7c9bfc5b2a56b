//! Draws Millgrid beside its peers, as horizontal bars with the range of the samples.

use crate::{
    figure::{Figure, Spread, number},
    figures::peers::{PANELS, PEERS},
};

const WIDTH: f64 = 720.0;
const ROW: f64 = 22.0;
/// The left edge of the bars, and the length of the longest.
const LEFT: f64 = 120.0;
const MAX_BAR_WIDTH: f64 = 530.0;
const MILLGRID_COLOUR: &str = "#1f6feb";
const THEIRS: &str = "#9aa4af";

/// One system's result.
struct Row {
    system: &'static str,
    value: f64,
    spread: Spread,
}

/// An SVG document with a panel for each comparison that has figures.
pub fn draw(figures: &[Figure]) -> String {
    let mut body = String::new();
    let mut y = 0.0;
    for (prefix, title) in PANELS {
        let rows = rows(figures, prefix);
        let Some(highest) = rows.iter().map(|row| row.spread.high).reduce(f64::max) else {
            continue;
        };
        y += 1.5 * ROW;
        body += &format!(
            "<text x='8' y='{:.0}' font-weight='bold'>{title}</text>\n",
            y - 8.0
        );
        for (
            position,
            Row {
                system,
                value,
                spread,
            },
        ) in rows.into_iter().enumerate()
        {
            let [length, low, high] =
                [value, spread.low, spread.high].map(|value| value / highest * MAX_BAR_WIDTH);
            let colour = if position == 0 {
                MILLGRID_COLOUR
            } else {
                THEIRS
            };
            let value = number(value);
            body += &format!(
                "<g transform='translate({LEFT} {y})'><text x='-8' y='13' text-anchor='end'>{system}</text>\
                 <rect width='{length:.1}' height='17' fill='{colour}'/><path d='M{low:.1} 8.5H{high:.1}' stroke='#000'/>\
                 <text x='{high:.1}' dx='6' y='13'>{value}</text></g>\n"
            );
            y += ROW;
        }
    }
    format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{WIDTH}' height='{:.0}' font-family='sans-serif' font-size='13'>\n\
         <rect width='100%' height='100%' fill='#fff'/>\n{body}</svg>\n",
        y + 8.0
    )
}

/// Millgrid's row, and then those of the peers.
fn rows(figures: &[Figure], prefix: &str) -> Vec<Row> {
    let mut rows = Vec::new();
    for (suffix, system) in PEERS {
        let Some(figure) = figures
            .iter()
            .find(|figure| figure.name == format!("{prefix}_{suffix}"))
        else {
            continue;
        };
        let row = |system, result: Option<_>| {
            result.map(|(value, spread)| Row {
                system,
                value,
                spread,
            })
        };
        if rows.is_empty() {
            rows.extend(row("Millgrid", figure.value.zip(figure.spread)));
        }
        rows.extend(row(system, figure.reference.zip(figure.reference_spread)));
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::figure::Bar;

    #[test]
    fn bars_share_a_scale_and_figures_without_a_value_have_none() {
        let bar = |name| Bar::at_least(name, "tasks/s", 1.0, 1.0);
        let figures = [
            bar("peers_tasks_slurm").beside(&[400.0], &[200.0]),
            bar("peers_reads_etcd").measured(&[]),
        ];
        let svg = draw(&figures);
        assert!(svg.contains(">Millgrid</text><rect width='530.0'"));
        assert!(svg.contains(">Slurm</text><rect width='265.0'"));
        assert!(!svg.contains("etcd"), "{svg}");
    }
}
