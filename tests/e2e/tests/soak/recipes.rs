//! The recipes that need only a shell. `python/tests/` runs the notebook and submitit, and `tests/batch/` Metaflow.

use std::{env, path::Path};

use e2e::{Grid, Options, follow_pages};
use test_needs::Need;

#[test]
fn the_pytorch_sweep_trains_a_model_for_each_learning_rate() {
    follow_with_torch("docs/recipes/pytorch-sweep.md", 2);
}

#[test]
fn multi_node_training_resumes_after_a_spot_interruption() {
    follow_with_torch("examples/multi-node-spot/README.md", 3);
}

#[test]
fn the_sample_sheet_is_measured_with_a_conda_tool_and_merged() {
    if !test_needs::are_met(&[Need::Program("micromamba"), Need::Downloads]) {
        return;
    }

    follow("docs/recipes/sample-sheet.md", 1, None);
}

#[test]
fn the_nightly_report_sums_the_overdue_invoices() {
    follow("docs/recipes/nightly-report.md", 1, None);
}

fn follow_with_torch(page: &str, workers: u32) {
    match env::var_os("MILLGRID_TEST_TORCH_PYTHON") {
        Some(python) => follow(page, workers, Path::new(&python).parent()),
        None => test_needs::skip("PyTorch", "MILLGRID_TEST_TORCH_PYTHON is not set"),
    }
}

fn follow(page: &str, workers: u32, tools: Option<&Path>) {
    let grid = Grid::start(Options {
        workers,
        cpus: 1,
        default_state: true,
        ..Options::default()
    });
    follow_pages(&grid, &[page], tools);
}
