//! `millgrid aws check --new`: creates a grid, checks it, and deletes it whatever has happened.
//!
//! It runs the real `up` and `down`, because they are part of what is checked.

use cli_base::{failure::Failure, terminal::signals::Signals};

use super::{Args, STOP_SIGNALS, completes};
use crate::{
    account::{self, Account},
    check::{PoolSelection, Report, Subject, Suite, record_creation, record_deletion},
    commands::{down, invocation::Invocation, up},
    connection::Connection,
    console::Console,
    terraform::StateFile,
};

/// Each try continues the one before it. Ctrl-C can end one, because it also reaches Terraform's short commands.
const DELETION_TRIES: u32 = 3;

/// Returns the report once the grid is gone, or can't be deleted.
pub async fn run(args: &Args, invocation: &Invocation) -> Result<Report, Failure> {
    let state = &invocation.state;
    let _lock = state.lock()?;
    // Whatever has a record from here on is this run's, and may be deleted.
    if state.read()?.is_some() {
        let name = &state.name;
        return Err(
            Failure::conflict(format!("you already have a grid `{name}`"))
                .hint("leave out the name for a new grid, or `--new` to check this one"),
        );
    }

    let result = Box::pin(confirm_and_run(args, invocation)).await;
    state.discard_if_unused();
    result
}

async fn confirm_and_run(args: &Args, invocation: &Invocation) -> Result<Report, Failure> {
    let Invocation { state, console, .. } = invocation;
    let region = match &args.region {
        Some(region) => region.clone(),
        None => account::configured_region().await?,
    };
    let account = Account::identify(&region).await?;
    console.explain(&[
        format!(
            "This creates the small grid `{}` in the AWS account {}, {region}, checks it, and deletes it.",
            state.name, account.id
        ),
        "It should take about an hour and cost less than $1: 7 cents an hour for the grid, and about 10 cents an hour for \
         each of up to three workers. If your quota allows a GPU, its machine adds about 25 cents."
            .to_owned(),
        "The grid is also deleted after a failure or Ctrl-C. Keep this machine running until then.".to_owned(),
    ]);
    console.confirm("Create it?").await?;

    let confirmed = Invocation {
        state: state.clone(),
        console: Console {
            yes: true,
            ..*console
        },
        output: invocation.output,
        timeout: invocation.timeout,
    };
    let mut report = Report::new(&state.name, &account, *console);
    let mut signals = Signals::new(&STOP_SIGNALS)?;
    let checks = create_and_check(args, &confirmed, &account, &mut report);
    if !completes(checks, &mut signals).await {
        report.interrupt();
    }

    if !matches!(state.read(), Ok(None)) {
        let deletion = delete(&confirmed, &account, &mut report);
        despite_signals(deletion, &mut signals, &confirmed).await;
    }
    Ok(report)
}

async fn create_and_check(
    args: &Args,
    invocation: &Invocation,
    account: &Account,
    report: &mut Report,
) {
    let state = &invocation.state;
    let options = up::Args::temporary(&state.name, &account.region, &args.programs);
    let created = Box::pin(up::run(&options, invocation)).await;
    let subject = match created.and_then(|()| subject_of(invocation, account)) {
        Ok(subject) => subject,
        Err(failure) => return record_creation(report, account, state, Err(failure)).await,
    };
    record_creation(report, account, state, Ok(())).await;

    let Some(pools) = Suite::new(&subject, &args.extras, report).connect().await else {
        return;
    };
    match PoolSelection::new(&state.name, &pools, &[]) {
        Ok(selection) => {
            Suite::new(&subject, &args.extras, report)
                .run(&selection)
                .await
        }
        Err(failure) => record_creation(report, account, state, Err(failure)).await,
    }
}

fn subject_of(invocation: &Invocation, account: &Account) -> Result<Subject, Failure> {
    let state = &invocation.state;
    let outputs = StateFile::of(&state.terraform()).outputs()?;
    let connection = Connection::new(state, &state.require()?, &outputs)?;
    Ok(Subject::new(
        &state.name,
        account.clone(),
        connection,
        invocation.console,
        invocation.timeout,
    ))
}

async fn delete(invocation: &Invocation, account: &Account, report: &mut Report) {
    let Invocation { state, console, .. } = invocation;
    console.say(&format!("Deleting the grid `{}`", state.name));

    let mut result = Box::pin(down::delete_temporary(invocation)).await;
    for _ in 1..DELETION_TRIES {
        let Err(failure) = &result else { break };
        console.warn(&format!("trying again to delete the grid: {failure}"));
        result = Box::pin(down::delete_temporary(invocation)).await;
    }
    record_deletion(report, account, state, result).await;
}

/// Runs `work` to its end. A second Ctrl-C is too easily typed to leave a grid that bills.
async fn despite_signals(
    work: impl Future<Output = ()>,
    signals: &mut Signals,
    invocation: &Invocation,
) {
    let mut work = Box::pin(work);
    while !completes(&mut work, signals).await {
        invocation.console.announce(&[format!(
            "The grid is still being deleted. If you must stop, press Ctrl-\\ and later run `millgrid aws down {}`.",
            invocation.state.name
        )]);
    }
}
