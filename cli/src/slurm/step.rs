//! `srun`: within a job it starts processes on the job's nodes; elsewhere it submits a job and mirrors it.

mod layout;
mod mpi;
mod processes;
mod remote;
mod settings;
mod signals;
mod streams;
mod variables;

use std::{env, net::IpAddr, process::Command};

use cli_base::{connection::context::Context, failure::Failure, grammar::slurm, terminal::tell};
use serde::{Deserialize, Serialize};
use submission::sbatch::{
    OptionError,
    getopt::{ParsedArgs, Syntax},
};

pub use self::remote::on_first_node;
use self::{
    layout::{Allocation, Layout},
    processes::Member,
    settings::Settings,
};
use super::{
    batch::{self, BatchRequest, Script, Streams},
    pattern,
};
use crate::commands::{
    run::mirror::{Mirror, MirrorOptions, TaskInput},
    task::attach,
};

/// The signal that steps get before the time limit, and how long before: `USR2@90`.
pub const SIGNAL: &str = "SLURM_STEP_SIGNAL";
/// `a` where the steps of a job append to their files.
pub const OPEN_MODE: &str = "SLURM_OPEN_MODE";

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
const IGNORED_STEP_OPTIONS: &str = "cpu-bind cpu-freq exact exclusive gpus gpus-per-node gres hint mem mem-bind mem-per-cpu \
    overcommit overlap quiet threads-per-core unbuffered verbose";
/// The variables that stand for a step's options.
const VARIABLES: &str = "chdir=SLURM_REMOTE_CWD chdir=SLURM_WORKING_DIR \
    cpus-per-task=SRUN_CPUS_PER_TASK distribution=SLURM_DISTRIBUTION \
    error=SLURM_STDERRMODE export=SLURM_EXPORT_ENV export=SRUN_EXPORT_ENV gpus-per-task=SLURM_GPUS_PER_TASK \
    input=SLURM_STDINMODE kill-on-bad-exit=SLURM_KILL_BAD_EXIT label=SLURM_LABELIO mpi=SLURM_MPI_TYPE \
    open-mode=SLURM_OPEN_MODE output=SLURM_STDOUTMODE time=SLURM_TIMELIMIT wait=SLURM_WAIT";

/// The irregular variables that stand for the options of a new job. Of two for one option, the later counts.
const JOB_VARIABLES: &str = "mem=SLURM_MEM_PER_NODE nodes=SLURM_JOB_NUM_NODES nodes=SLURM_NNODES \
    ntasks=SLURM_NPROCS ntasks=SLURM_NTASKS";

/// The result of trying to run a step.
pub enum StepOutcome {
    /// The step ran, and ended with this exit code.
    Ended(u8),
    /// The call is not inside a job; its arguments are returned, to be submitted as a new job.
    NotInside(Vec<String>),
}

/// One step of a job: so many processes of one program.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct JobStep {
    command: Vec<String>,
    layout: Layout,
    /// Patterns; empty: as the script's.
    output: String,
    error: String,
    input: String,
    append: bool,
    label: bool,
    kill_on_bad_exit: bool,
    directory: Option<String>,
    /// The caller's variables, for processes that don't inherit them.
    environment: remote::Variables,
    #[serde(default)]
    settings: Settings,
}

/// Runs a step, if this is the task of a job that `sbatch` or `srun` submitted, or a node of a multi-node job.
pub fn inside(words: Vec<String>) -> Result<StepOutcome, Failure> {
    let set = |name: &str| env::var_os(name).is_some();
    if !set("MILLGRID_JOB_ID") || !(set("SLURM_JOB_ID") || set("MILLGRID_NODES")) {
        return Ok(StepOutcome::NotInside(words));
    }
    let code = match words.as_slice() {
        [flag] if flag == remote::FLAG => remote::serve()?,
        [flag, step] if flag == mpi::FLAG => mpi::serve(step)?,
        _ => start(SYNTAX.parse(words)?.or_variables(VARIABLES))?,
    };
    Ok(StepOutcome::Ended(code))
}

fn start(mut given: ParsedArgs) -> Result<u8, Failure> {
    let command = command(&mut given)?;
    let has_terminal = takes_terminal(&mut given);
    let mut settings = Settings::take(&mut given).map_err(OptionError::into_failure)?;
    if has_terminal {
        // As in Slurm, the other processes get `/dev/null`.
        settings.only = [Some(0); 3];
    }

    let allocation = Allocation::of_environment();
    // The locks mark the step's nodes as busy until it ends.
    let (layout, locks) = allocation.place(&mut given)?;
    let is_local = layout
        .nodes
        .iter()
        .all(|node| node.rank == allocation.own_rank);
    if has_terminal && !is_local {
        return Err(Failure::usage("", "--pty works only on this node")
            .hint("open a shell on another one with `millgrid task exec JOB.RANK`"));
    }
    if given.flag("test-only") {
        tell!("srun: the step could start now");
        return Ok(0);
    }
    if settings.leaves_gpus(&given, &layout) {
        tell!(
            "srun: warning: concurrent steps share the job's GPUs; set {} for each",
            variables::DEVICES
        );
    }
    let mut step = JobStep::new(command, layout, settings, &mut given);
    let mpi = given.take("mpi");
    given.finish("srun", IGNORED_STEP_OPTIONS);
    if let Some(mpiexec) = mpi::launcher(&step, mpi.as_deref())? {
        step.layout.cyclic = false;
        return processes::supervise(&step, vec![mpi::member(&mpiexec, &step)?], false);
    }
    let mut members = Vec::new();
    for (position, node) in (0..).zip(&step.layout.nodes) {
        if node.rank == allocation.own_rank {
            members.extend(step.layout.ranks(position).map(Member::Rank));
        } else {
            members.push(remote::member(&step, position)?);
        }
    }
    let broadcasts = !has_terminal && !matches!(members.as_slice(), [Member::Rank(_)]);
    match members.as_slice() {
        [Member::Rank(rank)] if locks.is_empty() => processes::run_one(&step, *rank),
        _ => processes::supervise(&step, members, broadcasts),
    }
}

impl JobStep {
    fn new(
        command: Vec<String>,
        layout: Layout,
        settings: Settings,
        given: &mut ParsedArgs,
    ) -> Self {
        let mut file = |name: &str| match given.take(name).unwrap_or_default() {
            name if name == "all" => String::new(),
            name if name == "none" => "/dev/null".to_owned(),
            name => name,
        };
        let output = file("output");
        let error = file("error");
        let input = file("input");
        let mode = given.take("open-mode");
        let kill = given.take("kill-on-bad-exit");
        Self {
            command,
            layout,
            error: if error.is_empty() && settings.only[1].is_none() {
                output.clone()
            } else {
                error
            },
            output,
            input,
            append: mode.is_some_and(|mode| mode.starts_with('a')),
            label: given.flag("label"),
            kill_on_bad_exit: kill.is_some_and(|value| value != "0"),
            directory: given.take("chdir"),
            environment: Vec::new(),
            settings,
        }
    }

    /// One of its processes, without its files.
    fn process(&self, rank: u32) -> Command {
        let mut command = Command::new(&self.command[0]);
        command
            .args(&self.command[1..])
            .env_clear()
            .envs(variables::of_rank(self, rank));
        if let Some(directory) = &self.directory {
            command.current_dir(directory);
        }
        command
    }

    /// The name of a file of one process.
    fn file(&self, name: &str, rank: u32) -> String {
        let variable = |name: &str| env::var(name).unwrap_or_default();
        let node = self.layout.name(rank);
        pattern::expand(name, |letter| match letter {
            'A' => env::var("SLURM_ARRAY_JOB_ID").unwrap_or_else(|_| variable("SLURM_JOB_ID")),
            'a' => env::var("SLURM_ARRAY_TASK_ID").unwrap_or_else(|_| "4294967294".to_owned()),
            'j' => variable("SLURM_JOB_ID"),
            'J' => format!("{}.{}", variable("SLURM_JOB_ID"), self.settings.id),
            's' => self.settings.id.to_string(),
            'N' if node.parse::<IpAddr>().is_ok() => node.to_owned(),
            'N' => node.split('.').next().unwrap_or_default().to_owned(),
            'n' => self.layout.locate(rank).0.to_string(),
            't' => rank.to_string(),
            'u' => variable("SLURM_JOB_USER"),
            'x' => variable("SLURM_JOB_NAME"),
            _ => "0".to_owned(),
        })
    }
}

/// Takes `--pty`, and returns whether it applies. Without a terminal, Slurm prints this error and runs the command anyway.
fn takes_terminal(given: &mut ParsedArgs) -> bool {
    if !given.flag("pty") {
        return false;
    }
    if !attach::is_possible() {
        tell!("srun: error: Not using a pseudo-terminal, disregarding --pty option");
        return false;
    }

    // A label would put a pipe between the process and its terminal.
    given.pass("label");
    true
}

fn command(given: &mut ParsedArgs) -> Result<Vec<String>, Failure> {
    if given.flag("multi-prog") {
        return Err(
            Failure::usage("", "--multi-prog is not supported: a step runs one program")
                .hint("run a script that chooses the program by `$SLURM_PROCID`"),
        );
    }
    let is_own = |id: &String| {
        ["SLURM_JOB_ID", "MILLGRID_JOB_ID"]
            .iter()
            .any(|name| env::var(name).as_ref() == Ok(id))
    };
    if let Some(id) = given.take("jobid").filter(|id| !is_own(id)) {
        return Err(Failure::usage(
            "",
            format!("--jobid={id}: a step can only be started from within its job"),
        )
        .hint(format!(
            "run a command there with `millgrid task exec {} -- COMMAND`",
            id.replace('_', ".")
        )));
    }
    let command = std::mem::take(&mut given.words);
    if command.is_empty() {
        return Err(Failure::usage("", "must supply remote command"));
    }
    Ok(command)
}

/// Submits the command as a job, mirrors what it writes, and exits as it does.
pub async fn outside(words: Vec<String>, context: &Context) -> Result<u8, Failure> {
    let given = SYNTAX
        .parse(words)?
        .or_variables(VARIABLES)
        .or_variables(JOB_VARIABLES);
    let mut given = given
        .over(SYNTAX.environment("SRUN_"))
        .over(SYNTAX.environment("SLURM_"));
    let arguments = command(&mut given)?;
    let name = arguments[0]
        .rsplit('/')
        .next()
        .unwrap_or_default()
        .to_owned();
    let has_terminal = takes_terminal(&mut given);
    let quits_on_interrupt = given.flag("quit-on-interrupt") | given.flag("disable-status");
    let mut passed = Vec::from_iter(given.flag("label").then(|| "--label".to_owned()));
    passed.extend(has_terminal.then(|| "--pty".to_owned()));
    for option in ["mpi", "distribution", "kill-on-bad-exit", "wait"] {
        passed.extend(
            given
                .take(option)
                .map(|value| format!("--{option}={value}")),
        );
    }
    let tests = given.flag("test-only");
    let signal = given
        .get("signal")
        .and_then(|text| slurm::signal(text).ok());
    let mut asked = BatchRequest::new(&mut given, &name, Streams::Mirrored)?;
    given.finish("srun", "unbuffered quiet verbose cpu-bind");
    if has_terminal {
        // A job with a terminal has one attempt, even with `--requeue` or `--signal`.
        asked.setup.requeue = false;
        asked.options.requeue_exit = None;
    }
    // Several processes are a step of their own, which needs this program on the worker too.
    let body = match asked.processes {
        1 if !passed.iter().any(|word| word == "--label") => {
            asked.setup.warning = signal.map(|signal| (signal.seconds, signal.name));
            "#!/bin/sh\nexport SLURM_NTASKS=1 SLURM_NPROCS=1\nexec \"$@\"\n".to_owned()
        }
        count => {
            let setup = &mut asked.setup;
            let files = [
                ("output", &mut setup.output),
                ("error", &mut setup.error),
                ("input", &mut setup.input),
            ];
            if files.iter().any(|(_, name)| !streams::is_shared(name)) {
                passed.extend(
                    files.map(|(option, name)| format!("--{option}={}", std::mem::take(name))),
                );
            }
            let passed = shlex::try_join(passed.iter().map(String::as_str)).unwrap_or_default();
            format!("#!/bin/sh\nexec srun --ntasks={count} {passed} \"$@\"\n")
        }
    };
    let built = batch::build(
        asked,
        Script {
            name,
            body: body.into_bytes(),
            arguments,
        },
        context,
    )
    .await?;
    for note in &built.notes {
        submission::sbatch::getopt::note("srun", note);
    }
    if tests {
        return batch::test("srun", built, context).await;
    }

    let options = MirrorOptions {
        request_id: None,
        input: if has_terminal {
            TaskInput::Terminal
        } else {
            TaskInput::Piped
        },
        ports: Vec::new(),
        handles_signals: false,
    };
    let mirror = Mirror::submit(built, options, context).await?;
    signals::follow(&mirror, quits_on_interrupt, context).await
}
