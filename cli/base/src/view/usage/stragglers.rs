//! The tasks that have run much longer than their finished siblings. The leader decides which those are.

use proto::v1;
use serde::Serialize;

use super::span;
use crate::terminal;

/// The stragglers that get a line of their own.
const SHOWN_TASKS: usize = 5;

/// A job's stragglers as JSON has them.
#[derive(Debug, Serialize)]
pub struct Stragglers {
    count: u64,
    /// The time within which nine in ten of the succeeded tasks finished.
    usual_seconds: f64,
    /// At most 10, the longest-running first.
    tasks: Vec<Straggler>,
}

/// The last two fields are null until the task's worker has reported them.
#[derive(Debug, Serialize)]
struct Straggler {
    index: u64,
    worker: String,
    seconds: f64,
    no_output_seconds: Option<f64>,
    cpus: Option<f64>,
}

impl From<v1::Stragglers> for Stragglers {
    fn from(stragglers: v1::Stragglers) -> Self {
        let from_milli = |milli: u64| milli as f64 / 1000.0;
        let straggler = |task: v1::Straggler| Straggler {
            index: task.index,
            worker: task.worker,
            seconds: from_milli(task.run_ms),
            no_output_seconds: task.no_output_ms.map(from_milli),
            cpus: task.cpu_milli.map(from_milli),
        };

        Self {
            count: stragglers.count,
            usual_seconds: from_milli(stragglers.usual_ms),
            tasks: stragglers.tasks.into_iter().map(straggler).collect(),
        }
    }
}

impl Stragglers {
    /// One sentence for each of the first stragglers, and one for the rest.
    pub fn sentences(&self, job_id: u64) -> Vec<String> {
        let shown = self.tasks.iter().take(SHOWN_TASKS);
        let mut sentences: Vec<String> = shown.map(|task| self.sentence(job_id, task)).collect();

        let more = self.count.saturating_sub(sentences.len() as u64);
        if more > 0 {
            sentences.push(format!("and {more} more"));
        }
        sentences
    }

    /// The sentences as lines of a screen.
    pub fn lines(&self, job_id: u64) -> Vec<String> {
        let line = |sentence: String| format!("  straggler {sentence}");
        self.sentences(job_id).into_iter().map(line).collect()
    }

    fn sentence(&self, job_id: u64, task: &Straggler) -> String {
        let mut sentence = format!(
            "{job_id}.{} has run {} on {} (most took up to {})",
            task.index,
            span(task.seconds),
            terminal::one_line(&task.worker),
            span(self.usual_seconds)
        );

        if let Some(seconds) = task.no_output_seconds {
            sentence += &format!(", no output for {}", span(seconds));
        }
        if let Some(cpus) = task.cpus {
            sentence += &format!(", using {cpus:.1} cpus");
        }
        sentence
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_straggler_is_named_with_the_figures_that_are_known() {
        let unreported = v1::Straggler {
            index: 7,
            worker: "w1".to_owned(),
            run_ms: 14_000,
            no_output_ms: None,
            cpu_milli: None,
        };
        let reported = v1::Straggler {
            index: 3,
            no_output_ms: Some(12_000),
            cpu_milli: Some(0),
            ..unreported.clone()
        };
        let stragglers = Stragglers::from(v1::Stragglers {
            count: 40,
            usual_ms: 1_000,
            tasks: vec![reported, unreported],
        });

        assert_eq!(
            stragglers.sentences(42),
            [
                "42.3 has run 14.0s on w1 (most took up to 1.0s), no output for 12.0s, using 0.0 cpus",
                "42.7 has run 14.0s on w1 (most took up to 1.0s)",
                "and 38 more",
            ]
        );
    }
}
