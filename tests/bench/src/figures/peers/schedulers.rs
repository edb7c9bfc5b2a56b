//! Slurm and HyperQueue on this machine.

use std::{fs, process::Command};

use e2e::until;
use tempfile::TempDir;

use super::{Daemon, output};
use crate::figures::TIMEOUT;

/// The settings of Slurm's High Throughput Computing guide, without authentication and without delays of the scheduler.
/// The node claims more CPUs than it has, so that tasks start while others are being cleaned up.
const SLURM_CONF: &str = "
ClusterName=bench
SlurmUser=root
AuthType=auth/none
CredType=cred/none
AccountingStorageType=accounting_storage/none
JobAcctGatherType=jobacct_gather/none
JobCompType=jobcomp/none
MpiDefault=none
TaskPlugin=task/none
ProctrackType=proctrack/pgid
PriorityType=priority/basic
SchedulerType=sched/builtin
SchedulerParameters=batch_sched_delay=0,sched_min_interval=0
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU
MinJobAge=2
SlurmctldDebug=error
SlurmdDebug=error
SlurmdParameters=config_overrides
NodeName=node NodeAddr=127.0.0.1 CPUs=256
PartitionName=all Nodes=node Default=YES
";

/// A controller and a node.
pub struct Slurm {
    daemons: Vec<Daemon>,
    folder: TempDir,
}

impl Slurm {
    pub fn start() -> anyhow::Result<Self> {
        let mut slurm = Self {
            daemons: Vec::new(),
            folder: tempfile::tempdir()?,
        };
        let at = slurm.folder.path().display();
        let system = rustix::system::uname();
        let host = system
            .nodename()
            .to_str()?
            .split('.')
            .next()
            .unwrap_or_default();
        let places = format!(
            "SlurmctldHost={host}(127.0.0.1)\nStateSaveLocation={at}/state\nSlurmdSpoolDir={at}/spool\n\
             SlurmctldPidFile={at}/slurmctld.pid\nSlurmdPidFile={at}/slurmd.pid"
        );
        fs::write(slurm.folder.path().join("slurm.conf"), places + SLURM_CONF)?;
        fs::create_dir(slurm.folder.path().join("spool"))?;
        for (program, arguments) in [
            ("slurmctld", &["-D"][..]),
            ("slurmd", &["-D", "-N", "node"]),
        ] {
            let log = slurm.folder.path().join(format!("{program}.log"));
            slurm
                .daemons
                .push(Daemon::start(&mut slurm.command(program, arguments), &log)?);
        }
        let state = || output(&mut slurm.command("sinfo", &["--noheader", "--format=%T"]));
        until("Slurm's node is idle", TIMEOUT, || {
            state().is_ok_and(|state| state.trim() == "idle")
        });
        Ok(slurm)
    }

    /// Runs a job array. `sbatch --wait` would look for its end only every few seconds.
    pub fn array(&self, tasks: u32) -> Command {
        let script = format!(
            "sbatch --array=1-{tasks} --output=/dev/null --wrap=/bin/true
             while [ -n \"$(squeue --noheader)\" ]; do sleep 0.1; done"
        );
        self.command("sh", &["-ec", &script])
    }

    /// Runs each task as a step of one allocation.
    pub fn steps(&self, tasks: u32) -> Command {
        let script = format!("seq {tasks} | xargs -P 8 -n 1 srun --overlap --ntasks=1 /bin/true");
        self.command("salloc", &["--ntasks=8", "sh", "-c", &script])
    }

    fn command(&self, program: &str, arguments: &[&str]) -> Command {
        let mut command = Command::new(program);
        command
            .args(arguments)
            .env("SLURM_CONF", self.folder.path().join("slurm.conf"))
            .current_dir(&self.folder);
        command
    }
}

/// A server without a journal, and its workers.
pub struct HyperQueue {
    daemons: Vec<Daemon>,
    folder: TempDir,
}

impl HyperQueue {
    /// Starts this many workers, each with `cpus` CPUs.
    pub fn start(workers: u32, cpus: u32) -> anyhow::Result<Self> {
        let mut hq = Self {
            daemons: Vec::new(),
            folder: tempfile::tempdir()?,
        };
        hq.start_daemon(
            &["server", "start", "--host=127.0.0.1"],
            &["server", "info"],
        )?;

        let cpus = format!("--cpus={cpus}");
        for id in 1..=workers {
            hq.start_daemon(
                &["worker", "start", &cpus],
                &["worker", "address", &id.to_string()],
            )?;
        }
        Ok(hq)
    }

    /// Starts a daemon, and waits until the command `check` succeeds.
    fn start_daemon(&mut self, start: &[&str], check: &[&str]) -> anyhow::Result<()> {
        let log = self
            .folder
            .path()
            .join(format!("{}.log", self.daemons.len()));
        self.daemons
            .push(Daemon::start(&mut self.command(start), &log)?);

        until(
            &format!("`hq {}` succeeds", check.join(" ")),
            TIMEOUT,
            || output(&mut self.command(check)).is_ok(),
        );
        Ok(())
    }

    /// Runs an array without output files.
    pub fn array(&self, tasks: u32) -> Command {
        let array = format!("--array=1-{tasks}");
        self.command(&[
            "submit",
            "--wait",
            &array,
            "--stdout=none",
            "--stderr=none",
            "--",
            "/bin/true",
        ])
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new("hq");
        command
            .arg("--server-dir")
            .arg(self.folder.path().join("server"))
            .args(arguments)
            .current_dir(&self.folder);
        command
    }
}
