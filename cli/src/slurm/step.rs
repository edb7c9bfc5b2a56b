//! `srun`: within a job it starts processes on the job's nodes; elsewhere it submits a job and mirrors it.

mod forwarding;
mod layout;
mod mpi;
mod processes;
mod remote;
mod settings;
mod signals;
mod streams;
mod variables;
mod workers;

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

/// The script of a new job that runs its arguments as a single process.
const SINGLE_PROCESS_SCRIPT: &str =
    "#!/bin/sh\nexport SLURM_NTASKS=1 SLURM_NPROCS=1\nexec \"$@\"\n";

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
    if has_terminal {
        check_is_local(&layout, allocation.own_rank)?;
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
    let mpi_mode = given.take("mpi");
    given.finish("srun", IGNORED_STEP_OPTIONS);

    if let Some(mpiexec) = mpi::launcher(&step, mpi_mode.as_deref())? {
        step.layout.cyclic = false;
        let launcher = mpi::member(&mpiexec, &step)?;
        return processes::supervise(&step, vec![launcher], false);
    }

    let members = members_of(&step, allocation.own_rank)?;
    match members.as_slice() {
        [Member::Rank(rank)] if locks.is_empty() => processes::run_one(&step, *rank),
        // This process has to stay, because it holds the locks.
        [Member::Rank(_)] => processes::supervise(&step, members, false),
        _ => {
            let broadcasts_input = !has_terminal;
            processes::supervise(&step, members, broadcasts_input)
        }
    }
}

/// Refuses a step with a terminal that would run on another node.
fn check_is_local(layout: &Layout, own_rank: u32) -> Result<(), Failure> {
    if layout.nodes.iter().all(|node| node.rank == own_rank) {
        return Ok(());
    }

    Err(Failure::usage("", "--pty works only on this node")
        .hint("open a shell on another one with `millgrid task exec JOB.RANK`"))
}

/// A member for each process on this node, and a launcher for each other node.
fn members_of(step: &JobStep, own_rank: u32) -> Result<Vec<Member>, Failure> {
    let mut members = Vec::new();
    for (position, node) in (0..).zip(&step.layout.nodes) {
        if node.rank == own_rank {
            members.extend(step.layout.ranks(position).map(Member::Rank));
        } else {
            members.push(remote::member(step, position)?);
        }
    }
    Ok(members)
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
    let mut given = options_of_new_job(words)?;
    let arguments = command(&mut given)?;
    let program = arguments[0].as_str();
    let name = program.rsplit('/').next().unwrap_or_default().to_owned();

    let has_terminal = takes_terminal(&mut given);
    // Both flags have to be taken, so the `|` must not short-circuit.
    let quits_on_interrupt = given.flag("quit-on-interrupt") | given.flag("disable-status");
    let step_options = take_step_options(&mut given, has_terminal);
    let is_test = given.flag("test-only");
    let signal = given
        .get("signal")
        .and_then(|text| slurm::signal(text).ok());

    let mut request = BatchRequest::new(&mut given, &name, Streams::Mirrored)?;
    given.finish("srun", "unbuffered quiet verbose cpu-bind");
    if has_terminal {
        // A job with a terminal has one attempt, even with `--requeue` or `--signal`.
        request.setup.requeue = false;
        request.options.requeue_exit = None;
    }

    // Several processes are a step of their own, which needs this program on the worker too.
    let has_label = step_options.iter().any(|word| word == "--label");
    let needs_step = request.processes != 1 || has_label;
    let body = if needs_step {
        script_with_step(&mut request, step_options)
    } else {
        request.setup.warning = signal.map(|signal| (signal.seconds, signal.name));
        SINGLE_PROCESS_SCRIPT.to_owned()
    };

    let script = Script {
        name,
        body: body.into_bytes(),
        arguments,
    };
    let built = batch::build(request, script, context).await?;
    for note in &built.notes {
        submission::sbatch::getopt::note("srun", note);
    }
    if is_test {
        return batch::test("srun", built, context).await;
    }

    let input = if has_terminal {
        TaskInput::Terminal
    } else {
        TaskInput::Piped
    };
    let options = MirrorOptions {
        request_id: None,
        input,
        ports: Vec::new(),
        handles_signals: false,
    };
    let submit = Mirror::prepare(built, options, context).await?;
    signals::submit_and_follow(submit, quits_on_interrupt, context).await
}

/// The options of the command line, and below them those of the environment.
fn options_of_new_job(words: Vec<String>) -> Result<ParsedArgs, Failure> {
    let given = SYNTAX
        .parse(words)?
        .or_variables(VARIABLES)
        .or_variables(JOB_VARIABLES)
        .over(SYNTAX.environment("SRUN_"))
        .over(SYNTAX.environment("SLURM_"));
    Ok(given)
}

/// Takes the options that are passed on to the `srun` inside the new job.
fn take_step_options(given: &mut ParsedArgs, has_terminal: bool) -> Vec<String> {
    let mut options = Vec::new();
    if given.flag("label") {
        options.push("--label".to_owned());
    }
    if has_terminal {
        options.push("--pty".to_owned());
    }

    for option in ["mpi", "distribution", "kill-on-bad-exit", "wait"] {
        if let Some(value) = given.take(option) {
            options.push(format!("--{option}={value}"));
        }
    }
    options
}

/// A script that runs its arguments as a step. If a file's name differs between processes, the step takes over all three
/// files from the job.
fn script_with_step(request: &mut BatchRequest, mut options: Vec<String>) -> String {
    let setup = &mut request.setup;
    let files = [
        ("output", &mut setup.output),
        ("error", &mut setup.error),
        ("input", &mut setup.input),
    ];

    let are_shared = files.iter().all(|(_, name)| streams::is_shared(name));
    if !are_shared {
        for (option, name) in files {
            let name = std::mem::take(name);
            options.push(format!("--{option}={name}"));
        }
    }

    let count = request.processes;
    let options = shlex::try_join(options.iter().map(String::as_str)).unwrap_or_default();
    format!("#!/bin/sh\nexec srun --ntasks={count} {options} \"$@\"\n")
}
