//! `srun`: within a job it starts processes beside the script, on the same machine; elsewhere it submits a job and mirrors it.

mod processes;

use std::{ffi::OsString, process::Command};

use super::{
    batch::{self, Asked, Script, Streams},
    pattern,
};
use crate::{
    commands::run,
    context::Context,
    failure::Failure,
    getopt::{Given, Syntax},
    grammar::slurm,
    terminal::tell,
};

/// The signal that steps get before the time limit, and how long before: `USR2@90`.
pub const SIGNAL: &str = "SLURM_STEP_SIGNAL";
/// `a` where the steps of a job append to their files.
pub const OPEN_MODE: &str = "SLURM_OPEN_MODE";
/// Processes of one step.
const MAX_PROCESSES: u32 = 10_000;

pub(super) const SYNTAX: Syntax = Syntax {
    program: "srun",
    command_follows: true,
    options: "accel-bind= account,A= acctg-freq= bb= bbf= bcast? begin,b= bcast-exclude= chdir,D= cluster-constraint= clusters,M= \
        comment= compress? constraint,C= container= contiguous core-spec,S= cores-per-socket= cpu-bind= cpu-freq= cpus-per-gpu= \
        cpus-per-task,c= deadline= delay-boot= dependency,d= disable-status,X distribution,m= epilog= error,e= exact exclude,x= \
        exclusive? export= extra-node-info,B= gpu-bind= gpu-freq= gpus,G= gpus-per-node= gpus-per-socket= gpus-per-task= gres= \
        gres-flags= het-group= hint= hold,H immediate,I? input,i= interactive job-name,J= jobid= kill-on-bad-exit,K? label,l \
        launch-cmd licenses,L= mail-type= mail-user= mcs-label= mem= mem-bind= mem-per-cpu= mem-per-gpu= mincpus= mpi= \
        msg-timeout= multi-prog network= nice? no-allocate,Z no-kill,k? nodefile= nodelist,w= nodes,N= ntasks,n= ntasks-per-core= \
        ntasks-per-gpu= ntasks-per-node= ntasks-per-socket= open-mode= output,o= overcommit,O overlap oversubscribe,s partition,p= \
        power= prefer= preserve-env,E priority= profile= prolog= propagate? pty qos,q= quiet,Q quit-on-interrupt reboot \
        relative,r= reservation= send-libs? signal= slurmd-debug= sockets-per-node= spread-job switches= task-epilog= task-prolog= \
        test-only thread-spec= threads,T= threads-per-core= time,t= time-min= tmp= tres-bind= tres-per-task= unbuffered,u \
        use-min-nodes verbose,v wait,W= wckey= whole x11?",
};

/// Options that are ignored within a job. Most divide its resources among steps, but here each step may use all of the
/// job's resources.
const DIVISION: &str = "cpu-bind cpus-per-task cpu-freq distribution exact exclusive gpu-bind gpus gpus-per-node \
    gpus-per-task gres hint job-name jobid kill-on-bad-exit mem mem-bind mem-per-cpu nodelist ntasks-per-node \
    overcommit overlap quiet threads-per-core unbuffered verbose wait";

/// The result of trying to run a step.
pub enum Ran {
    /// The step ran, and ended with this exit code.
    Ended(u8),
    /// The call is not inside a job; its arguments are returned, to be submitted as a new job.
    NotInside(Vec<String>),
}

/// One step of a job: so many processes of one program.
#[derive(Debug)]
struct Step {
    command: Vec<String>,
    count: u32,
    /// Patterns; empty: as the script's.
    output: String,
    error: String,
    input: String,
    append: bool,
    label: bool,
    directory: Option<String>,
}

/// Runs a step, if this is the task of a job that `sbatch` or `srun` submitted.
pub fn inside(words: Vec<String>) -> Result<Ran, Failure> {
    let set = |name: &str| std::env::var_os(name).is_some();
    if !set("SLURM_JOB_ID") || !set("MILLGRID_JOB_ID") {
        return Ok(Ran::NotInside(words));
    }
    let mut given = SYNTAX.parse(words)?;
    let step = Step::new(&mut given)?;
    given.finish("srun", DIVISION);
    processes::run(&step).map(Ran::Ended)
}

impl Step {
    fn new(given: &mut Given) -> Result<Self, Failure> {
        let command = command(given)?;
        one_machine(given)?;
        let text =
            given.take("ntasks").or_else(|| std::env::var("SLURM_NTASKS").ok()).unwrap_or_else(|| "1".to_owned());
        let count = text.parse().ok().filter(|count| (1..=MAX_PROCESSES).contains(count));
        let count = count.ok_or_else(|| Failure::usage("", format!("Invalid --ntasks specification: {text}")))?;
        let mut file =
            |name: &str| given.take(name).filter(|name| !matches!(name.as_str(), "all" | "none")).unwrap_or_default();
        let (output, error, input) = (file("output"), file("error"), file("input"));
        let append =
            given.take("open-mode").or_else(|| std::env::var(OPEN_MODE).ok()).is_some_and(|mode| mode.starts_with('a'));
        Ok(Self {
            command,
            count,
            output,
            error,
            input,
            append,
            label: given.flag("label"),
            directory: given.take("chdir"),
        })
    }

    /// The environment of one of its processes.
    fn variables(&self, rank: u32) -> Vec<(&'static str, String)> {
        let node = std::env::var("SLURMD_NODENAME").unwrap_or_default();
        let ranks: Vec<String> = (0..self.count).map(|rank| rank.to_string()).collect();
        let count = self.count.to_string();
        vec![
            ("SLURM_PROCID", rank.to_string()),
            ("SLURM_LOCALID", rank.to_string()),
            ("SLURM_NODEID", "0".to_owned()),
            ("SLURM_GTIDS", ranks.join(",")),
            ("SLURM_NTASKS", count.clone()),
            ("SLURM_NPROCS", count.clone()),
            ("SLURM_TASKS_PER_NODE", count.clone()),
            ("SLURM_STEP_ID", "0".to_owned()),
            ("SLURM_STEPID", "0".to_owned()),
            ("SLURM_STEP_NODELIST", node),
            ("SLURM_STEP_NUM_NODES", "1".to_owned()),
            ("SLURM_STEP_NUM_TASKS", count.clone()),
            ("SLURM_STEP_TASKS_PER_NODE", count),
        ]
    }

    /// The name of a file of one process.
    fn file(&self, name: &str, rank: u32) -> String {
        let variable = |name: &str| std::env::var(name).unwrap_or_default();
        pattern::expand(name, |letter| match letter {
            'A' => std::env::var("SLURM_ARRAY_JOB_ID").unwrap_or_else(|_| variable("SLURM_JOB_ID")),
            'a' => std::env::var("SLURM_ARRAY_TASK_ID").unwrap_or_else(|_| "4294967294".to_owned()),
            'j' => variable("SLURM_JOB_ID"),
            'J' => format!("{}.0", variable("SLURM_JOB_ID")),
            'N' => variable("SLURMD_NODENAME").split('.').next().unwrap_or_default().to_owned(),
            't' => rank.to_string(),
            'u' => variable("SLURM_JOB_USER"),
            'x' => variable("SLURM_JOB_NAME"),
            _ => "0".to_owned(),
        })
    }
}

fn command(given: &mut Given) -> Result<Vec<String>, Failure> {
    if ["pty", "multi-prog"].into_iter().any(|name| given.flag(name)) {
        return Err(Failure::usage(
            "",
            "--pty and --multi-prog are not supported: a task has no terminal, and runs one program",
        )
        .hint("`millgrid logs -f` shows what a task writes"));
    }
    let command = std::mem::take(&mut given.words);
    if command.is_empty() {
        return Err(Failure::usage("", "must supply remote command"));
    }
    Ok(command)
}

fn one_machine(given: &mut Given) -> Result<(), Failure> {
    match given.take("nodes").filter(|nodes| !slurm::allows_one_node(nodes)) {
        Some(nodes) => Err(Failure::usage("", format!("--nodes={nodes}: Millgrid runs each job on a single node"))),
        None => Ok(()),
    }
}

/// Submits the command as a job, mirrors what it writes, and exits as it does.
pub async fn outside(words: Vec<String>, context: &Context) -> Result<u8, Failure> {
    let mut given = SYNTAX.parse(words)?.over(SYNTAX.environment("SRUN_")).over(SYNTAX.environment("SLURM_"));
    let arguments = command(&mut given)?;
    let name = arguments[0].rsplit('/').next().unwrap_or_default().to_owned();
    let label = given.flag("label");
    let asked = Asked::new(&mut given, &name, Streams::Mirrored)?;
    given.finish("srun", "unbuffered quiet verbose cpu-bind");
    // Several processes are a step of their own, which needs this program on the worker too.
    let body = match asked.processes.unwrap_or(1) {
        1 if !label => "#!/bin/sh\nexport SLURM_NTASKS=1 SLURM_NPROCS=1\nexec \"$@\"\n".to_owned(),
        count => format!("#!/bin/sh\nexec srun --ntasks={count} {} \"$@\"\n", if label { "--label" } else { "" }),
    };
    let built = batch::build(asked, Script { name, body: body.into_bytes(), arguments }, context).await?;
    built.notes.iter().for_each(|note| tell!("srun: {note}"));
    run::mirror(built, None, true, context).await
}

/// A process of a step, not started yet.
fn process(step: &Step, rank: u32) -> Result<(Command, processes::Labelled), Failure> {
    let words: Vec<OsString> = step.command.iter().map(OsString::from).collect();
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]).envs(step.variables(rank));
    if let Some(directory) = &step.directory {
        command.current_dir(directory);
    }
    let labelled = processes::redirect(&mut command, step, rank)?;
    Ok((command, labelled))
}
