//! `squeue`: pending and running jobs.

use std::{cmp::Reverse, time::Duration};

use cli_base::{connection::context::Context, failure::Failure, view::output};
use jiff::Timestamp;
use submission::sbatch::getopt::{ParsedArgs, Syntax};

use super::{
    columns::{self, Column, ColumnStyle},
    layout::{self, Letters},
    listing::{self, Filter, Line},
    state::{self, States},
};

pub(super) const SYNTAX: Syntax = Syntax {
    program: "squeue",
    command_follows: false,
    options: "account,A= all,a array,r array-unique clusters,M= federation format,o= Format,O= hide iterate,i= jobs,j= \
        licenses,L= local long,l me name,n= noconvert noheader,h nodelist,w= only-job-state partition,p= priority,P qos,q= \
        reservation,R= sibling sort,S= start states,t= steps,s? users,u= verbose,v",
};

/// The variables that stand for options.
const VARIABLES: &str = "account=SQUEUE_ACCOUNT array=SQUEUE_ARRAY Format=SQUEUE_FORMAT2 licenses=SQUEUE_LICENSES \
    name=SQUEUE_NAMES partition=SQUEUE_PARTITION qos=SQUEUE_QOS sort=SQUEUE_SORT states=SQUEUE_STATES users=SQUEUE_USERS";
const FORMAT: &str = "%.18i %.9P %.8j %.8u %.2t %.10M %.6D %R";
const LONG: &str = "%.18i %.9P %.8j %.8u %.8T %.10M %.9l %.6D %R";
const START: &str = "%.18i %.9P %.8j %.8u %.2t %.19S %.6D %R";
/// The time for which `--states=all` lists an ended job: Slurm's default `MinJobAge`.
pub const ENDED_JOB_WINDOW: Duration = Duration::from_secs(300);

/// The layout of a line.
enum Table {
    Letters(Letters<(Column, &'static str)>),
    Names(Vec<layout::Cell<(Column, &'static str)>>),
}

impl layout::Field for (Column, &'static str) {
    fn is_free_text(self) -> bool {
        layout::Field::is_free_text(self.0)
    }
}

/// Runs `squeue`.
pub async fn run(words: Vec<String>, context: &Context) -> Result<u8, Failure> {
    let mut given = SYNTAX
        .parse(words)?
        .without_words()?
        .or_variables(VARIABLES);
    let selectors = listing::selectors(given.list("jobs"))?;
    let start = given.flag("start");
    let states = match given.take("states") {
        Some(states) => States::parse(&states)?,
        None if start => States::parse(state::PENDING.code)?,
        None => States::unended(),
    };
    let long = given.flag("long");
    let usual = if start {
        START
    } else if long {
        LONG
    } else {
        FORMAT
    };
    let table = match (given.take("Format"), given.take("format")) {
        (Some(names), None) => Table::Names(layout::list(&names, by_name)?),
        (_, letters) => {
            let letters = letters.or_else(|| std::env::var("SQUEUE_FORMAT").ok());
            Table::Letters(Letters::parse(
                letters.as_deref().unwrap_or(usual),
                by_letter,
            )?)
        }
    };
    let mut users = given.list("users");
    let names = given.list("name");
    let partitions = given.list("partition");
    if given.flag("me") {
        users.push(cli_base::local::user::name());
    }
    let spread = given.flag("array") | given.flag("array-unique");
    let headers = !given.flag("noheader");
    let accounts = given.list("account");
    let nodes = listing::nodes(&mut given, "nodelist")?;
    let order = order(&mut given);
    let in_mib = given.flag("noconvert");
    given.pass_own_cluster();
    // These options change nothing: all visible jobs are always shown, in their current state.
    given.finish("squeue", "all local hide only-job-state verbose");
    let now = Timestamp::now();
    let filter = Filter {
        ended_since: now.checked_sub(ENDED_JOB_WINDOW).unwrap_or(now),
        reasons: table.tells(&[Column::Reason, Column::NodesOrReason]),
        selectors,
        states,
        users,
        names,
        partitions,
        accounts,
        nodes,
        spread,
    };
    let mut lines = listing::lines(&context.grid()?, &filter).await?;
    if filter.selectors.len() == 1 && lines.is_empty() && !exists(context, &filter).await? {
        return Err(Failure::usage("", "Invalid job id specified"));
    }
    lines.sort_by_key(|line| line.state() != state::PENDING);
    for (column, descends) in order.into_iter().rev() {
        match descends {
            true => lines.sort_by_cached_key(|line| Reverse(columns::sort_key(line, column))),
            false => lines.sort_by_cached_key(|line| columns::sort_key(line, column)),
        }
    }
    if headers && long {
        output::line(&columns::date_line())?;
    }
    if headers {
        table.line(|(_, header)| header.to_owned())?;
    }
    lines.iter().try_for_each(|line: &Line| {
        table.line(|(column, _)| {
            columns::value(line, column.unconverted(in_mib), ColumnStyle::Queue)
        })
    })?;
    Ok(0)
}

async fn exists(context: &Context, filter: &Filter) -> Result<bool, Failure> {
    let all = Filter {
        states: States::ALL,
        reasons: false,
        accounts: Vec::new(),
        nodes: Vec::new(),
        users: Vec::new(),
        names: Vec::new(),
        partitions: Vec::new(),
        ..filter.clone()
    };
    Ok(!listing::lines(&context.grid()?, &all).await?.is_empty())
}

/// The columns of `--sort=P,-i`, each with whether it descends.
fn order(given: &mut ParsedArgs) -> Vec<(Column, bool)> {
    let key = |key: &String| {
        let letter = key
            .trim_start_matches(['+', '-'])
            .replace('p', "Q")
            .parse()
            .ok()?;
        Some((by_letter(letter)?.0, key.starts_with('-')))
    };
    given
        .list("sort")
        .iter()
        .map(key)
        .collect::<Option<_>>()
        .unwrap_or_else(|| {
            given.decline("sort");
            Vec::new()
        })
}

fn by_letter(letter: char) -> Option<(Column, &'static str)> {
    columns::QUEUE
        .iter()
        .find(|(one, ..)| *one == letter)
        .map(|(_, _, header, column)| (*column, *header))
}

fn by_name(name: &str) -> Option<((Column, &'static str), usize, bool)> {
    let found = columns::QUEUE
        .iter()
        .find(|(_, one, ..)| one.eq_ignore_ascii_case(name));
    found.map(|(_, _, header, column)| ((*column, *header), 20, false))
}

impl Table {
    fn line(&self, value: impl Fn((Column, &'static str)) -> String) -> Result<(), Failure> {
        match self {
            Self::Letters(letters) => letters.line(value),
            Self::Names(cells) => output::line(
                &cells
                    .iter()
                    .map(|cell| cell.write(&value(cell.column), false))
                    .collect::<String>(),
            ),
        }
    }

    fn tells(&self, columns: &[Column]) -> bool {
        match self {
            Self::Letters(letters) => letters
                .columns()
                .any(|(column, _)| columns.contains(&column)),
            Self::Names(cells) => cells.iter().any(|cell| columns.contains(&cell.column.0)),
        }
    }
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
        let letters = Letters::parse(FORMAT, by_letter).unwrap();
        let mut text = letters.write(|(_, header)| header.to_owned()) + "\n";
        for part in parts {
            let job = Arc::new(job.clone());
            let user = "root".to_owned();
            let line = Line {
                job,
                part,
                user,
                reason: "JobArrayTaskLimit",
            };
            text += &(letters
                .write(|(column, _)| columns::value(&line, column, ColumnStyle::Queue))
                + "\n");
        }
        assert_eq!(text, include_str!("testdata/squeue.txt"));
    }
}
