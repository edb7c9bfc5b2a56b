//! `sbatch`: submits a script with the surroundings that it has in Slurm.

mod request;
mod script;

pub use self::{
    request::{BatchRequest, Streams},
    script::Script,
};

use bytes::Bytes;
use cli_base::{
    connection::context::{self, Context},
    failure::Failure,
    grammar::array,
    terminal::tell,
    tracking::slurm_fallback,
    view::output,
};
use proto::{
    template,
    v1::{IndexRange, Job, JobState, LocalFile},
};
use submission::{
    build::{self, Positionals, PreparedJob},
    sbatch::{self, Header, SYNTAX},
    send,
};

use super::{environment, listing, wrapper};
use crate::commands::wait;

/// The exit code for an option that can't be read.
const BAD_OPTION: u8 = 255;

/// Runs `sbatch`.
pub async fn run(words: Vec<String>, context: &Context) -> Result<u8, Failure> {
    let report = |failure: Failure| super::report(SYNTAX.program, &failure);
    let Ok(mut given) = SYNTAX.parse(words).map_err(report) else {
        return Ok(BAD_OPTION);
    };
    let script = script::read(&mut given)?;
    let text = String::from_utf8_lossy(&script.body);
    let Ok(header) = Header::read(&script.name, &text).map_err(report) else {
        return Ok(BAD_OPTION);
    };
    let mut lines = header.map(|header| header.given).unwrap_or_default();
    let parsable = given.flag("parsable");
    let quiet = given.flag("quiet");
    let mut given = given.over(
        SYNTAX
            .environment("SBATCH_")
            .or_variables("mem=SBATCH_MEM_PER_NODE"),
    );
    let (pbs, unread) = match given.flag("ignore-pbs") | lines.flag("ignore-pbs") {
        true => Default::default(),
        false => sbatch::pbs::read(&text),
    };
    let mut given = given.over(pbs).over(lines);
    let waits = given.flag("wait");
    let tests = given.flag("test-only");
    let quiet = quiet | given.flag("quiet");
    let parsable = parsable | given.flag("parsable");
    // In Slurm the controller reads the array, so a wrong one is a refusal and not a bad option.
    if let Some(Err(problem)) = given
        .get("array")
        .map(|text| array::parse(&sbatch::without_brackets(text)))
    {
        return Err(Failure::usage(
            "",
            format!("Batch job submission failed: Invalid job array specification: {problem}"),
        ));
    }
    let Ok(asked) = BatchRequest::new(&mut given, &script.name, Streams::Files).map_err(report)
    else {
        return Ok(BAD_OPTION);
    };
    for remark in given.remark().into_iter().chain(unread).filter(|_| !quiet) {
        tell!("sbatch: {remark}");
    }
    let built = build(asked, script, context).await?;
    built
        .notes
        .iter()
        .filter(|_| !quiet)
        .for_each(|note| tell!("sbatch: {note}"));
    let grid = context.grid()?;
    if tests {
        return test("sbatch", built, context).await;
    }
    let job = send::send(built, None, &grid, context)
        .await
        .map_err(|failure| match failure {
            Failure::Grid(client::Error::Refused(answer)) => Failure::usage(
                "",
                format!("Batch job submission failed: {}", answer.message),
            )
            .hint(answer.hint.clone()),
            other => other,
        })?;
    match (parsable, quiet) {
        (true, _) => output::line(&job.id.to_string())?,
        (_, true) => {}
        _ => output::line(&format!("Submitted batch job {}", job.id))?,
    }
    if !waits {
        return Ok(0);
    }
    let ended = tokio::select! {
        ended = wait::for_job(&grid, job.id, |_| {}) => ended?,
        () = wait::interrupt() => return Err(wait::interrupted(&[job.id])),
    };
    if let Ok(job) = context::job(&grid, job.id).await
        && let Some(warning) = slurm_fallback::warning(&job, None, &grid).await
    {
        tell!("sbatch: warning: {warning}");
    }
    Ok(exit_code(&ended))
}

/// The highest exit code of a script, and 1 for any other end but success.
fn exit_code(job: &Job) -> u8 {
    let codes = job
        .failures
        .iter()
        .map(|group| group.exit_code)
        .chain([job.exit_code])
        .flatten();
    if job.state() == JobState::Succeeded {
        0
    } else {
        codes.map(|code| code as u8).fold(1, u8::max)
    }
}

/// Builds the job, with the files that are uploaded with it.
pub async fn build(
    asked: BatchRequest,
    script: Script,
    context: &Context,
) -> Result<PreparedJob, Failure> {
    let words = Positionals {
        script: Vec::new(),
        command: vec![wrapper::SCRIPT.to_owned()],
    };
    let mut options = asked.options;
    if options
        .tasks
        .array
        .as_ref()
        .is_some_and(|array| array.ranges.iter().map(IndexRange::count).sum::<u64>() == 1)
    {
        options
            .label
            .push((listing::ARRAY_LABEL.to_owned(), "1".to_owned()));
    }
    let mut built = build::build(options, words, context.config.queue.as_deref())?;
    let spec = &mut built.spec;
    spec.script = Bytes::from(asked.setup.script());
    spec.command = script
        .arguments
        .iter()
        .map(|word| template::literal(word).into_owned())
        .collect();
    let environment = environment::script(&asked.export);
    let most = wrapper::MAX_FILE_BYTES;
    if environment.len() > most {
        return Err(Failure::usage(
            "",
            format!("your environment has more than {} KiB", most >> 10),
        )
        .hint("name the variables that the job needs with `--export=NAME,NAME`"));
    }
    for (path, content, executable) in [
        (wrapper::SCRIPT, script.body, true),
        (wrapper::ENVIRONMENT, environment, false),
    ] {
        let blob = Some(built.chunks.add_all(&content)?);
        spec.files.push(LocalFile {
            path: path.to_owned(),
            blob,
            executable,
        });
    }
    built.placement = Some(asked.placement);
    send::place(&mut built, context).await?;
    Ok(built)
}

/// `--test-only`: prints the job's estimated start.
pub async fn test(program: &str, built: PreparedJob, context: &Context) -> Result<u8, Failure> {
    let plan = send::plan(&mut [built], &[], &context.grid()?, context)
        .await?
        .pop()
        .unwrap_or_default();
    if !plan.infeasible.is_empty() {
        return Err(Failure::infeasible(format!(
            "allocation failure: {}",
            plan.infeasible
        )));
    }
    let fits = plan.workers_that_fit;
    let free = plan.workers_free_now;
    tell!(
        "{program}: Job could start on {fits} of {} workers, and on {free} of them now",
        plan.workers
    );
    Ok(0)
}
