//! A short simulation, for plain `cargo test`. The step `simulation` of `cargo xtask test` runs the long one.

use simulation::Figures;

const SEEDS: u64 = 3;

#[test]
fn the_invariants_hold_under_faults() {
    let mut figures = Figures::default();
    for seed in 0..SEEDS {
        let run = simulation::run(seed, None);
        if let Some(violation) = run.violation {
            panic!("violated {violation}\nrepeat with: cargo xtask simulate --seed {seed}");
        }
        figures += run.figures;
    }

    // An invariant holds trivially if nothing exercises it.
    assert!(!figures.faults.is_empty(), "{figures}");
    assert!(figures.acknowledged > 0, "{figures}");
    assert!(figures.ends > 0, "{figures}");
}
