//! `scancel`: ends jobs and steps, or sends them a signal.

pub(super) mod signal;

use cli_base::{
    connection::context::Context,
    failure::Failure,
    grammar::{
        selector::{JobRef, Selector},
        slurm,
    },
    terminal::{one_line, tell},
};
use jiff::Timestamp;
use proto::v1::CancelJobRequest;
use submission::sbatch::getopt::{self, ParsedArgs, Syntax};
use tonic::Code;

use self::signal::{Recipients, SignalOutcome};
use super::{
    listing::{self, Filter, Line},
    option_variables::OptionVariables,
    state::States,
};

pub(super) const SYNTAX: Syntax = Syntax {
    program: "scancel",
    command_follows: false,
    options: "account,A= batch,b clusters,M= cron,c ctld full,f hurry,H interactive,i jobname= me name,n= nodelist,w= partition,p= \
        qos,q= quiet,Q reservation,R= signal,s= sibling= state,t= user,u= verbose,v wckey=",
};

/// The options that `scancel` takes from variables such as `SCANCEL_NAME`.
const OPTIONS_WITH_VARIABLES: &str =
    "account batch ctld full hurry interactive name partition qos state user verbose wckey";
/// Slurm's exit code for a signal to the batch script of a job that has none.
const NO_SCRIPT_EXIT_CODE: u8 = 217;

/// A job, some of its elements, or one of their steps.
struct Target {
    selector: Selector,
    step: Option<u32>,
}

/// The action on each target.
struct Order {
    /// `--signal`, as `kill` takes it.
    signal: Option<String>,
    recipients: Recipients,
    quiet: bool,
    verbose: bool,
}

/// The options that select jobs.
struct Selection {
    names: Vec<String>,
    partitions: Vec<String>,
    accounts: Vec<String>,
    nodes: Vec<String>,
    users: Vec<String>,
    states: Option<String>,
    qos: Option<String>,
    wckey: Option<String>,
    reservation: Option<String>,
}

/// Runs `scancel`. Jobs that have ended stay as they are.
pub async fn run(words: Vec<String>, context: &Context) -> Result<u8, Failure> {
    let variables = OptionVariables::read(&SYNTAX, OPTIONS_WITH_VARIABLES);
    let mut given = SYNTAX.parse(words)?.over(variables.options);
    for warning in &variables.warnings {
        getopt::note(SYNTAX.program, warning);
    }

    let ids = given.words.iter().flat_map(|word| listing::split_ids(word));
    let mut targets = ids.map(Target::parse).collect::<Result<Vec<_>, _>>()?;
    let mut order = Order::take(&mut given)?;
    let selection = Selection::take(&mut given)?;
    refuse_other_options(given)?;

    if targets.is_empty() && selection.is_empty() {
        return Err(Failure::usage("", "No job identification provided"));
    }

    let grid = context.grid()?;
    if !selection.is_empty() {
        targets = selection.narrow(&targets, &grid).await?;
        // A filter also finds jobs that don't run yet, and so can't get a signal.
        order.quiet = true;
    }

    let mut code = 0;
    for target in &targets {
        code = code.max(order.carry_out(target, &grid).await?);
    }
    Ok(code)
}

/// Ignoring a filter or a request for confirmation would cancel too many jobs.
fn refuse_other_options(mut given: ParsedArgs) -> Result<(), Failure> {
    given.pass("ctld hurry");
    given.pass_own_cluster();
    if given.flag("interactive") {
        given.decline("interactive");
    }

    match given.remark() {
        Some(remark) => Err(Failure::usage("", remark).hint("nothing was cancelled")),
        None => Ok(()),
    }
}

impl Target {
    /// `42`, `42_7` or `42.0`.
    fn parse(text: &str) -> Result<Self, Failure> {
        let invalid = || Failure::usage("", format!("Invalid job id {text}"));
        let (job, step) = match text.split_once('.') {
            Some((job, step)) => (job, Some(step.parse::<u32>().map_err(|_| invalid())?)),
            None => (text, None),
        };

        let selector = slurm::selector(job).map_err(|_| invalid())?;
        Ok(Self { selector, step })
    }
}

impl Selection {
    fn take(given: &mut ParsedArgs) -> Result<Self, Failure> {
        let mut users = given.list("user");
        if given.flag("me") {
            users.push(cli_base::local::user::name());
        }

        Ok(Self {
            names: [given.list("name"), given.list("jobname")].concat(),
            partitions: given.list("partition"),
            accounts: given.list("account"),
            nodes: listing::nodes(given, "nodelist")?,
            users,
            states: given.take("state"),
            qos: given.take("qos"),
            wckey: given.take("wckey"),
            reservation: given.take("reservation"),
        })
    }

    fn is_empty(&self) -> bool {
        let lists = [
            &self.names,
            &self.partitions,
            &self.accounts,
            &self.nodes,
            &self.users,
        ];
        let values = [&self.states, &self.qos, &self.wckey, &self.reservation];
        lists.iter().all(|list| list.is_empty()) && values.iter().all(|value| value.is_none())
    }

    /// The parts of the targets that match, or without targets all jobs that do.
    async fn narrow(
        &self,
        targets: &[Target],
        grid: &client::Grid,
    ) -> Result<Vec<Target>, Failure> {
        if targets.is_empty() {
            return self.find(None, grid).await;
        }

        let mut found = Vec::new();
        for target in targets {
            found.extend(self.find(Some(target), grid).await?);
        }
        Ok(found)
    }

    async fn find(
        &self,
        within: Option<&Target>,
        grid: &client::Grid,
    ) -> Result<Vec<Target>, Failure> {
        let mut lines = listing::lines(grid, &self.filter(within)?).await?;
        lines.retain(|line| self.has_settings_of(line));

        let takes_whole_jobs = self.states.is_none() && self.nodes.is_empty() && within.is_none();
        let id = |line: &Line| {
            if takes_whole_jobs {
                line.job.id.to_string()
            } else {
                line.id()
            }
        };
        let mut selectors = listing::selectors(lines.iter().map(id))?;
        selectors.dedup();

        let step = within.and_then(|target| target.step);
        Ok(selectors
            .into_iter()
            .map(|selector| Target { selector, step })
            .collect())
    }

    fn filter(&self, within: Option<&Target>) -> Result<Filter, Failure> {
        // Without users or job IDs, only the caller's jobs are selected.
        let mut users = self.users.clone();
        if users.is_empty() && within.is_none() {
            users.push(cli_base::local::user::name());
        }

        let states = match &self.states {
            Some(states) => States::parse(states)?,
            None => States::unended(),
        };
        Ok(Filter {
            selectors: Vec::from_iter(within.map(|target| target.selector.clone())),
            states,
            users,
            names: self.names.clone(),
            partitions: self.partitions.clone(),
            accounts: self.accounts.clone(),
            nodes: self.nodes.clone(),
            ended_since: Timestamp::now(),
            spread: false,
            reasons: false,
        })
    }

    /// Whether a job has the QOS, the wckey and the reservation that were asked for. No job has a reservation.
    fn has_settings_of(&self, line: &Line) -> bool {
        let qos = line.variable("SLURM_JOB_QOS");
        let has_qos = self
            .qos
            .as_deref()
            .is_none_or(|wanted| wanted == qos.as_deref().unwrap_or("normal"));
        let has_wckey = self.wckey.is_none() || self.wckey.as_ref() == line.job.labels.get("wckey");

        has_qos && has_wckey && self.reservation.is_none()
    }
}

impl Order {
    fn take(given: &mut ParsedArgs) -> Result<Self, Failure> {
        let known_signal = |text: String| {
            slurm::signal_name(&text).ok_or_else(|| {
                Failure::usage("", format!("Unknown job signal: {text}"))
                    .hint("give a name such as USR1, or a number from 1 to 64")
            })
        };
        let recipients = match (given.flag("full"), given.flag("batch")) {
            (true, _) => Recipients::All,
            (false, true) => Recipients::Script,
            (false, false) => Recipients::Steps,
        };

        Ok(Self {
            signal: given.take("signal").map(known_signal).transpose()?,
            recipients,
            quiet: given.flag("quiet"),
            verbose: given.flag("verbose"),
        })
    }

    /// Acts on one target, and returns an exit code. An error that concerns only this target is printed.
    async fn carry_out(&self, target: &Target, grid: &client::Grid) -> Result<u8, Failure> {
        let JobRef::Id(job_id) = target.selector.job else {
            return Ok(0);
        };
        let complain = |problem: &str| {
            tell!(
                "scancel: error: Kill job error on job id {job_id}: {}",
                one_line(problem)
            )
        };

        let Some((name, recipients)) = self.signal_for(target) else {
            return match self.cancel(job_id, target, grid).await {
                Err(error) if error.code() == Code::PermissionDenied => {
                    complain(&error.to_string());
                    Ok(1)
                }
                ended => Ok(ended.map(|()| 0)?),
            };
        };

        let (problem, code) =
            match signal::send(grid, job_id, &target.selector.tasks, name, recipients).await? {
                SignalOutcome::Sent => return Ok(0),
                SignalOutcome::Pending if self.quiet => return Ok(0),
                SignalOutcome::Ended if self.quiet => return Ok(1),
                SignalOutcome::Pending => ("Job is pending execution".to_owned(), 1),
                SignalOutcome::Ended => ("Invalid job id specified".to_owned(), 1),
                SignalOutcome::NoScript => {
                    ("Job script not specified".to_owned(), NO_SCRIPT_EXIT_CODE)
                }
                SignalOutcome::Failed(problem) => (problem, 1),
            };
        complain(&problem);
        Ok(code)
    }

    /// The signal to send, and its recipients; `None` if the target is to be cancelled, as it is by SIGKILL.
    fn signal_for(&self, target: &Target) -> Option<(&str, Recipients)> {
        match (self.signal.as_deref(), target.step) {
            (signal, Some(step)) => Some((signal.unwrap_or("KILL"), Recipients::Step(step))),
            (None | Some("KILL" | "9"), None) => None,
            (Some(signal), None) => Some((signal, self.recipients)),
        }
    }

    async fn cancel(
        &self,
        job_id: u64,
        target: &Target,
        grid: &client::Grid,
    ) -> Result<(), client::Error> {
        if self.verbose {
            tell!("scancel: Terminating job {job_id}");
        }

        let graceful = CancelJobRequest {
            job_id,
            ranges: target.selector.tasks.clone(),
            ..CancelJobRequest::default()
        };
        let is_kill = self.signal.is_some();
        let request = CancelJobRequest {
            grace: is_kill.then(proto::Duration::default),
            ..graceful.clone()
        };

        let answer = match grid.jobs().cancel(request).await {
            // Before rules 9 a grace period can't be shortened.
            Err(error) if is_kill && error.code() == Code::FailedPrecondition => {
                grid.jobs().cancel(graceful).await
            }
            answer => answer,
        };
        match answer {
            // As in Slurm, cancelling an unknown job is no error.
            Err(error) if error.code() == Code::NotFound => {
                if self.verbose {
                    tell!("scancel: {}", one_line(&error.to_string()));
                }
                Ok(())
            }
            answer => answer.map(drop),
        }
    }
}
