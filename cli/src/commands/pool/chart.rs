//! Machines and waiting tasks over time, as an SVG.

use std::fmt::Write;

use pool_sim::{Moment, Outcome};

const WIDTH: usize = 900;
/// The height of each of the two panels.
const HEIGHT: f64 = 180.0;
const LEFT: f64 = 60.0;
const TOP: f64 = 40.0;
const GAP: f64 = 50.0;
/// One colour for each outcome, distinguishable with colour blindness too.
const COLOURS: [&str; 2] = ["#0b7285", "#e8590c"];

/// The quantity that is plotted for each sample.
type Value = fn(&Moment) -> u64;

/// Draws these outcomes above one another, each with its name.
pub fn draw(outcomes: &[Outcome], names: &[&str]) -> String {
    let width = LEFT + WIDTH as f64 + 20.0;
    let height = TOP + 2.0 * (HEIGHT + GAP);
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width} {height}\" font-family=\"sans-serif\" \
         font-size=\"12\">\n<rect width=\"100%\" height=\"100%\" fill=\"white\"/>\n"
    );
    legend(&mut svg, names);

    let machines: Value = |moment| u64::from(moment.machines);
    let waiting: Value = |moment| moment.waiting;
    let second_top = TOP + HEIGHT + GAP;
    panel(&mut svg, TOP, "machines", outcomes, machines);
    panel(&mut svg, second_top, "waiting tasks", outcomes, waiting);

    svg.push_str("</svg>\n");
    svg
}

fn legend(svg: &mut String, names: &[&str]) {
    for (place, (name, colour)) in names.iter().zip(COLOURS).enumerate() {
        let x = LEFT + 160.0 * place as f64;
        let _ = writeln!(
            svg,
            "<text x=\"{x}\" y=\"16\" fill=\"{colour}\" font-weight=\"bold\">{name}</text>"
        );
    }
}

/// Plots one quantity, with a line for each outcome. All lines share both scales.
fn panel(svg: &mut String, top: f64, title: &str, outcomes: &[Outcome], value: Value) {
    let ends = outcomes.iter().map(|outcome| outcome.end_ms);
    let end_ms = ends.fold(1, u64::max);

    let lines: Vec<Vec<u64>> = outcomes
        .iter()
        .map(|outcome| columns(&outcome.moments, end_ms, value))
        .collect();
    let most = lines.iter().flatten().copied().fold(1, u64::max);

    axes(svg, top, title, most, end_ms);
    for (line, colour) in lines.iter().zip(COLOURS) {
        polyline(svg, top, line, most, colour);
    }
}

/// Draws one value for each pixel column, with `most` at the panel's top.
fn polyline(svg: &mut String, top: f64, values: &[u64], most: u64, colour: &str) {
    let mut points = Vec::new();
    for (column, value) in values.iter().enumerate() {
        let x = LEFT + column as f64;
        let y = top + HEIGHT * (1.0 - *value as f64 / most as f64);
        points.push(format!("{x:.0},{y:.1}"));
    }

    let points = points.join(" ");
    let _ = writeln!(
        svg,
        "<polyline fill=\"none\" stroke=\"{colour}\" stroke-width=\"1.5\" points=\"{points}\"/>"
    );
}

/// The maximum in each pixel column; a column without samples repeats the last value.
fn columns(moments: &[Moment], end_ms: u64, value: Value) -> Vec<u64> {
    let mut columns = Vec::with_capacity(WIDTH);
    let mut moments = moments.iter().peekable();
    let mut last = 0;
    for column in 1..=WIDTH as u64 {
        let until_ms = u128::from(end_ms) * u128::from(column) / WIDTH as u128;
        let mut most = None;
        while let Some(moment) = moments.next_if(|moment| u128::from(moment.at_ms) <= until_ms) {
            last = value(moment);
            most = most.max(Some(last));
        }
        columns.push(most.unwrap_or(last));
    }
    columns
}

fn axes(svg: &mut String, top: f64, title: &str, most: u64, end_ms: u64) {
    let right = LEFT + WIDTH as f64;
    let bottom = top + HEIGHT;
    let _ = writeln!(svg, "<text x=\"{LEFT}\" y=\"{}\">{title}</text>", top - 6.0);
    let _ = writeln!(
        svg,
        "<path d=\"M{LEFT} {top}V{bottom}H{right}\" fill=\"none\" stroke=\"#495057\"/>"
    );
    for (value, y) in [(most, top + 4.0), (0, bottom + 4.0)] {
        let _ = writeln!(
            svg,
            "<text x=\"{}\" y=\"{y}\" text-anchor=\"end\">{value}</text>",
            LEFT - 6.0
        );
    }
    let hours = end_ms as f64 / 3_600_000.0;
    let (span, unit) = if hours > 72.0 {
        (hours / 24.0, "d")
    } else {
        (hours, "h")
    };
    for part in 0..=4 {
        let x = LEFT + WIDTH as f64 * f64::from(part) / 4.0;
        let when = span * f64::from(part) / 4.0;
        let _ = writeln!(
            svg,
            "<text x=\"{x}\" y=\"{}\" text-anchor=\"middle\">{when:.1} {unit}</text>",
            bottom + 18.0
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_column_has_the_most_of_its_time_and_what_stays_is_drawn_on() {
        let moment = |at_ms, machines| Moment {
            at_ms,
            machines,
            ..Moment::default()
        };
        let moments = [moment(0, 1), moment(1, 7), moment(2, 3), moment(450, 5)];
        let drawn = columns(&moments, 9_000, |moment| u64::from(moment.machines));
        assert_eq!(
            (
                drawn.len(),
                drawn[0],
                drawn[1],
                drawn[43],
                drawn[44],
                drawn[899]
            ),
            (900, 7, 3, 3, 5, 5)
        );
        let svg = draw(
            &[Outcome {
                end_ms: 9_000,
                moments: moments.to_vec(),
                ..Outcome::default()
            }],
            &["pool"],
        );
        assert!(svg.starts_with("<svg"));
        assert!(svg.ends_with("</svg>\n"));
        assert!(svg.matches("<polyline").count() == 2);
    }
}
