//! The progress that running tasks have reported.

use proto::v1;
use serde::Serialize;

use super::text;

/// Progress as JSON has it; unreported fields are null.
#[derive(Debug, Serialize)]
pub struct Progress {
    done: Option<u64>,
    total: Option<u64>,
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
            message,
            message_index,
            staging: progress.staging.clone(),
        }
    }
}

impl Progress {
    /// ` (40%)`, to stand behind a count; empty without numbers.
    pub fn percent(&self) -> String {
        let percent = self
            .done
            .zip(self.total)
            .map(|(done, total)| u128::from(done) * 100 / u128::from(total));
        percent
            .map(|percent| format!(" ({percent}%)"))
            .unwrap_or_default()
    }

    /// `40/100 (40%), phase 2`
    pub fn words(&self) -> String {
        let numbers = self
            .done
            .zip(self.total)
            .map(|(done, total)| format!("{done}/{total}{}", self.percent()));
        numbers
            .into_iter()
            .chain(self.message.clone())
            .chain(self.staging.clone())
            .collect::<Vec<_>>()
            .join(", ")
    }
}
