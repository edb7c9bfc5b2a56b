//! The figures of this build relative to those of another, measured in turns.

use std::path::Path;

use crate::{
    figure::Figure,
    figures::{Measurement, pool_decision},
};

/// Measures both builds `rounds` times. A figure that the other build lacks is left out.
pub fn compare(measurement: &Measurement, other: &Path, rounds: u32) -> Vec<Figure> {
    // This one runs in this process, so it would compare this build with itself.
    if measurement
        .bars
        .iter()
        .any(|bar| bar.name == pool_decision::DECISION.name)
    {
        return Vec::new();
    }
    let mut ours = Vec::new();
    let mut theirs = Vec::new();
    for round in 0..rounds {
        let mut turns = [(None, &mut ours), (Some(other), &mut theirs)];
        // Going first in every other round cancels a steady change of the machine's speed.
        turns.rotate_left(round as usize % 2);
        for (programs, figures) in turns {
            e2e::use_programs(programs);
            figures.extend(measurement.run());
        }
    }
    let compared = measurement.bars.iter().filter_map(|bar| {
        let values = |figures: &[Figure]| -> Vec<f64> {
            figures
                .iter()
                .filter(|figure| figure.name == bar.name)
                .filter_map(|figure| figure.value)
                .collect()
        };
        let ours = values(&ours);
        let theirs = values(&theirs);
        if theirs.is_empty() {
            eprintln!(
                "note: `{}` is not compared, because the other build gave no value",
                bar.name
            );
            return None;
        }
        Some(
            bar.no_worse()
                .beside(&ours, &theirs)
                .only_if(ours.len() >= theirs.len()),
        )
    });
    compared.collect()
}
