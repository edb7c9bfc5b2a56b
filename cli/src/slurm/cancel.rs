//! `scancel`: ends jobs.

use cli_base::{
    connection::context::Context,
    failure::Failure,
    grammar::selector::{JobRef, Selector},
    terminal::tell,
};
use jiff::Timestamp;
use proto::v1::CancelJobRequest;
use submission::sbatch::getopt::Syntax;
use tonic::Code;

use super::{
    listing::{self, Filter, Line},
    state::States,
};

pub(super) const SYNTAX: Syntax = Syntax {
    program: "scancel",
    command_follows: false,
    options: "account,A= batch,b clusters,M= cron,c ctld full,f hurry,H interactive,i jobname= me name,n= nodelist,w= partition,p= \
        qos,q= quiet,Q reservation,R= signal,s= sibling= state,t= user,u= verbose,v wckey=",
};

/// Runs `scancel`. Jobs that have ended stay as they are.
pub async fn run(words: Vec<String>, context: &Context) -> Result<u8, Failure> {
    let mut given = SYNTAX.parse(words)?.over(SYNTAX.environment("SCANCEL_"));
    let mut selectors = listing::selectors(given.words.iter().flat_map(|word| word.split(',')))?;
    let mut grace = None;
    if let Some(signal) = given.take("signal") {
        let name = signal.trim_start_matches("SIG");
        grace = matches!(name, "KILL" | "9").then(proto::Duration::default);
        if !matches!(name, "TERM" | "15" | "KILL" | "9") {
            return Err(Failure::usage(
                "",
                format!("--signal={signal}: a running job can't be sent a signal here"),
            )
            .hint("a plain `scancel` sends TERM, then KILL"));
        }
    }
    let quiet = given.flag("quiet");
    let names = [given.list("name"), given.list("jobname")].concat();
    let partitions = given.list("partition");
    let accounts = given.list("account");
    let nodes = listing::nodes(&mut given, "nodelist")?;
    let mut users = given.list("user");
    let states = given.take("state");
    if given.flag("me") {
        users.push(cli_base::local::user::name());
    }
    // All of a job is ended at once, its script and its steps.
    given.pass("batch full verbose ctld hurry");
    given.pass_own_cluster();
    // Ignoring an unsupported filter would cancel too many jobs.
    if let Some(remark) = given.remark() {
        return Err(Failure::usage("", remark).hint("nothing was cancelled"));
    }
    let filtered = states.is_some()
        || [&names, &partitions, &users, &accounts, &nodes]
            .iter()
            .any(|list| !list.is_empty());
    if selectors.is_empty() && !filtered {
        return Err(Failure::usage("", "No job identification provided"));
    }
    let grid = context.grid()?;
    if filtered {
        // Without users or job ids, only the caller's jobs are selected.
        if users.is_empty() && selectors.is_empty() {
            users.push(cli_base::local::user::name());
        }
        let whole = states.is_none() && nodes.is_empty() && selectors.is_empty();
        let states = states.map_or(Ok(States::unended()), |states| States::parse(&states))?;
        let filter = Filter {
            selectors,
            states,
            users,
            names,
            partitions,
            accounts,
            nodes,
            ended_since: Timestamp::now(),
            spread: false,
            reasons: false,
        };
        let lines = listing::lines(&grid, &filter).await?;
        let id = |line: &Line| {
            if whole {
                line.job.id.to_string()
            } else {
                line.id()
            }
        };
        selectors = listing::selectors(lines.iter().map(id))?;
        selectors.dedup();
    }
    let mut code = 0;
    for Selector { job, tasks } in selectors {
        let JobRef::Id(job_id) = job else { continue };
        let request = CancelJobRequest {
            job_id,
            ranges: tasks,
            ..CancelJobRequest::default()
        };
        let answer = match grid
            .jobs()
            .cancel(CancelJobRequest {
                grace,
                ..request.clone()
            })
            .await
        {
            // Before rules 9 a grace period can't be shortened.
            Err(error) if grace.is_some() && error.code() == Code::FailedPrecondition => {
                grid.jobs().cancel(request).await
            }
            answer => answer,
        };
        match answer {
            Ok(_) => {}
            // As in Slurm, cancelling an unknown job is no error.
            Err(error) if error.code() == Code::NotFound => {
                if !quiet {
                    tell!(
                        "scancel: {}",
                        cli_base::terminal::one_line(&error.to_string())
                    );
                }
            }
            Err(error) if error.code() == Code::PermissionDenied => {
                tell!(
                    "scancel: error: Kill job error on job id {job_id}: {}",
                    cli_base::terminal::one_line(&error.to_string())
                );
                code = 1;
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(code)
}
