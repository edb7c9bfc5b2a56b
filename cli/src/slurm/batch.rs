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
    sbatch::{
        self, Header, SYNTAX,
        getopt::{self, ParsedArgs},
    },
    send,
};

use super::{
    environment, exit_codes, listing,
    option_variables::OptionVariables,
    wrapper::{self, ScriptKind},
};
use crate::commands::{
    submit::interrupt::{self, Answer},
    wait,
};

/// The options that `sbatch` takes from variables such as `SBATCH_ACCOUNT`. Slurm has no variable for the others.
const OPTIONS_WITH_VARIABLES: &str = "account acctg-freq array batch clusters constraint container core-spec cpus-per-gpu \
    delay-boot distribution error exclusive export get-user-env gpu-bind gpu-freq gpus gpus-per-node gpus-per-task gres \
    gres-flags hint ignore-pbs input job-name mem-bind mem-per-cpu mem-per-gpu network no-kill no-requeue open-mode output \
    overcommit partition power profile qos requeue reservation signal spread-job thread-spec threads-per-core time \
    use-min-nodes wait wait-all-nodes wckey";

/// The options for `sbatch` itself.
struct Manner {
    parsable: bool,
    quiet: bool,
    verbose: bool,
    waits: bool,
    only_tests: bool,
}

/// Runs `sbatch`.
pub async fn run(words: Vec<String>, context: &Context) -> Result<u8, Failure> {
    let mut given = match SYNTAX.parse(words) {
        Ok(given) => given,
        Err(failure) => return Ok(bad_option(&failure)),
    };
    let command = script_command(&given.words);
    let script = script::read(&mut given)?;
    let (mut given, notes) = match with_defaults(given, &script) {
        Ok(merged) => merged,
        Err(failure) => return Ok(bad_option(&failure)),
    };

    let manner = Manner::take(&mut given);
    let is_unreadable = exit_codes::has_unreadable_value(&given);
    let mut asked = match BatchRequest::new(&mut given, &script.name, Streams::Files) {
        Err(failure) if is_unreadable => return Ok(bad_option(&failure)),
        asked => asked?,
    };
    if let Some(command) = command {
        asked.record_command(&command);
    }

    // The grid's nodes start together in any case.
    given.pass("wait-all-nodes");
    manner.note(given.remark().iter().chain(&notes));

    let built = build(asked, script, context).await?;
    manner.note(&built.notes);

    if manner.only_tests {
        return test("sbatch", built, context).await;
    }
    submit(built, &manner, context).await
}

/// The script's path and arguments as Slurm shows them: the path is absolute unless it starts with a dot.
fn script_command(words: &[String]) -> Option<String> {
    let mut words = words.to_vec();
    let path = words.first_mut()?;

    if !path.starts_with('.') {
        let absolute = std::env::current_dir().ok()?.join(path.as_str());
        *path = absolute.to_string_lossy().into_owned();
    }
    Some(words.join(" "))
}

fn bad_option(failure: &Failure) -> u8 {
    super::report(SYNTAX.program, failure);
    exit_codes::BAD_OPTION
}

/// Completes the command line's options from the environment, then from `#PBS` lines, then from `#SBATCH` lines. Also
/// returns notes on the variables and the script's lines that are ignored.
fn with_defaults(given: ParsedArgs, script: &Script) -> Result<(ParsedArgs, Vec<String>), Failure> {
    let text = String::from_utf8_lossy(&script.body);
    let header = Header::read(&script.name, &text)?;
    let mut directives = header.map(|header| header.given).unwrap_or_default();

    let variables = OptionVariables::read(&SYNTAX, OPTIONS_WITH_VARIABLES);
    let mut notes = variables.warnings;
    let defaults = variables
        .options
        .or_variables("mem=SBATCH_MEM_PER_NODE verbose=SBATCH_DEBUG");
    let mut given = given.over(defaults);

    let ignores_pbs = given.flag("ignore-pbs") | directives.flag("ignore-pbs");
    if ignores_pbs {
        return Ok((given.over(directives), notes));
    }

    let (pbs, unread_lines) = sbatch::pbs::read(&text);
    notes.extend(unread_lines);
    Ok((given.over(pbs).over(directives), notes))
}

impl Manner {
    fn take(given: &mut ParsedArgs) -> Self {
        Self {
            parsable: given.flag("parsable"),
            quiet: given.flag("quiet"),
            verbose: given.flag("verbose"),
            waits: given.flag("wait"),
            only_tests: given.flag("test-only"),
        }
    }

    /// Prints notes that Slurm wouldn't, unless they could end up in a tool's parser.
    fn note<'n>(&self, notes: impl IntoIterator<Item = &'n String>) {
        let is_wanted = self.verbose || (!self.quiet && !getopt::are_streams_merged());
        for note in notes.into_iter().filter(|_| is_wanted) {
            tell!("sbatch: {note}");
        }
    }
}

/// Submits the job, prints its ID, and with `--wait` ends as it does.
async fn submit(built: PreparedJob, manner: &Manner, context: &Context) -> Result<u8, Failure> {
    let grid = context.grid()?;
    let request = send::upload_job(built, None, &grid, context)
        .await
        .map_err(submission_failure)?;

    let mut signals = interrupt::catch(manner.waits)?;
    let submit = send::submit(request, &grid, context);
    let answer = interrupt::answer(submit, &mut signals, context).await;
    let job = match answer.map_err(submission_failure)? {
        Answer::BeforeSignal(job) => job,
        Answer::AfterSignal(job) => return Err(wait::interrupted(&[job.id])),
    };

    if manner.parsable {
        output::line(&job.id.to_string())?;
    } else if !manner.quiet {
        output::line(&format!("Submitted batch job {}", job.id))?;
    }
    if !manner.waits {
        return Ok(0);
    }

    let ended = tokio::select! {
        ended = wait::for_job(&grid, job.id, |_| {}) => ended?,
        _ = signals.any() => return Err(wait::interrupted(&[job.id])),
    };

    if let Ok(job) = context::job(&grid, job.id).await
        && let Some(warning) = slurm_fallback::warning(&job, None, &grid).await
    {
        tell!("sbatch: warning: {warning}");
    }
    Ok(exit_code(&ended))
}

/// Puts a refusal of the grid into the words that tools look for.
fn submission_failure(failure: Failure) -> Failure {
    match failure {
        Failure::Grid(client::Error::Refused(answer)) => {
            let message = format!("Batch job submission failed: {}", answer.message);
            Failure::usage("", message).hint(answer.hint.clone())
        }
        other => other,
    }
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
    mut asked: BatchRequest,
    script: Script,
    context: &Context,
) -> Result<PreparedJob, Failure> {
    let is_of_srun = asked.setup.kind != ScriptKind::Batch;
    if is_of_srun && let Some(program) = script.arguments.first() {
        asked.record_command(program);
    }

    let environment = environment_file(&asked)?;
    let mut options = asked.options;

    let ranges = options.tasks.array.iter().flat_map(|array| &array.ranges);
    let is_array_of_one = ranges.map(IndexRange::count).sum::<u64>() == 1;
    if is_array_of_one {
        options
            .label
            .push((listing::ARRAY_LABEL.to_owned(), "1".to_owned()));
    }

    let words = Positionals {
        script: Vec::new(),
        command: vec![wrapper::SCRIPT.to_owned()],
    };
    let mut built = build::build(options, words, context.config.queue.as_deref())?;

    let arguments = script.arguments.iter();
    built.spec.command = arguments
        .map(|word| template::literal(word).into_owned())
        .collect();
    built.spec.script = Bytes::from(asked.setup.script());
    add_file(&mut built, wrapper::SCRIPT, &script.body)?;
    add_file(&mut built, wrapper::ENVIRONMENT, &environment)?;

    built.placement = Some(asked.placement);
    send::place(&mut built, context).await?;
    Ok(built)
}

/// The content of [`wrapper::ENVIRONMENT`].
fn environment_file(asked: &BatchRequest) -> Result<Vec<u8>, Failure> {
    // `srun` has applied its settings already, and the `srun` in its job must not apply them again.
    let keeps_settings = asked.export.is_all() && asked.setup.kind == ScriptKind::Batch;
    let mut content = if keeps_settings {
        environment::settings_script()
    } else {
        Vec::new()
    };
    content.extend(environment::script(&asked.export));

    if content.len() > wrapper::MAX_FILE_BYTES {
        let message = format!(
            "your environment has more than {} KiB",
            wrapper::MAX_FILE_BYTES >> 10
        );
        return Err(Failure::usage("", message)
            .hint("name the variables that the job needs with `--export=NAME,NAME`"));
    }
    Ok(content)
}

fn add_file(built: &mut PreparedJob, path: &str, content: &[u8]) -> Result<(), Failure> {
    let blob = built.chunks.add_all(content)?;
    built.spec.files.push(LocalFile {
        path: path.to_owned(),
        blob: Some(blob),
        executable: path == wrapper::SCRIPT,
    });
    Ok(())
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
