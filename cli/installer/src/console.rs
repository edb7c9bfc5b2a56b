//! Progress and questions, on stderr and stdin.

use std::{
    io::{self, BufRead, IsTerminal, Read, Write},
    time::Duration,
};

use cli_base::{
    failure::Failure,
    terminal::{self, progress},
};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

/// The longest answer that is read.
const MAX_ANSWER_BYTES: u64 = 256;

/// The user of a command.
#[derive(Debug, Clone, Copy)]
pub struct Console {
    /// Whether only errors and questions are printed.
    pub quiet: bool,
    /// Whether all questions are answered in advance.
    pub yes: bool,
}

/// A long step: a spinner on a terminal, and else a line for each change.
pub struct ProgressStep {
    spinner: ProgressBar,
    console: Console,
}

impl Console {
    /// Prints a line.
    pub fn say(self, text: &str) {
        terminal::note(self.quiet, text);
    }

    /// Prints a problem that doesn't stop the command.
    pub fn warn(self, text: &str) {
        self.say(&format!("warning: {text}"));
    }

    /// Prints what a question is about. `--quiet` hides it only if no question is asked.
    pub fn explain(self, lines: &[String]) {
        lines
            .iter()
            .for_each(|line| terminal::note(self.quiet && self.yes, line));
    }

    /// Prints a change that the user hasn't asked for, and pays for. No option hides it.
    pub fn announce(self, lines: &[String]) {
        lines.iter().for_each(|line| terminal::note(false, line));
    }

    /// Begins a long step.
    pub fn step(self, text: &str) -> ProgressStep {
        self.say(text);
        let is_shown = !self.quiet && progress::has_terminal();
        let target = if is_shown {
            ProgressDrawTarget::stderr()
        } else {
            ProgressDrawTarget::hidden()
        };
        let style = ProgressStyle::with_template("{spinner} {elapsed} {wide_msg}")
            .expect("the template is valid");
        let spinner = ProgressBar::with_draw_target(None, target).with_style(style);
        spinner.enable_steady_tick(Duration::from_millis(200));
        ProgressStep {
            spinner,
            console: self,
        }
    }

    /// Fails unless the user answers yes.
    pub async fn confirm(self, question: &str) -> Result<(), Failure> {
        self.ask(&format!("{question} [y/N]"), |answer| {
            ["y", "yes"].contains(&answer.to_lowercase().as_str())
        })
        .await
    }

    /// Whether the user wants an optional step. A script that pipes its answers isn't asked, and declines.
    pub async fn offer(self, question: &str) -> bool {
        let agrees = |answer: &str| ["", "y", "yes"].contains(&answer.to_lowercase().as_str());
        (self.yes || io::stdin().is_terminal())
            && self.ask(&format!("{question} [Y/n]"), agrees).await.is_ok()
    }

    /// Fails unless the user types the grid's name.
    pub async fn confirm_name(self, name: &str) -> Result<(), Failure> {
        self.ask("Type the grid's name to confirm:", |answer| answer == name)
            .await
    }

    async fn ask(self, prompt: &str, agrees: impl Fn(&str) -> bool) -> Result<(), Failure> {
        if self.yes {
            return Ok(());
        }
        let _ = write!(io::stderr(), "{} ", terminal::one_line(prompt));
        let read = tokio::task::spawn_blocking(|| {
            let mut answer = String::new();
            io::stdin()
                .lock()
                .take(MAX_ANSWER_BYTES)
                .read_line(&mut answer)
                .map(|_| answer)
        });
        let answer = read.await.ok().and_then(Result::ok).unwrap_or_default();
        if answer.is_empty() || !io::stdin().is_terminal() {
            terminal::note(false, "");
        }
        match answer.as_str() {
            "" => Err(Failure::usage(
                "",
                "there is no answer on standard input, so nothing was changed",
            )
            .hint("run the command on a terminal, or pass `--yes`")),
            answer if agrees(answer.trim()) => Ok(()),
            _ => Err(Failure::local("not confirmed, so nothing was changed")
                .hint("run the command again to continue")),
        }
    }
}

impl ProgressStep {
    /// Shows what is happening now.
    pub fn show(&self, text: &str) {
        let text = terminal::one_line(text).into_owned();
        if self.spinner.is_hidden() && self.spinner.message() != text {
            self.console.say(&format!("  {text}"));
        }
        self.spinner.set_message(text);
    }

    /// Prints a line that stays.
    pub fn say(&self, text: &str) {
        self.spinner
            .suspend(|| self.console.say(&format!("  {text}")));
    }
}

impl Drop for ProgressStep {
    fn drop(&mut self) {
        self.spinner.finish_and_clear();
    }
}
