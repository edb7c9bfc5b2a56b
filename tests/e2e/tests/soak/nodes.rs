//! Allreduce across sandboxed workers in network namespaces of their own, with Debian's Open MPI and with PyTorch. `cargo xtask
//! soak` installs both.
//!
//! The programs also sum the numbers of their hosts, which shows that the ranks ran on all three.

use std::{
    env, fs,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use e2e::{CommandLine, Grid, Machine, Network, Options, Test, Uplink, until};
use serde_json::json;
use test_needs::Need;

use crate::layouts::Layout;

const TIMEOUT: Duration = Duration::from_secs(600);
/// These names don't resolve. The last host is a spare.
const HOSTS: [&str; 4] = ["host1", "host2", "host3", "host4"];
/// Two ranks on each of the first three hosts.
const SIX_RANKS: &str = "size 6 ranks 15 hosts 12 steps 0\n";
/// Slurm's own `srun`, which `bench peers` installs, would come before the node's on the PATH.
const HIDE_SLURM: &str = "[ ! -e /usr/bin/srun ] || mount --bind /dev/null /usr/bin/srun";
/// Fills a layer with a shell, the C library and Open MPI.
const LAYER: &str = r#"
    tools='/usr/bin/sh /usr/bin/cat /usr/bin/env /usr/bin/uname /usr/bin/mpirun /usr/bin/mpiexec /usr/bin/orted'
    packages=$(dpkg-query -Wf '${Package} ' 'libopenmpi[0-9]*' 'libpmix[0-9]*' openmpi-common libc6)
    files=$(dpkg -L $packages 2> /dev/null | grep -E '^/(usr/)?(lib|etc|share/(openmpi|pmix))' | grep -v gconv)
    files=$(for file in $tools $files /etc/openmpi/*; do [ ! -f $file ] || echo $file; done)
    mkdir -p usr/bin usr/lib usr/lib64; ln -s usr/bin usr/lib usr/lib64 .
    needed=$(ldd $files 2> /dev/null | grep -o '/[^ ]* ' | sort -u)
    for file in $files $needed; do [ -e .$file ] || install -D $file .$file; done"#;

/// Three workers, and a directory that their tasks may read. The fields are dropped in this order.
struct ThreeWorkers {
    machines: Vec<Machine>,
    uplinks: Vec<Uplink>,
    network: Network,
    shared: PathBuf,
    /// Commands that each worker's start runs first.
    prelude: String,
    grid: Test,
}

impl ThreeWorkers {
    /// `environment` is mounted at `env` in the shared directory, since tasks may not be able to reach its own path.
    fn start(environment: Option<&Path>) -> Option<Self> {
        let network = Network::of(&HOSTS)?;
        let grid = Grid::start_sandboxed(Options {
            workers: 0,
            ..Options::default()
        })?;
        let shared = grid.folder().join("shared");
        fs::create_dir_all(shared.join("env")).unwrap();
        let prelude = environment
            .map(|path| format!("mount --bind {path:?} {shared:?}/env"))
            .unwrap_or_default();
        let uplinks = HOSTS
            .iter()
            .map(|host| Uplink::start(&network, host, &grid))
            .collect();
        let mut rack = Self {
            machines: Vec::new(),
            uplinks,
            network,
            shared,
            prelude,
            grid,
        };
        HOSTS[..3].iter().for_each(|host| rack.add(host));
        Some(rack)
    }

    /// Also builds `allreduce` in the shared directory.
    fn start_with_mpi() -> Option<Self> {
        if !Need::Program("mpicc").is_met() {
            return None;
        }
        let rack = Self::start(None)?;
        fs::write(
            rack.grid.file("allreduce.c"),
            include_str!("nodes/allreduce.c"),
        )
        .unwrap();
        rack.grid
            .shell(&format!(
                "mpicc allreduce.c -o allreduce && cp allreduce {:?}",
                rack.shared
            ))
            .ok();
        Some(rack)
    }

    fn add(&mut self, host: &str) {
        let address = self.network.address(host);
        let grid = &*self.grid;
        let settings = format!(
            "multi_node = true\naddress = '{address}'\nsandbox_readable = [{:?}]",
            self.shared
        );
        let prelude = format!(
            "{HIDE_SLURM}\n{}\nexec unshare --uts sh -c 'hostname {host}; exec \"$@\"' sh \"$@\"",
            self.prelude
        );
        let machine = self.network.on(host, || {
            Machine::start_sandboxed_after(&prelude, grid, host, &settings, None)
        });
        self.machines.extend(machine);
    }

    /// The options of a job without an image, and of one with.
    fn places(&self) -> [Vec<String>; 2] {
        let layout = Layout::new(self.shared.join("layout"));
        layout.image(&[&layout.layer(LAYER)], json!({ "User": "root" }));
        [Vec::new(), vec!["--image".to_owned(), layout.reference()]]
    }

    #[track_caller]
    fn submit(&self, place: &[String], arguments: &str) -> u64 {
        self.grid.submit(
            &place
                .iter()
                .map(String::as_str)
                .chain(arguments.split(' '))
                .collect::<Vec<_>>(),
        )
    }

    /// Waits for a job's success, and returns the output of node 0.
    #[track_caller]
    fn output(&self, id: u64) -> String {
        let job = self.grid.wait_for_end(id, TIMEOUT);
        let logs = self.grid.millgrid(["logs", &id.to_string()]);
        assert_eq!(
            job["state"], "succeeded",
            "{job}\n{}{}",
            logs.stdout, logs.stderr
        );
        self.grid.millgrid(["logs", &format!("{id}.0")]).ok().stdout
    }
}

#[test]
fn mpirun_needs_no_options() {
    let Some(rack) = ThreeWorkers::start_with_mpi() else {
        return;
    };
    for place in rack.places() {
        let id = rack.submit(
            &place,
            "--nodes 3 --procs 2 --launch first --in allreduce -- mpirun ./allreduce",
        );
        assert_eq!(rack.output(id), SIX_RANKS, "{place:?}");
    }
}

#[test]
fn srun_starts_an_mpi_program_on_the_nodes_of_a_batch_script() {
    let Some(rack) = ThreeWorkers::start_with_mpi() else {
        return;
    };
    let script =
        "#!/bin/sh\n#SBATCH -N 3 --ntasks-per-node 2\nset -e\nsrun uname -n\nsrun ./allreduce\n";
    fs::write(rack.shared.join("job.sh"), script).unwrap();
    let sbatch = format!(
        "millgrid slurm install ~/bin > /dev/null; cd {:?}; sbatch --parsable job.sh",
        rack.shared
    );
    let [_, image] = rack.places();
    let in_image = format!("--in allreduce {}/job.sh", rack.shared.display());
    for id in [
        rack.grid.shell(&sbatch).ok().id(),
        rack.submit(&image, &in_image),
    ] {
        let output = rack.output(id);
        let mut lines: Vec<&str> = output.lines().collect();
        lines.sort_unstable();
        assert_eq!(
            lines.join(" ") + "\n",
            format!("host1 host1 host2 host2 host3 host3 {SIX_RANKS}")
        );
    }
}

#[test]
fn torchrun_needs_no_options() {
    let Some(python) = env::var_os("MILLGRID_TEST_TORCH_PYTHON").map(PathBuf::from) else {
        return test_needs::skip("PyTorch", "MILLGRID_TEST_TORCH_PYTHON is not set");
    };
    let Some(rack) = ThreeWorkers::start(python.ancestors().nth(2)) else {
        return;
    };
    fs::write(
        rack.grid.file("allreduce.py"),
        include_str!("nodes/allreduce.py"),
    )
    .unwrap();
    // The first line of `torchrun` names the environment's own path.
    let torchrun = format!(
        "{0}/env/bin/python {0}/env/bin/torchrun",
        rack.shared.display()
    );
    let [plain, image] = rack.places();
    for (place, procs, expected) in [
        (plain, 2, "size 6 ranks 15 hosts 12\n"),
        (image, 1, "size 3 ranks 3 hosts 6\n"),
    ] {
        let id = rack.submit(
            &place,
            &format!("--nodes 3 --procs {procs} --in allreduce.py -- {torchrun} allreduce.py"),
        );
        assert_eq!(rack.output(id), expected, "{place:?}");
    }
}

#[test]
fn an_mpi_job_without_retries_survives_the_loss_of_a_machine() {
    let Some(mut rack) = ThreeWorkers::start_with_mpi() else {
        return;
    };
    let options = "--nodes 3 --launch first --retries 0 --checkpoint ckpt:1s --in allreduce";
    let id = rack.submit(
        &[],
        &format!("{options} -- mpirun ./allreduce until-stopped"),
    );
    until("the checkpoint is saved", TIMEOUT, || {
        !rack.grid.stored("checkpoints", "100\n").is_empty()
    });
    // `mpirun` notices the loss of another node, and fails, long before the grid does.
    let node = rack.grid.tasks(id).swap_remove(1);
    let lost = HOSTS
        .iter()
        .position(|host| node["worker"] == *host)
        .unwrap();
    drop(rack.machines.remove(lost));
    rack.add(HOSTS[3]);
    assert_eq!(
        rack.output(id),
        format!("size 3 ranks 3 hosts {} steps 300\n", 10 - (lost + 1))
    );
    assert_eq!(
        rack.grid.tasks(id)[1]["attempt_list"][0]["cause"],
        "worker_lost"
    );
}

#[test]
fn one_slow_input_delays_all_nodes() {
    let Some(rack) = ThreeWorkers::start(None) else {
        return;
    };
    rack.grid.put("input", "data");
    rack.uplinks[2].hold_s3(true);
    let id = rack.submit(&[], "--nodes 3 --in s3://dev/input -- date +%s%N");
    let has_input = |machine: &Machine| {
        (0..3).any(|rank| {
            machine
                .state()
                .join(format!("tasks/{id}.{rank}.1/work/input"))
                .exists()
        })
    };
    until("two nodes have the input", TIMEOUT, || {
        rack.machines[..2].iter().all(has_input)
    });
    // A job that comes later has time to run beside one of them.
    rack.grid.succeeds(
        rack.submit(&[], "--constraint machine=host1 -- true"),
        TIMEOUT,
    );
    let released = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_nanos();
    rack.uplinks[2].hold_s3(false);
    rack.grid.succeeds(id, TIMEOUT);
    for rank in 0..3 {
        let started: u128 = rack
            .grid
            .millgrid(["logs", &format!("{id}.{rank}")])
            .ok()
            .stdout
            .trim()
            .parse()
            .unwrap();
        assert!(
            started > released,
            "node {rank} started {} ns early",
            released - started
        );
    }
}
