//! NVIDIA's real `nvidia-smi` on a stub of its library: the script of the other tests answers alike, and a worker understands it.

use std::{env, fs, path::Path, process::Command, time::Duration};

use e2e::{CommandLine, Grid, Machine, Options, eventually, repository, text};
use test_needs::Need;

const TIMEOUT: Duration = Duration::from_secs(120);
/// The worker's query.
const QUERY: [&str; 2] = [
    "--query-gpu=index,uuid,pci.bus_id,name,utilization.gpu,memory.used",
    "--format=csv,noheader,nounits",
];

/// The exit code and the standard output of a query.
fn answer(program: &Path, libraries: &Path, cards: &Path) -> (Option<i32>, String) {
    let output = Command::new(program)
        .args(QUERY)
        .env("LD_LIBRARY_PATH", libraries)
        .env("CARDS", cards)
        .output()
        .unwrap();

    (
        output.status.code(),
        String::from_utf8(output.stdout).unwrap(),
    )
}

#[test]
fn the_real_nvidia_smi_answers_as_the_script_does_and_a_worker_understands_it() {
    let needs = [
        Need::Downloads,
        Need::Program("apt-get"),
        Need::Program("cc"),
    ];
    if !test_needs::are_met(&needs) {
        return;
    }
    let grid = Grid::start(Options {
        workers: 0,
        ..Options::default()
    });
    let sources = repository().join("tests/e2e/gpus");
    let built = Command::new(sources.join("build.sh"))
        .current_dir(grid.work())
        .status();
    assert!(built.unwrap().success());

    let cards = grid.file("cards");
    let compare = |libraries: &str| {
        let libraries = grid.file(libraries);
        let real = answer(&grid.file("bin/nvidia-smi"), &libraries, &cards);
        assert_eq!(
            answer(&sources.join("nvidia-smi"), &libraries, &cards),
            real
        );
    };
    if !Path::new("/proc/driver/nvidia").exists() {
        compare("driver");
    }
    for list in [
        "",
        "3B 87 1200 0\n1A 0 0 15\nAF 0 0 16\n5E 0 0 3\n",
        "3B 87 1200 0\n",
    ] {
        fs::write(&cards, list).unwrap();
        compare("stub");
    }

    let path = |name: &str| grid.file(name).display().to_string();
    let variables = vec![
        (
            "PATH",
            format!("{}:{}", path("bin"), env::var("PATH").unwrap()),
        ),
        ("LD_LIBRARY_PATH", path("stub")),
        ("CARDS", path("cards")),
    ];
    let _machine = Machine::start_with_variables(&grid, "gpu", "labels.machine = 'gpu'", variables);
    grid.shell("millgrid pool create big --max 1 --cpus 2 --mem 1G --gpus 1")
        .ok();
    let options = ["--constraint=machine=gpu", "--gpus=1"];

    // A measurement takes two readings, which are five seconds apart.
    let id = grid.submit_shell(&options, "sleep 18");
    grid.succeeds(id, TIMEOUT);
    assert_eq!(grid.task(id)["gpu_utilization_percent"], 87);
    assert_eq!(grid.task(id)["max_gpu_memory_mib"], 1200);

    let id = grid.submit_shell(&options, "sleep 600");
    grid.wait_for_state(id, "running", TIMEOUT);
    fs::write(&cards, "3B 0 0 15\n").unwrap();
    let worker = eventually("the fault is known", TIMEOUT, || {
        Some(grid.worker("gpu")).filter(|worker| worker["state"] == "gpu_fault")
    });
    assert_eq!(
        text(&worker, "reason"),
        "`nvidia-smi` shows [GPU is lost] for card 0"
    );
    assert_eq!(grid.job(id)["state"], "running");
}
