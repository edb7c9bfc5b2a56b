//! Unmodified Toil, rslurm and batchtools on Millgrid's Slurm commands. `cargo xtask soak` installs them.

use std::{env, fs, time::Duration};

use e2e::{CommandLine, Grid, Options};

use crate::lab::Lab;

const TOIL: &str = r#"
import os, sys
from toil.common import Toil
from toil.job import Job

def square(job, number):
    assert "SLURM_JOB_ID" in os.environ
    return number * number

def fan_out(job, count):
    squares = [job.addChildJobFn(square, number, memory="200M", disk="1M").rv() for number in range(count)]
    return job.addFollowOnJobFn(total, squares, memory="200M", disk="1M").rv()

def total(job, squares):
    return sum(squares)

if __name__ == "__main__":
    with Toil(Job.Runner.getDefaultArgumentParser().parse_args()) as toil:
        print("total", toil.start(Job.wrapJobFn(fan_out, 4, memory="200M", disk="1M")))
"#;

const RSLURM: &str = r#"
library(rslurm)
job <- slurm_apply(function(a, b) a * b, data.frame(a = 1:6, b = 10), jobname = "products", nodes = 3, cpus_per_node = 1)
cat("total", sum(unlist(get_slurm_out(job, wait = TRUE))), get_job_status(job)$completed, "\n")
long <- slurm_call(function(seconds) Sys.sleep(seconds), list(seconds = 600), jobname = "long")
cancel_slurm(long)
"#;

/// Each job reports its user, and whether it can list the home directory that is the script's argument.
const BATCHTOOLS: &str = r##"
library(batchtools)
options(batchtools.verbose = FALSE, batchtools.progress = FALSE)
writeLines(c(
    "#!/bin/bash",
    "#SBATCH --job-name=<%= job.name %> --output=<%= log.file %>",
    "Rscript -e 'batchtools::doJobCollection(\"<%= uri %>\")'"
), "slurm.tmpl")
registry <- makeRegistry("registry")
registry$cluster.functions <- makeClusterFunctionsSlurm("slurm.tmpl")
look <- function(home) paste(Sys.info()[["user"]], file.access(home, 4) == 0)
invisible(batchMap(look, home = c(Sys.getenv("HOME"), commandArgs(TRUE))))
submitJobs()
stopifnot(waitForJobs(sleep = 1))
cat(unlist(reduceResultsList()), sep = "\n")
"##;

/// Runs a client in the background, since it may take longer than a test's shell command may, and returns its output.
fn run(grid: &Grid, command: &str) -> String {
    grid.shell(&format!(
        "millgrid slurm install ~/bin; ({command} > client.out 2> client.err; echo $? > client.end) > /dev/null 2>&1 &"
    ))
    .ok();
    let read = |name: &str| fs::read_to_string(grid.file(name)).unwrap_or_default();
    e2e::until("the client has ended", Duration::from_secs(600), || {
        read("client.end").ends_with('\n')
    });
    assert_eq!(read("client.end"), "0\n", "{}", read("client.err"));
    read("client.out")
}

#[test]
fn toil_runs_a_workflow() {
    let Ok(python) = env::var("MILLGRID_TEST_TOIL_PYTHON") else {
        return test_needs::skip("Toil", "MILLGRID_TEST_TOIL_PYTHON is not set");
    };
    let grid = Grid::start(Options {
        workers: 1,
        cpus: 4,
        ..Options::default()
    });
    fs::write(grid.file("flow.py"), TOIL).unwrap();
    // Toil's real-time logger would listen on all addresses.
    let options = "--batchSystem slurm --realTimeLogging false --statePollingWait 1 --retryCount 0";
    let command = format!("PATH=$(dirname '{python}'):$PATH '{python}' flow.py ./store {options}");
    assert_eq!(run(&grid, &command), "total 14\n");
}

#[test]
fn rslurm_applies_a_function_and_waits_for_it() {
    let grid = Grid::start(Options {
        workers: 1,
        cpus: 4,
        ..Options::default()
    });
    if grid
        .shell("Rscript -e 'library(rslurm)' || echo missing")
        .ok()
        .stdout
        == "missing\n"
    {
        return test_needs::skip("R with rslurm", "it is not installed");
    }
    fs::write(grid.file("apply.R"), RSLURM).unwrap();
    assert_eq!(run(&grid, "Rscript apply.R"), "total 210 TRUE \n");
    let last = grid.millgrid(["show", "last", "-o", "id"]).ok().id();
    assert_eq!(
        grid.wait_for_end(last, Duration::from_secs(60))["state"],
        "cancelled"
    );
}

#[test]
fn two_users_run_batchtools_in_their_private_homes() {
    let Some(grid) = Grid::start_sandboxed(Options {
        workers: 0,
        ..Options::default()
    }) else {
        return;
    };
    if grid.shell("Rscript -e 'library(batchtools)'").code != 0 {
        return test_needs::skip("R with batchtools", "it is not installed");
    }
    let lab = Lab::start(&grid);

    for (name, other) in [("ann", "bob"), ("bob", "ann")] {
        let script = format!(
            "cat > map.R << 'END'{BATCHTOOLS}END\nRscript map.R {}",
            lab.home(other)
        );
        let output = lab.run(name, &script).ok();
        assert_eq!(output.stdout, format!("{name} TRUE\n{name} FALSE\n"));
    }
}
