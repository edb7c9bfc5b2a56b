//! `sacct`: the accounting records of jobs.

mod fields;
mod window;

use std::{ops::RangeInclusive, time::Duration};

use cli_base::{
    connection::{context::Context, worker_names},
    failure::Failure,
    grammar::slurm,
};
use submission::sbatch::{
    self, OptionError,
    getopt::{ParsedArgs, Syntax},
};

use self::{fields::AccountingField, window::Window};
use super::{
    columns::{Column, ColumnStyle, Presenter, QOS, sizes},
    layout::{self, Cell},
    listing::{self, Filter, Line},
    state::States,
};

pub(super) const SYNTAX: Syntax = Syntax {
    program: "sacct",
    command_follows: false,
    options: "accounts,A= allclusters,L allocations,X allusers,a array associations,x= batch-script,B brief,b cluster= clusters,M= \
        completion,c constraints,C= delimiter= duplicates,D endtime,E= env-vars federation file,f= flags,F= format,o= gid,g= group= \
        helpformat,e jobs,j= json local long,l name= ncpus,I= nnodes,i= noconvert nodelist,N= noheader,n parsable,p parsable2,P \
        partition,r= qos,q= reason,R= starttime,S= state,s= timelimit-max,K= timelimit-min,k= truncate,T uid= units= user,u= \
        use-local-uid verbose,v wckeys,W= whole-hetjob? yaml",
};

/// The options that list the accepted values of some columns.
const LIST_OPTIONS: [(&str, &[Column]); 6] = [
    ("constraints", &[Column::Features]),
    ("gid", &[Column::GroupId, Column::Group]),
    ("group", &[Column::GroupId, Column::Group]),
    ("qos", &[Column::Fixed(QOS)]),
    ("reason", &[Column::Reason]),
    ("wckeys", &[Column::Wckey]),
];

/// Runs `sacct`.
pub async fn run(words: Vec<String>, context: &Context) -> Result<u8, Failure> {
    let mut given = SYNTAX.parse(words)?.without_words()?;
    listing::refuse(&given, "batch-script env-vars file json yaml")?;
    if given.flag("helpformat") {
        fields::help().try_for_each(|line| layout::print(&line))?;
        return Ok(0);
    }

    let mut presenter = Presenter::new(ColumnStyle::Accounting);
    presenter.unit = unit(&mut given)?;
    let table = Table::take(&mut given)?;
    let needs_reasons = table.shows(Column::Reason) || given.get("reason").is_some();

    let jobs = listing::job_ids(given.take("jobs"));
    let window = Window::take(&mut given, !jobs.is_empty())?;
    let conditions = Conditions::take(&mut given)?;
    let mut filter = Filter {
        reasons: needs_reasons,
        ..filter(&mut given, &jobs, &window, &presenter)?
    };

    let grid = context.grid()?;
    filter.nodes = worker_names::resolve(&grid, &filter.nodes).await?;

    let mut lines = listing::lines(&grid, &filter).await?;
    lines.retain(|line| window.admits(line) && conditions.admit(line, &presenter));

    if !given.flag("noheader") {
        table.print_header()?;
    }

    let lists_jobs = jobs.is_empty() || jobs.iter().any(|job| !job.contains('.'));
    let lists_scripts = !given.flag("allocations") && !listing::names_only_numbered_steps(&jobs);
    for line in &lines {
        if lists_jobs {
            table.print(|field| presenter.value(line, field.of_job))?;
        }
        if lists_scripts && !line.workers().is_empty() {
            table.print(|field| presenter.value(line, field.of_step))?;
        }
    }
    Ok(0)
}

fn filter(
    given: &mut ParsedArgs,
    jobs: &[String],
    window: &Window,
    presenter: &Presenter,
) -> Result<Filter, Failure> {
    let without_steps = jobs.iter().filter_map(|job| job.split('.').next());

    let mut users = presenter
        .users
        .with_names([given.list("user"), given.list("uid")].concat());
    let lists_own_jobs = users.is_empty() && jobs.is_empty() && !given.flag("allusers");
    if lists_own_jobs {
        users.push(cli_base::local::user::name());
    }

    Ok(Filter {
        selectors: listing::selectors(without_steps)?,
        // The window looks at the states that a job had earlier.
        states: States::ALL,
        users,
        names: given.list("name"),
        partitions: given.list("partition"),
        accounts: given.list("accounts"),
        nodes: listing::nodes(given, "nodelist")?,
        ended_since: window.start,
        spread: given.flag("array"),
        reasons: false,
    })
}

fn unit(given: &mut ParsedArgs) -> Result<Option<char>, Failure> {
    let Some(text) = given.take("units") else {
        return Ok(given.flag("noconvert").then_some('M'));
    };

    let letter = text.to_ascii_uppercase().chars().next();
    let unit = letter.filter(|letter| sizes::UNITS.contains(letter));
    unit.map(Some).ok_or_else(|| {
        Failure::usage("", format!("Invalid unit type '{text}'")).hint("expected K, M, G, T or P")
    })
}

/// The options that select jobs by their size or by the text of a column.
struct Conditions {
    lists: Vec<(&'static [Column], Vec<String>)>,
    cpus: Option<RangeInclusive<u64>>,
    nodes: Option<RangeInclusive<u64>>,
    time_limit: RangeInclusive<Duration>,
}

impl Conditions {
    fn take(given: &mut ParsedArgs) -> Result<Self, Failure> {
        let lists = LIST_OPTIONS.map(|(option, columns)| (columns, given.list(option)));

        let mut range = |option| {
            sbatch::read(given, option, slurm::node_range).map_err(OptionError::into_failure)
        };
        let cpus = range("ncpus")?;
        let nodes = range("nnodes")?;

        let mut limit = |option| {
            sbatch::read(given, option, slurm::time_limit).map_err(OptionError::into_failure)
        };
        let shortest = limit("timelimit-min")?.flatten();
        // A minimum alone asks for exactly that limit.
        let longest = limit("timelimit-max")?.flatten().or(shortest);

        Ok(Self {
            lists: lists
                .into_iter()
                .filter(|(_, list)| !list.is_empty())
                .collect(),
            cpus,
            nodes,
            time_limit: shortest.unwrap_or_default()..=longest.unwrap_or(Duration::MAX),
        })
    }

    fn admit(&self, line: &Line, presenter: &Presenter) -> bool {
        let is_listed = |(columns, list): &(&[Column], Vec<String>)| {
            columns
                .iter()
                .any(|column| list.contains(&presenter.value(line, *column)))
        };
        let cpus = sizes::cpus(line.resources()) * line.node_count();

        self.lists.iter().all(is_listed)
            && self.cpus.as_ref().is_none_or(|range| range.contains(&cpus))
            && self
                .nodes
                .as_ref()
                .is_none_or(|range| range.contains(&line.node_count()))
            && self
                .time_limit
                .contains(&line.time_limit().unwrap_or(Duration::MAX))
    }
}

/// The cells of a line, and how they are joined.
struct Table {
    cells: Vec<Cell<AccountingField>>,
    join: Join,
}

enum Join {
    Aligned,
    /// `--parsable`: the delimiter follows each cell.
    Terminated(String),
    /// `--parsable2`: the delimiter stands between the cells.
    Separated(String),
}

impl Table {
    fn take(given: &mut ParsedArgs) -> Result<Self, Failure> {
        let mut lists = Vec::from_iter(given.take("format"));
        lists.extend(given.flag("brief").then(|| fields::BRIEF.to_owned()));
        lists.extend(given.flag("long").then(|| fields::LONG.to_owned()));
        if lists.is_empty() {
            lists
                .push(std::env::var("SACCT_FORMAT").unwrap_or_else(|_| fields::DEFAULT.to_owned()));
        }

        let delimiter = given.take("delimiter").unwrap_or_else(|| "|".to_owned());
        let join = if given.flag("parsable2") {
            Join::Separated(delimiter)
        } else if given.flag("parsable") {
            Join::Terminated(delimiter)
        } else {
            Join::Aligned
        };

        Ok(Self {
            cells: fields::parse(&lists.join(","))?,
            join,
        })
    }

    fn shows(&self, column: Column) -> bool {
        self.cells.iter().any(|cell| cell.column.of_job == column)
    }

    fn print_header(&self) -> Result<(), Failure> {
        let Join::Aligned = self.join else {
            return self.print(|field| field.name.to_owned());
        };

        self.print_aligned(|cell| cell.write(cell.column.name, false))?;
        self.print_aligned(|cell| "-".repeat(cell.width))
    }

    fn print(&self, value: impl Fn(AccountingField) -> String) -> Result<(), Failure> {
        match &self.join {
            Join::Aligned => self.print_aligned(|cell| cell.write(&value(cell.column), true)),
            Join::Terminated(delimiter) => {
                layout::print(&(layout::delimited(&self.cells, delimiter, value) + delimiter))
            }
            Join::Separated(delimiter) => {
                layout::print(&layout::delimited(&self.cells, delimiter, value))
            }
        }
    }

    fn print_aligned(
        &self,
        write: impl Fn(&Cell<AccountingField>) -> String,
    ) -> Result<(), Failure> {
        let line: String = self.cells.iter().map(|cell| write(cell) + " ").collect();
        layout::print(&line)
    }
}
