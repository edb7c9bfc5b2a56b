//! The progress that running tasks have reported.

use proto::v1;
use serde::Serialize;

use super::text;

/// Progress as JSON has it; unreported fields are null.
#[derive(Debug, Serialize)]
pub struct Progress {
    done: Option<u64>,
    total: Option<u64>,
    job_percent: Option<u32>,
    message: Option<String>,
    message_index: Option<u64>,
    staging: Vec<String>,
}

impl From<&v1::Progress> for Progress {
    fn from(progress: &v1::Progress) -> Self {
        let (done, total) = (progress.total > 0)
            .then_some((progress.done, progress.total))
            .unzip();
        let (message, message_index) = text(&progress.message)
            .map(|text| (text, progress.message_index))
            .unzip();
        Self {
            done,
            total,
            job_percent: progress.job_percent,
            message,
            message_index,
            staging: progress.staging.clone(),
        }
    }
}

impl Progress {
    /// ` (40%)` of the whole job, to stand behind its count of ended tasks; empty without numbers.
    pub fn percent(&self) -> String {
        let percent = self.job_percent.or(self.reported_percent());
        percent
            .map(|percent| format!(" ({percent}%)"))
            .unwrap_or_default()
    }

    fn reported_percent(&self) -> Option<u32> {
        let percent = u128::from(self.done?) * 100 / u128::from(self.total?);
        u32::try_from(percent).ok()
    }

    /// `40/100 (40%), phase 2`, or `180/200 in running tasks (9% of the job)`
    pub fn words(&self) -> String {
        let numbers = self
            .done
            .zip(self.total)
            .map(|(done, total)| match self.job_percent {
                Some(percent) if Some(percent) != self.reported_percent() => {
                    format!("{done}/{total} in running tasks ({percent}% of the job)")
                }
                _ => format!("{done}/{total}{}", self.percent()),
            });
        numbers
            .into_iter()
            .chain(self.message.clone())
            .chain(self.staging.clone())
            .collect::<Vec<_>>()
            .join(", ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_percentage_of_an_array_is_that_of_all_its_tasks() {
        let cases = [
            (None, " (90%)", "180/200 (90%)"),
            (Some(90), " (90%)", "180/200 (90%)"),
            (Some(9), " (9%)", "180/200 in running tasks (9% of the job)"),
        ];
        for (job_percent, percent, words) in cases {
            let progress = Progress::from(&v1::Progress {
                done: 180,
                total: 200,
                job_percent,
                ..v1::Progress::default()
            });
            assert_eq!(progress.percent(), percent);
            assert_eq!(progress.words(), words);
        }
    }
}
