//! Replaces the placeholders in a task's command, variables, inputs and outputs.

use std::sync::atomic::{AtomicUsize, Ordering};

use proto::template;
use worker_core::{Task, outputs::escaped};

use super::{GrantError, INSERTED_BYTES};

/// The values of one task's placeholders.
#[derive(Debug)]
pub struct Values<'a> {
    pub(super) task: &'a Task,
    row: client::row::Row,
    /// The address of node 0; empty until all nodes are ready.
    pub main_address: &'a str,
    inserted_bytes: AtomicUsize,
}

impl<'a> Values<'a> {
    /// Reads the task's row.
    pub fn new(task: &'a Task) -> Result<Self, GrantError> {
        let row = client::row::Row::parse(&task.row)
            .map_err(|error| GrantError::Row(error.to_string()))?;
        Ok(Self {
            task,
            row,
            main_address: "",
            inserted_bytes: AtomicUsize::new(0),
        })
    }

    /// Replaces the placeholders of a text.
    pub fn expand(&self, text: &str) -> Result<String, GrantError> {
        self.expand_by(text, |name| self.value(name))
    }

    /// Replaces the placeholders of a glob, escaping the values so that they match literally. In the legacy syntax
    /// they are patterns.
    pub(super) fn expand_glob(&self, glob: &str) -> Result<String, GrantError> {
        if self.task.job.legacy_syntax {
            return self.expand(glob);
        }
        self.expand_by(glob, |name| self.value(name).map(|value| escaped(&value)))
    }

    /// Replaces each placeholder by `value_of` its name. Fails at the first that has no value, or whose value exceeds what
    /// is left of [`INSERTED_BYTES`].
    fn expand_by(
        &self,
        text: &str,
        value_of: impl Fn(&str) -> Option<String>,
    ) -> Result<String, GrantError> {
        let mut fits = true;
        let value_that_fits = |name: &str| {
            let value = value_of(name)?;
            let bytes_before = self
                .inserted_bytes
                .fetch_add(value.len(), Ordering::Relaxed);
            fits = bytes_before + value.len() <= INSERTED_BYTES;
            fits.then_some(value)
        };

        let expanded = if self.task.job.legacy_syntax {
            template::expand_halving(text, value_that_fits)
        } else {
            template::expand(text, value_that_fits)
        };

        match expanded {
            Ok(expanded) => Ok(expanded),
            Err(name) if fits => Err(GrantError::Placeholder(name)),
            Err(_) => Err(GrantError::TooLong),
        }
    }

    fn value(&self, name: &str) -> Option<String> {
        match name {
            "index" => Some(self.task.index.to_string()),
            "job" => Some(self.task.key.job.to_string()),
            "attempt" => Some(self.task.key.attempt.to_string()),
            proto::task_id::PLACEHOLDER => {
                Some(proto::task_id::text(self.task.key.job, self.task.index))
            }
            proto::gang::MAIN_ADDRESS => {
                Some(self.row.get(name).unwrap_or(self.main_address).to_owned())
            }
            _ => self.row.get(name).map(str::to_owned),
        }
    }
}
