//! The precedence of options: the command line overrides a job file, which overrides a script.

use std::mem::take;

use cli_base::grammar::{array::Array, reuse::Reuse};

use super::{ArrayOptions, Options};
use crate::overrides::Overrides;

/// A value that falls back to another if it is unset.
pub trait Merge {
    /// This value if it is set, and otherwise `below`.
    fn merge(self, below: Self) -> Self;
}

impl<T> Merge for Option<T> {
    fn merge(self, below: Self) -> Self {
        self.or(below)
    }
}

impl<T> Merge for Vec<T> {
    fn merge(self, below: Self) -> Self {
        if self.is_empty() { below } else { self }
    }
}

impl Merge for bool {
    fn merge(self, below: Self) -> Self {
        self || below
    }
}

impl Merge for Overrides {
    fn merge(mut self, below: Self) -> Self {
        self.fixed.extend(below.fixed);
        self.hiding_variables.extend(below.hiding_variables);
        self.replaced_variables.extend(below.replaced_variables);
        self.replaced_sweep = self.replaced_sweep.or(below.replaced_sweep);
        self
    }
}

impl Options {
    /// Merges these options with others of lower precedence. Labels, variables and secrets are merged by name.
    pub fn over(mut self, mut below: Self) -> Self {
        // The limit on running tasks can be given in two ways.
        match (&self.tasks.array, &mut below.tasks.array) {
            (
                Some(Array {
                    max_running: Some(_),
                    ..
                }),
                _,
            ) => below.max_running = None,
            (None, Some(array)) if self.max_running.is_some() => array.max_running = None,
            _ => {}
        }
        if self.tasks.is_array() {
            below.tasks = ArrayOptions::default();
        } else {
            self.tasks.zip = false;
        }
        if let Some(option) = self.environment_choices().first() {
            below.keep_environment(option);
        }
        // Like any other flag, `--reuse` can be turned on from above, but not off.
        self.reuse.take_if(|reuse| *reuse == Reuse::Off);

        let replaced = below.env.extract_if(.., |theirs| {
            self.env.iter().any(|mine| mine.name() == theirs.name())
        });
        self.overrides.replaced_variables.extend(replaced);
        self.env.splice(..0, take(&mut below.env));
        self.label.splice(..0, take(&mut below.label));
        self.secret.splice(..0, take(&mut below.secret));
        self.merge(below)
    }
}
