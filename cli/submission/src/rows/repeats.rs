//! Finds rows that are equal.

use std::collections::HashMap;

use cli_base::view::warning;

/// The most different rows that are remembered. Later rows are compared with these alone.
const MAX_COMPARED_ROWS: usize = 1 << 20;

/// Long enough that no two different rows share one.
type Fingerprint = [u8; 16];

/// Finds the rows that differed from an earlier one only in columns that have been replaced. Rows that were equal before are
/// deliberate repetitions, and stay.
#[derive(Default)]
pub(super) struct Collapsed {
    /// The replaced values of the first row, by its remaining values.
    first: HashMap<Fingerprint, Fingerprint>,
    /// The number of rows that were found.
    pub count: u64,
}

impl Collapsed {
    /// Whether a row is to be left out. The arguments are texts of its `remaining` and its `replaced` values.
    pub fn leaves_out(&mut self, remaining: &str, replaced: &str) -> bool {
        let remaining = fingerprint(remaining);
        let replaced = fingerprint(replaced);

        let Some(of_first) = self.first.get(&remaining) else {
            if self.first.len() < MAX_COMPARED_ROWS {
                self.first.insert(remaining, replaced);
            }
            return false;
        };

        let is_left_out = *of_first != replaced;
        self.count += u64::from(is_left_out);
        is_left_out
    }
}

/// Finds two tasks that `--reuse=row` can't tell apart.
#[derive(Default)]
pub(super) struct EqualRows {
    first_index: HashMap<Fingerprint, u64>,
    warning: Option<String>,
}

impl EqualRows {
    pub fn add(&mut self, index: u64, row: &str) {
        if self.warning.is_some() {
            return;
        }

        let row = fingerprint(row);
        if let Some(first) = self.first_index.get(&row) {
            self.warning = Some(format!(
                "warning: tasks {first} and {index} have the same row, so `--reuse=row` may give them the outputs of one \
                 run; for repetitions, add a name such as `--sweep repeat=1..3`"
            ));
        } else if self.first_index.len() < MAX_COMPARED_ROWS {
            self.first_index.insert(row, index);
        }
    }

    pub fn warning(self) -> Option<String> {
        self.warning.map(|text| warning::EQUAL_ROWS.tag(text))
    }
}

fn fingerprint(text: &str) -> Fingerprint {
    let hash = blake3::hash(text.as_bytes());
    std::array::from_fn(|at| hash.as_bytes()[at])
}
