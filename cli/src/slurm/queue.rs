//! `squeue`: pending and running jobs.

mod fields;

use std::{cmp::Reverse, env, time::Duration};

use cli_base::{
    connection::{context::Context, worker_names},
    failure::Failure,
    terminal::tell,
    view::times::moment,
};
use jiff::Timestamp;
use submission::sbatch::getopt::{ParsedArgs, Syntax};

use self::fields::{QueueField, Subject};
use super::{
    columns::{self, CLUSTER, Column, ColumnStyle, Presenter, QOS},
    layout::{self, Format},
    listing::{self, Filter, Line},
    state::{self, States},
};

pub(super) const SYNTAX: Syntax = Syntax {
    program: "squeue",
    command_follows: false,
    options: "account,A= all,a array,r array-unique clusters,M= federation format,o= Format,O= hide iterate,i= jobs,j= json \
        licenses,L= local long,l me name,n= noconvert noheader,h nodelist,w= only-job-state partition,p= priority,P qos,q= \
        reservation,R= sibling sort,S= start states,t= steps,s? users,u= verbose,v yaml",
};

/// The variables that stand for options.
const VARIABLES: &str = "account=SQUEUE_ACCOUNT array=SQUEUE_ARRAY clusters=SLURM_CLUSTERS licenses=SQUEUE_LICENSES \
    name=SQUEUE_NAMES partition=SQUEUE_PARTITION qos=SQUEUE_QOS sort=SQUEUE_SORT states=SQUEUE_STATES users=SQUEUE_USERS";
const DEFAULT: &str = "%.18i %.9P %.8j %.8u %.2t %.10M %.6D %R";
const LONG: &str = "%.18i %.9P %.8j %.8u %.8T %.10M %.9l %.6D %R";
const START: &str = "%.18i %.9P %.8j %.8u %.2t %.19S %.6D %20Y %R";
const STEPS: &str = "%.15i %.8j %.9P %.8u %.9M %N";
/// The time for which `--states=all` lists an ended job: Slurm's default `MinJobAge`.
pub const ENDED_JOB_WINDOW: Duration = Duration::from_secs(300);

/// Runs `squeue`.
pub async fn run(words: Vec<String>, context: &Context) -> Result<u8, Failure> {
    let given = SYNTAX.parse(words)?.without_words()?;
    let mut given = given.or_variables(VARIABLES);
    listing::refuse(&given, "json yaml")?;

    let pause = listing::pause(&mut given)?;
    let mut query = Query::take(&mut given, pause.is_some())?;
    let grid = context.grid()?;
    query.filter.nodes = worker_names::resolve(&grid, &query.filter.nodes).await?;

    loop {
        let lines = query.lines(&grid).await?;
        if lines.is_empty() && query.names_forgotten_job(&grid).await? {
            return Ok(report_unknown_job());
        }
        query.print(&lines)?;

        let Some(pause) = pause else {
            return Ok(0);
        };
        layout::print("")?;
        tokio::time::sleep(pause).await;
    }
}

/// Writes Slurm's message, which tools compare exactly, and returns the exit code.
pub fn report_unknown_job() -> u8 {
    tell!("slurm_load_jobs error: Invalid job id specified");
    1
}

/// The time of the earliest end that is still listed.
pub fn window_start() -> Timestamp {
    let now = Timestamp::now();
    now.checked_sub(ENDED_JOB_WINDOW).unwrap_or(now)
}

/// A listing as the options describe it.
struct Query {
    filter: Filter,
    licenses: Vec<String>,
    /// Whether the options ask for a reservation, a quality of service or a step that no job has.
    is_unsatisfiable: bool,
    /// The columns to sort by, each with whether it descends.
    order: Vec<(Column, bool)>,
    format: Format<QueueField>,
    presenter: Presenter,
    has_header: bool,
    shows_date: bool,
    shows_cluster: bool,
}

impl Query {
    fn take(given: &mut ParsedArgs, repeats: bool) -> Result<Self, Failure> {
        let subject = given.get("steps").map_or(Subject::Jobs, |_| Subject::Steps);
        let format = format(given, subject)?;
        let order = order(given)?;

        let mut presenter = Presenter::new(ColumnStyle::Queue);
        presenter.unit = given.flag("noconvert").then_some('M');

        let used: Vec<Column> = format
            .columns()
            .map(|field| field.column)
            .chain(order.iter().map(|key| key.0))
            .collect();
        let needs_reasons = used.contains(&Column::Reason) || used.contains(&Column::NodesOrReason);

        let steps = given.get("steps").unwrap_or_default().split(',');
        let steps: Vec<String> = steps.map(str::to_owned).collect();
        let is_unsatisfiable = given.flag("reservation")
            || !listing::admits(&given.list("qos"), QOS)
            || listing::names_only_numbered_steps(&steps);

        Ok(Self {
            filter: filter(given, &presenter, needs_reasons)?,
            licenses: given.list("licenses"),
            is_unsatisfiable,
            order,
            format,
            presenter,
            has_header: !given.flag("noheader"),
            shows_date: repeats || given.flag("long"),
            shows_cluster: given.flag("clusters"),
        })
    }

    async fn lines(&mut self, grid: &client::Grid) -> Result<Vec<Line>, Failure> {
        self.filter.ended_since = window_start();
        let mut lines = listing::lines(grid, &self.filter).await?;
        lines.retain(|line| !self.is_unsatisfiable && self.admits_licenses(line));

        if self
            .format
            .columns()
            .any(|field| field.column == Column::Dependency)
        {
            self.presenter.ended_dependencies = listing::ended_dependencies(grid, &lines).await?;
        }

        for &(column, descends) in self.order.iter().rev() {
            let key = |line: &Line| self.presenter.sort_key(line, column);
            match descends {
                true => lines.sort_by_cached_key(|line| Reverse(key(line))),
                false => lines.sort_by_cached_key(key),
            }
        }
        Ok(lines)
    }

    fn admits_licenses(&self, line: &Line) -> bool {
        let mut held = line.job.spec.iter().flat_map(|spec| spec.licenses.keys());
        self.licenses.is_empty() || held.any(|name| self.licenses.contains(name))
    }

    /// Whether the query names one job, which Slurm's controller wouldn't know. Cromwell learns of a job's end only
    /// from this error.
    async fn names_forgotten_job(&self, grid: &client::Grid) -> Result<bool, Failure> {
        if self.filter.selectors.len() != 1 {
            return Ok(false);
        }

        let found = listing::named_jobs(grid, &self.filter.selectors).await?;
        let is_old = |end: Timestamp| end < self.filter.ended_since;
        Ok(found
            .first()
            .is_none_or(|(job, _)| moment(job.end_time).is_some_and(is_old)))
    }

    fn print(&self, lines: &[Line]) -> Result<(), Failure> {
        if self.has_header {
            self.print_header()?;
        }

        for line in lines {
            layout::print(
                &self
                    .format
                    .write(|field| self.presenter.value(line, field.column)),
            )?;
        }
        Ok(())
    }

    fn print_header(&self) -> Result<(), Failure> {
        if self.shows_date {
            layout::print(&columns::date_line())?;
        }
        if self.shows_cluster {
            layout::print(&format!("CLUSTER: {CLUSTER}"))?;
        }
        layout::print(&self.format.write(|field| field.header.to_owned()))
    }
}

fn filter(given: &mut ParsedArgs, presenter: &Presenter, reasons: bool) -> Result<Filter, Failure> {
    let states = match given.take("states") {
        _ if given.get("steps").is_some() => States::parse(state::RUNNING.code)?,
        Some(states) => States::parse(&states)?,
        None if given.flag("start") => States::parse(state::PENDING.code)?,
        None => States::unended(),
    };

    let mut jobs = listing::job_ids(given.take("jobs"));
    let steps = given.list("steps");
    let jobs_of_steps = steps.iter().filter_map(|step| step.split('.').next());
    jobs.extend(
        jobs_of_steps
            .filter(|job| !job.is_empty())
            .map(str::to_owned),
    );

    let mut users = presenter.users.with_names(given.list("users"));
    if given.flag("me") {
        users.push(cli_base::local::user::name());
    }

    Ok(Filter {
        selectors: listing::selectors(jobs)?,
        states,
        users,
        names: given.list("name"),
        partitions: given.list("partition"),
        accounts: given.list("account"),
        nodes: listing::nodes(given, "nodelist")?,
        ended_since: window_start(),
        spread: given.flag("array") || given.flag("array-unique"),
        reasons,
    })
}

/// The format of the options, or else of the environment.
fn format(given: &mut ParsedArgs, subject: Subject) -> Result<Format<QueueField>, Failure> {
    let of_names = |text: &str| Format::of_names(text, |name| subject.by_name(name));
    let of_letters =
        |text: &str| Format::of_letters(&expand_all(text), |letter| subject.by_letter(letter));

    let format = match (given.take("format"), given.take("Format")) {
        (Some(_), Some(_)) => {
            return Err(Failure::usage(
                "",
                "-O (--Format) is incompatible with -o (--format)",
            ));
        }
        (Some(letters), None) => of_letters(&letters),
        (None, Some(names)) => of_names(&names),
        _ if given.get("start").is_some() => of_letters(START),
        _ if given.get("long").is_some() && subject == Subject::Jobs => of_letters(LONG),
        _ => match (env::var("SQUEUE_FORMAT"), env::var("SQUEUE_FORMAT2")) {
            (Ok(letters), _) => of_letters(&letters),
            (_, Ok(names)) => of_names(&names),
            _ if subject == Subject::Steps => of_letters(STEPS),
            _ => of_letters(DEFAULT),
        },
    };

    for field in &format.unknown {
        tell!("squeue: error: Invalid job format specification: {field}");
    }
    Ok(format)
}

fn expand_all(format: &str) -> String {
    if format != "%all" {
        return format.to_owned();
    }

    let fields: Vec<String> = layout::all_letters()
        .map(|letter| format!("%{letter}"))
        .collect();
    fields.join("|")
}

/// The columns of `--sort=P,-i`, each with whether it descends.
fn order(given: &mut ParsedArgs) -> Result<Vec<(Column, bool)>, Failure> {
    let default = given.get("start").map_or("P,t,-p", |_| "S");
    let keys = given.take("sort").unwrap_or_else(|| default.to_owned());

    let mut order = Vec::new();
    let mut descends = false;
    // All jobs are in one cluster.
    for letter in keys.replace("cluster", "").chars() {
        if !matches!(letter, ',' | '+' | '-') {
            let invalid = || Failure::usage("", format!("Invalid sort specification: {letter}"));
            let field = Subject::Jobs.by_letter(letter).ok_or_else(invalid)?;
            order.push((field.column, descends));
        }
        descends = letter == '-';
    }
    Ok(order)
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::SystemTime};

    use proto::v1::{Job, Task, TaskState};

    use super::{super::listing::Part, *};

    #[test]
    fn a_listing_is_what_slurm_itself_writes() {
        let job = Job {
            id: 1,
            name: "arr".to_owned(),
            queue: "main".to_owned(),
            ..Job::default()
        };
        let running = |index| {
            let state = TaskState::Running.into();
            let start_time = Some(SystemTime::now().into());
            Part::Element(Box::new(Task {
                index,
                state,
                worker: "node1".to_owned(),
                start_time,
                ..Task::default()
            }))
        };
        let parts = [Part::Waiting("2-3%2".to_owned()), running(0), running(1)];
        let format = Format::of_letters(DEFAULT, |letter| Subject::Jobs.by_letter(letter));
        let presenter = Presenter::new(ColumnStyle::Queue);
        let mut text = format.write(|field| field.header.to_owned()) + "\n";
        for part in parts {
            let job = Arc::new(job.clone());
            let user = "root".to_owned();
            let line = Line {
                job,
                part,
                user,
                reason: "JobArrayTaskLimit",
            };
            text += &format.write(|field| presenter.value(&line, field.column));
            text += "\n";
        }
        assert_eq!(text, include_str!("testdata/squeue.txt"));
    }

    #[test]
    fn every_recorded_field_has_the_header_and_the_fixed_text_of_slurm() {
        let recording = include_str!("../../../tests/e2e/slurm/fields.txt");
        let lines: Vec<&str> = recording.lines().collect();
        let mut count = 0;

        for pair in lines.windows(2) {
            let field = if let Some(name) = pair[0].strip_prefix("? squeue -O ") {
                Subject::Jobs.by_name(name)
            } else if let Some(letter) = pair[0].strip_prefix("? squeue %") {
                Subject::Jobs.by_letter(letter.parse().unwrap())
            } else {
                continue;
            };
            let field = field.expect(pair[0]);
            let mut recorded = pair[1].split('|');

            assert_eq!(recorded.next(), Some(field.header), "{}", pair[0]);
            if let Column::Fixed(text) = field.column {
                assert_eq!(recorded.next(), Some(text), "{}", pair[0]);
            }
            count += 1;
        }
        assert!(count > 150, "{count}");
    }
}
