//! `sinfo`: partitions, which are queues here, and nodes, which are workers.

use std::collections::BTreeMap;

use cli_base::{connection::context::Context, failure::Failure, view::output};
use proto::v1::{Queue, Worker, WorkerState};
use submission::sbatch::{GPU_MODEL_LABEL, getopt::Syntax};

use super::{
    columns,
    layout::{self, Cell, Field, Letters},
    listing,
};

pub(super) const SYNTAX: Syntax = Syntax {
    program: "sinfo",
    command_follows: false,
    options: "all,a clusters,M= dead,d exact,e federation format,o= Format,O= future,F hide iterate,i= list-reasons,R local long,l \
        Node,N nodes,n= noconvert noheader,h partition,p= reservation,T responding,r sort,S= states,t= summarize,s verbose,v",
};

/// The usual formats, behind a first column that is as wide as its names.
const FORMAT: &str = " %.5a %.10l %.6D %.6t %N";
const BY_NODE: &str = " %.6D %.9P %6t";
const LONG: &str = " %.5a %.10l %.10s %.4r %.8h %.10g %.6D %.11T %N";
const LONG_BY_NODE: &str = " %.6D %.9P %.11T %4c %.8z %.6m %.8d %.6w %.8f %20E";
const SUMMARY: &str = " %.5a %.10l %.16F %N";

/// A queue, and workers of one state.
struct Row<'a> {
    queue: &'a Queue,
    state: &'static str,
    workers: Vec<&'a Worker>,
}

/// Runs `sinfo`.
pub async fn run(words: Vec<String>, context: &Context) -> Result<u8, Failure> {
    let mut given = SYNTAX
        .parse(words)?
        .or_variables("partition=SINFO_PARTITION sort=SINFO_SORT");
    let by_node = given.flag("Node");
    let summary = given.flag("summarize");
    let long = given.flag("long");
    let exact = given.flag("exact");
    let usual = match (by_node, long) {
        (true, true) => LONG_BY_NODE,
        (true, false) => BY_NODE,
        _ if summary => SUMMARY,
        (false, true) => LONG,
        (false, false) => FORMAT,
    };
    let named = given
        .take("Format")
        .map(|names| as_letters(&names))
        .transpose()?;
    let format = given
        .take("format")
        .or(named)
        .or_else(|| std::env::var("SINFO_FORMAT").ok());
    let headers = !given.flag("noheader");
    let partitions = given.take("partition");
    let states = given
        .take("states")
        .map(|states| states.to_ascii_lowercase());
    let nodes = listing::nodes(&mut given, "nodes")?;
    given.pass_own_cluster();
    given.finish("sinfo", "all hide local noconvert verbose");
    let among = |list: &Option<String>, word: &str| {
        list.as_ref()
            .is_none_or(|list| list.split(',').any(|one| one == word))
    };
    // `alloc` is `allocated`, too.
    let in_state = |worker: &Worker| {
        states
            .as_ref()
            .is_none_or(|states| states.split(',').any(|one| one.starts_with(state(worker))))
    };
    let grid = context.grid()?;
    let (queues, workers) = tokio::try_join!(grid.queues().all(), grid.workers().all())?;
    let first = match by_node {
        true => format!(
            "%{}N",
            workers
                .iter()
                .map(|worker| worker.name.len() + 1)
                .fold(9, usize::max)
        ),
        false => format!(
            "%{}P",
            queues
                .iter()
                .map(|queue| queue.name.len())
                .fold(9, usize::max)
        ),
    };
    let letters = Letters::parse(&format.unwrap_or(first + usual), column)?;
    if headers && long {
        output::line(&columns::date_line())?;
    }
    if headers {
        letters.line(|letter| header(letter).to_owned())?;
    }
    // A summary, or a format without per-node columns, does not split a queue's workers by state.
    let whole = letters
        .columns()
        .all(|letter| !matches!(letter, 't' | 'T' | 'N' | 'n' | 'c' | 'm' | 'C' | 'O'))
        || summary;
    let shows = |wanted: &str| letters.columns().any(|letter| wanted.contains(letter));
    for queue in queues
        .iter()
        .filter(|queue| among(&partitions, &queue.name))
    {
        let mut groups: BTreeMap<_, Vec<&Worker>> = BTreeMap::new();
        for worker in workers
            .iter()
            .filter(|worker| (nodes.is_empty() || nodes.contains(&worker.name)) && in_state(worker))
        {
            let size = worker
                .capacity
                .filter(|_| exact && shows("cm"))
                .map(|all| (all.cpu_milli, all.memory_mib));
            let name = if by_node || shows("n") {
                worker.name.as_str()
            } else {
                ""
            };
            let kind = (
                gpus(worker).filter(|_| shows("G")),
                features(worker).filter(|_| shows("fb")),
                size,
            );
            groups
                .entry((if whole { "" } else { state(worker) }, name, kind))
                .or_default()
                .push(worker);
        }
        if groups.is_empty() && !by_node {
            groups.insert(("n/a", "", (None, None, None)), Vec::new());
        }
        for ((state, ..), workers) in groups {
            let row = Row {
                queue,
                state,
                workers,
            };
            letters.line(|letter| row.value(letter))?;
        }
    }
    Ok(0)
}

/// Slurm's name for the state of a worker.
pub fn state(worker: &Worker) -> &'static str {
    match worker.state() {
        WorkerState::Ready if worker.running == 0 => "idle",
        WorkerState::Ready if worker.free.unwrap_or_default().cpu_milli == 0 => "alloc",
        WorkerState::Ready => "mix",
        WorkerState::Unspecified | WorkerState::Silent => "down",
        _ if worker.running > 0 => "drng",
        _ => "drain",
    }
}

impl Field for char {
    fn is_free_text(self) -> bool {
        matches!(self, 'N' | 'n' | 'G' | 'f' | 'b' | 'E')
    }
}

/// The letters and the long names of the columns, with their headers.
const COLUMNS: [(char, &str, &str); 32] = [
    ('a', "available", "AVAIL"),
    ('A', "nodeai", "NODES(A/I)"),
    ('b', "features_act", "ACTIVE_FEATURES"),
    ('c', "cpus", "CPUS"),
    ('C', "cpusstate", "CPUS(A/I/O/T)"),
    ('d', "disk", "TMP_DISK"),
    ('D', "nodes", "NODES"),
    ('e', "freemem", "FREE_MEM"),
    ('E', "reason", "REASON"),
    ('f', "features", "AVAIL_FEATURES"),
    ('F', "nodeaiot", "NODES(A/I/O/T)"),
    ('g', "groups", "GROUPS"),
    ('G', "gres", "GRES"),
    ('h', "oversubscribe", "OVERSUBSCRIBE"),
    ('l', "time", "TIMELIMIT"),
    ('L', "defaulttime", "DEFAULTTIME"),
    ('m', "memory", "MEMORY"),
    ('n', "nodehost", "HOSTNAMES"),
    ('N', "nodelist", "NODELIST"),
    ('O', "cpusload", "CPU_LOAD"),
    ('p', "prioritytier", "PRIO_TIER"),
    ('P', "partition", "PARTITION"),
    ('r', "root", "ROOT"),
    ('R', "partitionname", "PARTITION"),
    ('s', "size", "JOB_SIZE"),
    ('t', "statecompact", "STATE"),
    ('T', "statelong", "STATE"),
    ('w', "weight", "WEIGHT"),
    ('X', "sockets", "SOCKETS"),
    ('Y', "cores", "CORES"),
    ('z', "socketcorethread", "S:C:T"),
    ('Z', "threads", "THREADS"),
];

fn column(letter: char) -> Option<char> {
    COLUMNS
        .iter()
        .any(|(known, ..)| *known == letter)
        .then_some(letter)
}

fn header(letter: char) -> &'static str {
    COLUMNS
        .iter()
        .find(|(known, ..)| *known == letter)
        .map_or("", |(.., header)| header)
}

/// The letters that say the same as the long names of `--Format`.
fn as_letters(names: &str) -> Result<String, Failure> {
    let find = |name: &str| {
        COLUMNS
            .iter()
            .find(|(_, known, _)| known.eq_ignore_ascii_case(name))
            .map(|(letter, ..)| (*letter, 20, false))
    };
    let letters = |cell: Cell<char>| {
        format!(
            "%{}{}{}",
            if cell.right { "." } else { "" },
            cell.width,
            cell.column
        )
    };
    Ok(layout::list(names, find)?
        .into_iter()
        .map(letters)
        .collect())
}

/// `gpu:a100:4`.
fn gpus(worker: &Worker) -> Option<String> {
    let model = worker
        .labels
        .get(GPU_MODEL_LABEL)
        .map(|model| format!("{model}:"))
        .unwrap_or_default();
    worker
        .capacity
        .filter(|capacity| capacity.gpus > 0)
        .map(|capacity| format!("gpu:{model}{}", capacity.gpus))
}

/// The labels that `--constraint` can name.
fn features(worker: &Worker) -> Option<String> {
    let names: Vec<&str> = worker.labels.keys().map(String::as_str).collect();
    (!names.is_empty()).then(|| names.join(","))
}

impl Row<'_> {
    fn value(&self, letter: char) -> String {
        let count = |states: &[&str]| {
            self.workers
                .iter()
                .filter(|worker| states.contains(&state(worker)))
                .count()
        };
        let busy = count(&["alloc", "mix"]);
        let idle = count(&["idle"]);
        let total = self.workers.len();
        let least = |of: fn(&proto::v1::Capacity) -> u64| {
            self.workers
                .iter()
                .map(|worker| of(&worker.capacity.unwrap_or_default()))
                .min()
                .unwrap_or(0)
        };
        let first = |of: fn(&Worker) -> Option<String>, none: &str| {
            self.workers
                .first()
                .and_then(|worker| of(worker))
                .unwrap_or_else(|| none.to_owned())
        };
        match letter {
            // The asterisk marks the default partition.
            'P' if self.queue.name == "default" => "default*".to_owned(),
            'P' | 'R' => self.queue.name.clone(),
            'a' if self.queue.paused => "down".to_owned(),
            'a' if self.queue.draining => "drain".to_owned(),
            'a' => "up".to_owned(),
            'A' => format!("{busy}/{idle}"),
            'l' => "infinite".to_owned(),
            'D' => total.to_string(),
            't' => self.state.to_owned(),
            'T' => match self.state {
                "alloc" => "allocated".to_owned(),
                "mix" => "mixed".to_owned(),
                "drng" => "draining".to_owned(),
                "drain" => "drained".to_owned(),
                other => other.to_owned(),
            },
            'N' | 'n' => self
                .workers
                .iter()
                .map(|worker| worker.name.as_str())
                .collect::<Vec<_>>()
                .join(","),
            'c' | 'X' => (least(|capacity| capacity.cpu_milli) / 1000).to_string(),
            'm' => least(|capacity| capacity.memory_mib).to_string(),
            'C' => {
                let sum = |of: fn(&Worker) -> u64| {
                    self.workers.iter().map(|worker| of(worker)).sum::<u64>() / 1000
                };
                let all = sum(|worker| worker.capacity.unwrap_or_default().cpu_milli);
                let free = sum(|worker| worker.free.unwrap_or_default().cpu_milli);
                format!("{}/{free}/0/{all}", all.saturating_sub(free))
            }
            'z' => format!("{}:1:1", self.value('X')),
            'h' => "NO".to_owned(),
            'r' => "no".to_owned(),
            's' => "1-infinite".to_owned(),
            'Y' | 'Z' | 'p' | 'w' => "1".to_owned(),
            'd' => (least(|capacity| capacity.scratch_gib) * 1024).to_string(),
            'e' => self
                .workers
                .iter()
                .map(|worker| worker.free.unwrap_or_default().memory_mib)
                .min()
                .unwrap_or(0)
                .to_string(),
            'E' => first(
                |worker| Some(worker.reason.clone()).filter(|reason| !reason.is_empty()),
                "none",
            ),
            'f' | 'b' => first(features, "(null)"),
            'G' => first(gpus, "(null)"),
            'g' => "all".to_owned(),
            'L' => "n/a".to_owned(),
            'F' => format!("{busy}/{idle}/{}/{total}", total - busy - idle),
            _ => "N/A".to_owned(),
        }
    }
}
