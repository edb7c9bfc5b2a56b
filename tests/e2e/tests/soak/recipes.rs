//! The recipes that need only a shell. `python/tests/` runs the notebook and submitit, and `tests/batch/` Metaflow.

use std::{env, path::Path};

use e2e::{Grid, Options, follow_pages};
use test_needs::Need;

#[test]
fn the_pytorch_sweep_trains_a_model_for_each_learning_rate() {
    follow_with_torch("pytorch-sweep", 2);
}

#[test]
fn multi_node_training_resumes_after_a_spot_interruption() {
    follow_with_torch("multi-node-spot", 3);
}

#[test]
fn the_sample_sheet_is_measured_with_a_conda_tool_and_merged() {
    if !test_needs::are_met(&[Need::Program("micromamba"), Need::Downloads]) {
        return;
    }

    follow("sample-sheet", 1, None);
}

#[test]
fn the_nightly_report_sums_the_overdue_invoices() {
    follow("nightly-report", 1, None);
}

fn follow_with_torch(recipe: &str, workers: u32) {
    match env::var_os("MILLGRID_TEST_TORCH_PYTHON") {
        Some(python) => follow(recipe, workers, Path::new(&python).parent()),
        None => test_needs::skip("PyTorch", "MILLGRID_TEST_TORCH_PYTHON is not set"),
    }
}

fn follow(recipe: &str, workers: u32, tools: Option<&Path>) {
    let grid = Grid::start(Options {
        workers,
        cpus: 1,
        default_state: true,
        ..Options::default()
    });
    follow_pages(&grid, &[&format!("docs/recipes/{recipe}.md")], tools);
}
