//! MPI programs. Slurm connects their processes through PMI; here `mpiexec` does, and starts each through `srun` again.
//!
//! Started directly, Open MPI would abort, and each process of MPICH would succeed as a world of one.

use std::{
    env,
    fs::File,
    io::Read,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use cli_base::{failure::Failure, terminal::tell};
use proto::secrets::is_variable;

use super::{
    JobStep,
    layout::Layout,
    processes::{self, Member},
    remote::{self, RemoteStep},
};

/// The first argument of the `srun` that `mpiexec` starts for each rank.
pub const FLAG: &str = "--millgrid-rank";
/// The beginnings of the names of MPI's libraries.
const LIBRARIES: [&str; 5] = ["libmpi.", "libmpi_", "libmpich", "libmpicxx", "libmpifort"];
/// Linkers put the names of a program's libraries near the start of its file.
const NAMES_WITHIN_BYTES: u64 = 4 << 20;
/// The prefixes of the variables that `mpiexec` passes on or sets by itself.
pub const OWN_VARIABLES: [&str; 5] = ["OMPI_", "PRTE_", "PMIX_", "PMI_", "HYDRA_"];

/// The `mpiexec` that has to start this step, if any. `mode` is the value of `--mpi`.
pub fn launcher(step: &JobStep, mode: Option<&str>) -> Result<Option<PathBuf>, Failure> {
    if mode == Some("none") {
        return Ok(None);
    }
    let directory = Path::new(step.directory.as_deref().unwrap_or_default());
    let name = step.command[0].as_str();
    let program = if name.contains('/') {
        Some(directory.join(name))
    } else {
        on_path(name)
    };
    let is_linked = program.is_some_and(|program| uses_mpi(&program));
    if !is_linked && mode.is_none() {
        return Ok(None);
    }
    let found = on_path("mpiexec").or_else(|| on_path("mpirun"));
    if found.is_none() && step.layout.count > 1 {
        if is_linked {
            return Err(Failure::local(format!("`{name}` is an MPI program, but there is no `mpiexec` on the PATH"))
                .hint("add the `bin` directory of its MPI to the PATH, or start separate processes with --mpi=none"));
        }
        tell!("srun: warning: --mpi is ignored: there is no `mpiexec` on the PATH");
    }
    Ok(found)
}

fn on_path(name: &str) -> Option<PathBuf> {
    env::split_paths(&env::var_os("PATH")?)
        .map(|directory| directory.join(name))
        .find(|path| path.is_file())
}

/// The standard output of a command; empty if it can't run.
fn output_of(command: &mut Command) -> String {
    let output = command.stdin(Stdio::null()).output();
    output
        .map(|output| String::from_utf8_lossy(&output.stdout).into_owned())
        .unwrap_or_default()
}

/// Whether a program is linked to MPI. Without `ldd`, which small images lack, only direct dependencies are found.
fn uses_mpi(program: &Path) -> bool {
    let listing = output_of(Command::new("ldd").arg(program));
    if !listing.is_empty() {
        return links_mpi(&listing);
    }
    let mut start = Vec::new();
    let read =
        File::open(program).and_then(|file| file.take(NAMES_WITHIN_BYTES).read_to_end(&mut start));
    read.is_ok() && names_mpi(&start)
}

/// Whether the start of an ELF file has the name of a library of MPI among its strings.
fn names_mpi(start: &[u8]) -> bool {
    let is_library = |text: &str| text.contains(".so") && links_mpi(text);
    start.starts_with(b"\x7fELF")
        && start
            .split(|byte| *byte == 0)
            .flat_map(str::from_utf8)
            .any(is_library)
}

/// Whether the output of `ldd` lists a library of MPI.
fn links_mpi(listing: &str) -> bool {
    listing.lines().any(|line| {
        LIBRARIES
            .iter()
            .any(|name| line.trim_start().starts_with(name))
    })
}

/// The `mpiexec` that runs all of a step.
pub fn member(mpiexec: &Path, step: &JobStep) -> Result<Member, Failure> {
    let version = output_of(Command::new(mpiexec).arg("--version"));
    let is_open_mpi = version.contains("Open MPI") || version.contains("OpenRTE");
    let has_nodes = env::var_os("MILLGRID_RSH").is_some();
    let variables = PassedVariables::of_environment();

    let mut command = Command::new(mpiexec);
    command.args(["-n", &step.layout.count.to_string()]);
    if is_open_mpi {
        command.args([
            "--oversubscribe",
            "--bind-to",
            "none",
            "--allow-run-as-root",
        ]);
    }

    if has_nodes {
        start_on_nodes(&mut command, &step.layout, &variables.names, is_open_mpi);
    } else {
        start_locally(&mut command);
    }

    let orders = RemoteStep::write(step, variables.directories)?;
    command.arg(FLAG).arg(orders);
    Ok(Member::Launcher {
        command,
        header: String::new(),
        first_rank: 0,
    })
}

/// The variables of this process that the ranks get.
struct PassedVariables {
    /// Those of [`remote::DIRECTORIES`], which travel with the step's orders.
    directories: remote::Variables,
    /// The others, which `mpiexec` copies. Values stay out of its arguments, where other users could read them.
    names: Vec<String>,
}

impl PassedVariables {
    fn of_environment() -> Self {
        let mut directories = Vec::new();
        let mut names = Vec::new();

        for (name, value) in remote::portable_variables() {
            if remote::DIRECTORIES.iter().any(|one| name == *one) {
                directories.push((name, value));
                continue;
            }

            let Ok(name) = name.into_string() else {
                continue;
            };
            let is_set_by_mpiexec = OWN_VARIABLES.iter().any(|own| name.starts_with(own));
            if is_variable(&name) && !is_set_by_mpiexec {
                names.push(name);
            }
        }

        Self { directories, names }
    }
}

/// Has `mpiexec` start `srun` on the step's nodes, with the variables that have these `names`.
fn start_on_nodes(command: &mut Command, layout: &Layout, names: &[String], is_open_mpi: bool) {
    let hosts = hosts(layout);
    if is_open_mpi {
        command.arg("--host").arg(hosts);
        for name in names {
            command.arg("-x").arg(name);
        }
    } else {
        command.env_remove("HYDRA_HOST_FILE");
        command.arg("-hosts").arg(hosts);
        command.arg("-genvlist").arg(names.join(","));
    }

    let script = format!("exec {} \"$@\"", remote::SRUN);
    command.args(["/bin/sh", "-c", script.as_str(), "srun"]);
}

/// Has `mpiexec` start this program on this machine.
fn start_locally(command: &mut Command) {
    // Otherwise mpiexec would take the job for one of Slurm's, and ask `srun` to start its daemons.
    command.envs([
        ("OMPI_MCA_ras", "^slurm"),
        ("OMPI_MCA_plm", "^slurm"),
        ("PRTE_MCA_ras", "^slurm"),
        ("PRTE_MCA_plm", "^slurm"),
        ("HYDRA_RMK", "user"),
        ("HYDRA_LAUNCHER", "fork"),
    ]);

    let this_program = env::args_os().next();
    command.args(this_program);
}

/// `ADDRESS:PROCESSES,...`. Nodes that share an address are joined, since Open MPI refuses one that is listed twice.
fn hosts(layout: &Layout) -> String {
    let mut slots: Vec<(&str, usize)> = Vec::new();
    for (position, node) in (0..).zip(&layout.nodes) {
        let count = layout.ranks(position).count();
        match slots.iter_mut().find(|(name, _)| *name == node.name) {
            Some((_, known)) => *known += count,
            None => slots.push((&node.name, count)),
        }
    }
    slots
        .iter()
        .map(|(name, count)| format!("{name}:{count}"))
        .collect::<Vec<_>>()
        .join(",")
}

/// Runs the process of the rank that `mpiexec` has given to this one.
pub fn serve(orders: &str) -> Result<u8, Failure> {
    let step = RemoteStep::accept(orders)?;
    let rank = ["OMPI_COMM_WORLD_RANK", "PMI_RANK", "PMIX_RANK"]
        .into_iter()
        .find_map(|name| env::var(name).ok());
    let rank = rank
        .and_then(|rank| rank.parse().ok())
        .filter(|rank| *rank < step.layout.count)
        .ok_or_else(|| {
            Failure::local("this `mpiexec` doesn't tell its processes their ranks")
                .hint("call `mpiexec` yourself, instead of srun")
        })?;
    processes::run_one(&step, rank)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mpi_is_recognized_by_its_libraries() {
        for (library, expected) in [
            ("libmpi.so.40", true),
            ("libmpi_mpifh.so.40", true),
            ("libmpich.so.12", true),
            ("libmpir.so.23", false),
            ("libmpfr.so.6", false),
        ] {
            let listing =
                format!("\tlinux-vdso.so.1 (0x1)\n\t{library} => /usr/lib/{library} (0x2)\n");
            assert_eq!(links_mpi(&listing), expected, "{library}");
            assert_eq!(
                names_mpi(format!("\x7fELF\0libc.so.6\0{library}\0").as_bytes()),
                expected,
                "{library}"
            );
            assert!(!names_mpi(format!("#!/bin/sh\n\0{library}\0").as_bytes()));
        }
    }
}
