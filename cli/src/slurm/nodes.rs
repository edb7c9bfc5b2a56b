//! `sinfo`: partitions, which are queues here, and nodes, which are workers.

mod fields;
mod row;
pub mod status;

use std::{cmp::Reverse, collections::BTreeMap, env};

use cli_base::{
    connection::{context::Context, worker_names},
    failure::Failure,
    terminal::tell,
};
use proto::v1::{Queue, Worker};
use submission::sbatch::getopt::{ParsedArgs, Syntax};

use self::{
    fields::{NodeColumn, NodeField},
    row::Row,
    status::NodeState,
};
use super::{
    columns::{self, CLUSTER, hosts},
    layout::{self, Format},
    listing,
};

pub(super) const SYNTAX: Syntax = Syntax {
    program: "sinfo",
    command_follows: false,
    options: "all,a clusters,M= dead,d exact,e federation format,o= Format,O= future,F hide iterate,i= json list-reasons,R local long,l \
        Node,N nodes,n= noconvert noheader,h partition,p= reservation,T responding,r sort,S= states,t= summarize,s verbose,v yaml",
};

/// The variables that stand for options.
const VARIABLES: &str = "clusters=SLURM_CLUSTERS partition=SINFO_PARTITION sort=SINFO_SORT";

/// The built-in formats. `#` stands for the width of the longest name.
const DEFAULT: &str = "%#P %.5a %.10l %.6D %.6t %N";
const LONG: &str = "%#P %.5a %.10l %.10s %.4r %.8h %.10g %.6D %.11T %N";
const SUMMARY: &str = "%#P %.5a %.10l %.16F %N";
const BY_NODE: &str = "%#N %.6D %.#P %6t";
const LONG_BY_NODE: &str = "%#N %.6D %.#P %.11T %4c %.8z %.6m %.8d %.6w %.8f %20E";
const REASONS: &str = "%20E %9u %19H %N";
const LONG_REASONS: &str = "%20E %12U %19H %6t %N";

/// The answer to every question about reservations.
pub const NO_RESERVATIONS: &str = "No reservations in the system";

/// Runs `sinfo`.
pub async fn run(words: Vec<String>, context: &Context) -> Result<u8, Failure> {
    let mut given = SYNTAX.parse(words)?.or_variables(VARIABLES);
    listing::refuse(&given, "json yaml")?;
    if given.flag("reservation") {
        layout::print(NO_RESERVATIONS)?;
        return Ok(0);
    }

    let pause = listing::pause(&mut given)?;
    let mut selection = Selection::take(&mut given)?;
    let grid = context.grid()?;
    selection.nodes = worker_names::resolve(&grid, &selection.nodes).await?;

    loop {
        let (queues, workers) = read(&grid).await?;
        let format = format(&given, &queues, &workers);
        let mut rows = selection.rows(&queues, &workers, &format);
        sort(&mut rows, &given)?;

        if given.get("noheader").is_none() {
            print_header(&given, &format, pause.is_some())?;
        }
        for row in &rows {
            layout::print(&format.write(|field| row.value(field.column)))?;
        }

        let Some(pause) = pause else {
            return Ok(0);
        };
        layout::print("")?;
        tokio::time::sleep(pause).await;
    }
}

/// All queues, and all workers in Slurm's order of names.
pub async fn read(grid: &client::Grid) -> Result<(Vec<Queue>, Vec<Worker>), Failure> {
    let (queues, mut workers) = tokio::try_join!(grid.queues().all(), grid.workers().all())?;
    workers.sort_by_cached_key(|worker| hosts::sort_key(&worker.name));
    Ok((queues, workers))
}

/// The partitions and nodes to list, and how finely.
#[derive(Default)]
struct Selection {
    partitions: Vec<String>,
    nodes: Vec<String>,
    /// Lists of states, each of which a node must match.
    states: Vec<String>,
    by_node: bool,
    is_exact: bool,
    /// Whether a partition without a selected node has no line.
    omits_empty: bool,
}

impl Selection {
    fn take(given: &mut ParsedArgs) -> Result<Self, Failure> {
        let by_node = given.get("Node").is_some();
        let lists_reasons = given.get("list-reasons").is_some();

        let mut states = Vec::from_iter(given.take("states"));
        for list in &states {
            NodeState::Idle.is_among(list)?;
        }
        if lists_reasons && states.is_empty() {
            states.push("down,drain".to_owned());
        }
        states.extend(given.flag("dead").then(|| "down".to_owned()));
        states.extend(given.flag("responding").then(|| "idle,alloc".to_owned()));

        Ok(Self {
            partitions: given.list("partition"),
            nodes: listing::nodes(given, "nodes")?,
            states,
            by_node,
            is_exact: given.flag("exact"),
            omits_empty: by_node || lists_reasons,
        })
    }

    fn admits(&self, worker: &Worker) -> bool {
        let state = NodeState::of(worker);
        let has_state = |list: &String| state.is_among(list).unwrap_or(false);
        listing::admits(&self.nodes, &worker.name) && self.states.iter().all(has_state)
    }

    /// One row for all nodes that look alike in this format, by partition and then by state.
    fn rows<'a>(
        &self,
        queues: &'a [Queue],
        workers: &'a [Worker],
        format: &Format<NodeField>,
    ) -> Vec<Row<'a>> {
        let mut rows: Vec<Row> = Vec::new();
        let mut positions = BTreeMap::new();

        for single in self.single_rows(queues, workers) {
            let position = *positions
                .entry(self.likeness(&single, format))
                .or_insert(rows.len());
            match rows.get_mut(position) {
                Some(row) => row.workers.extend(single.workers),
                None => rows.push(single),
            }
        }

        // A worker comes once for each of its partitions.
        for row in &mut rows {
            row.workers
                .sort_by_cached_key(|worker| hosts::sort_key(&worker.name));
            row.workers.dedup_by(|left, right| left.name == right.name);
        }
        rows
    }

    /// A row for each selected node in each selected partition.
    fn single_rows<'a>(&self, queues: &'a [Queue], workers: &'a [Worker]) -> Vec<Row<'a>> {
        let mut selected: Vec<&Worker> = workers
            .iter()
            .filter(|worker| self.admits(worker))
            .collect();
        selected.sort_by_key(|worker| NodeState::of(worker));

        let mut rows = Vec::new();
        for queue in queues
            .iter()
            .filter(|queue| listing::admits(&self.partitions, &queue.name))
        {
            let count_before = rows.len();
            let members = selected
                .iter()
                .filter(|worker| status::serves(worker, queue));
            rows.extend(members.map(|worker| Row {
                queue,
                workers: vec![worker],
            }));

            if rows.len() == count_before && !self.omits_empty {
                rows.push(Row {
                    queue,
                    workers: Vec::new(),
                });
            }
        }
        rows
    }

    /// The texts that two rows must share to become one.
    fn likeness(&self, row: &Row, format: &Format<NodeField>) -> Vec<String> {
        let shown = format.columns().map(|field| field.column);
        let mut columns: Vec<NodeColumn> = shown
            .filter(|column| column.splits_lines(self.is_exact))
            .collect();
        if self.by_node {
            columns.extend([NodeColumn::Host, NodeColumn::Partition]);
        }
        columns
            .into_iter()
            .map(|column| row.value(column))
            .collect()
    }
}

/// Applies `--sort=P,-m`. `#P` is the order in which the rows come.
fn sort(rows: &mut [Row], given: &ParsedArgs) -> Result<(), Failure> {
    let default = given.get("Node").map_or("", |_| "N");
    let keys = given.get("sort").unwrap_or(default).split(',');

    for key in keys
        .rev()
        .filter(|key| !key.is_empty() && !key.contains('#'))
    {
        let letter = key.trim_start_matches(['+', '-']).parse().ok();
        let invalid = || Failure::usage("", format!("Invalid sort specification: {key}"));
        let column = letter
            .and_then(fields::by_letter)
            .ok_or_else(invalid)?
            .column;

        match key.starts_with('-') {
            true => rows.sort_by_cached_key(|row| Reverse(row.sort_key(column))),
            false => rows.sort_by_cached_key(|row| row.sort_key(column)),
        }
    }
    Ok(())
}

fn print_header(
    given: &ParsedArgs,
    format: &Format<NodeField>,
    repeats: bool,
) -> Result<(), Failure> {
    if repeats || given.get("long").is_some() {
        layout::print(&columns::date_line())?;
    }
    if given.get("clusters").is_some() {
        layout::print(&format!("CLUSTER: {CLUSTER}"))?;
    }
    layout::print(&format.write(|field| field.header.to_owned()))
}

/// The format of the options, or else of the environment.
fn format(given: &ParsedArgs, queues: &[Queue], workers: &[Worker]) -> Format<NodeField> {
    let has = |option: &str| given.get(option).is_some();
    let built_in = |format: &str| built_in_format(format, queues, workers);

    match (given.get("format"), given.get("Format")) {
        (Some(letters), _) => of_letters(letters),
        (_, Some(names)) => of_names(names),
        _ if has("summarize") => built_in(SUMMARY),
        _ if has("Node") => built_in(if has("long") { LONG_BY_NODE } else { BY_NODE }),
        _ if has("list-reasons") => built_in(if has("long") { LONG_REASONS } else { REASONS }),
        _ => match env::var("SINFO_FORMAT") {
            Ok(letters) => of_letters(&letters),
            Err(_) => built_in(if has("long") { LONG } else { DEFAULT }),
        },
    }
}

fn built_in_format(format: &str, queues: &[Queue], workers: &[Worker]) -> Format<NodeField> {
    let partition_width = queues
        .iter()
        .map(|queue| queue.name.len())
        .fold(9, usize::max);
    let node_width = workers
        .iter()
        .map(|worker| worker.name.len() + 1)
        .fold(9, usize::max);
    let format = format
        .replace("#P", &format!("{partition_width}P"))
        .replace("#N", &format!("{node_width}N"));

    // These columns are aligned for people, so a reason keeps its blanks.
    let verbatim = |field| NodeField {
        is_free_text: false,
        ..field
    };
    Format::of_letters(&format, |letter| fields::by_letter(letter).map(verbatim))
}

fn of_letters(text: &str) -> Format<NodeField> {
    if text == "%all" {
        return all_fields();
    }

    let format = Format::of_letters(text, fields::by_letter);
    for letter in &format.unknown {
        tell!("Invalid node format specification: {letter}");
    }
    format
}

fn of_names(text: &str) -> Format<NodeField> {
    if text.eq_ignore_ascii_case("all") {
        return all_fields();
    }

    let format = Format::of_names(text, fields::by_name);
    for name in &format.unknown {
        tell!("sinfo: error: Invalid job format specification: {name}");
    }
    format
}

/// `%all`, in which Slurm puts a blank behind each field with a capital letter.
fn all_fields() -> Format<NodeField> {
    let letters = layout::all_letters().filter(|letter| fields::by_letter(*letter).is_some());
    let field = |letter: char| match letter.is_uppercase() {
        true => format!("%{letter} "),
        false => format!("%{letter}"),
    };
    Format::of_letters(
        &letters.map(field).collect::<Vec<_>>().join("|"),
        fields::by_letter,
    )
}

#[cfg(test)]
mod tests {
    use proto::v1::{Capacity, WorkerState};

    use super::*;

    fn worker(name: &str, cpus: u64, state: WorkerState) -> Worker {
        let capacity = Some(Capacity {
            cpu_milli: cpus * 1000,
            ..Capacity::default()
        });
        Worker {
            name: name.to_owned(),
            state: state.into(),
            capacity,
            free: capacity,
            ..Worker::default()
        }
    }

    fn listing(selection: &Selection, letters: &str) -> Vec<String> {
        let queues = ["a", "b"].map(|name| Queue {
            name: name.to_owned(),
            ..Queue::default()
        });
        let mut workers = [
            worker("n1", 4, WorkerState::Ready),
            worker("n2", 8, WorkerState::Ready),
            worker("n3", 2, WorkerState::Cordoned),
        ];
        workers[2]
            .labels
            .insert("millgrid/queue".to_owned(), "b".to_owned());

        let format = of_letters(letters);
        let rows = selection.rows(&queues, &workers, &format);
        rows.iter()
            .map(|row| format.write(|field| row.value(field.column)))
            .collect()
    }

    #[test]
    fn nodes_share_a_line_unless_a_shown_field_tells_them_apart() {
        let all = Selection::default();
        assert_eq!(
            listing(&all, "%P %t %c %N"),
            ["a idle 4+ n[1-2]", "b drain 2 n3", "b idle 4+ n[1-2]"]
        );
        assert_eq!(listing(&all, "%D %C"), ["3 0/12/2/14"]);

        let exact = Selection {
            is_exact: true,
            ..all
        };
        assert_eq!(listing(&exact, "%c %N"), ["4 n1", "8 n2", "2 n3"]);
    }
}
