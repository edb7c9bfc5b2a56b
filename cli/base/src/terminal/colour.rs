//! Colours of states. A colour only repeats the word that it is on, and green is not used, so that nobody has to tell it
//! from red. The shades are those of the terminal's own palette, which suit its background.

use std::io::IsTerminal;

use ratatui::crossterm::style::{Color, Stylize};

use crate::terminal;

const RED: u8 = 9;
const BLUE: u8 = 12;
const CYAN: u8 = 6;
const YELLOW: u8 = 3;

/// Whether the environment allows colours (<https://no-color.org>).
pub fn is_wanted() -> bool {
    std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty()) && !terminal::is_dumb()
}

/// Whether results are coloured.
pub fn on_stdout() -> bool {
    std::io::stdout().is_terminal() && is_wanted()
}

/// The place in the terminal's palette for a state of a job, task, queue or worker; none for ordinary ones.
pub fn of_state(state: &str) -> Option<u8> {
    match state {
        "failed" | "silent" | "lost" | "disk_full" | "gpu_fault" | "unhealthy" | "quarantined" => {
            Some(RED)
        }
        "succeeded" => Some(BLUE),
        "running" | "leased" | "started" => Some(CYAN),
        "cancelled" | "skipped" | "paused" | "draining" | "drained" | "cordoned" => Some(YELLOW),
        _ => state.ends_with("(held)").then_some(YELLOW),
    }
}

/// The first line of a screen, with the state at its end in colour.
pub fn title(line: &str) -> String {
    let coloured = line.rsplit_once("  ").and_then(|(subject, state)| {
        Some(format!(
            "{subject}  {}",
            state.with(Color::AnsiValue(of_state(state)?))
        ))
    });
    coloured.unwrap_or_else(|| line.to_owned())
}
