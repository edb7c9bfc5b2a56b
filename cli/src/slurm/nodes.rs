//! `sinfo`: partitions, which are queues here, and nodes, which are workers.

use std::collections::BTreeMap;

use proto::v1::{Queue, Worker, WorkerState};

use super::{
    layout::{Field, Letters},
    words::Syntax,
};
use crate::{context::Context, failure::Failure};

pub(super) const SYNTAX: Syntax = Syntax {
    program: "sinfo",
    command_follows: false,
    options: "all,a clusters,M= dead,d exact,e federation format,o= Format,O= future,F hide iterate,i= list-reasons,R local long,l \
        Node,N nodes,n= noconvert noheader,h partition,p= reservation,T responding,r sort,S= states,t= summarize,s verbose,v",
};

/// The usual formats, behind a first column that is as wide as its names.
const FORMAT: &str = " %.5a %.10l %.6D %.6t %N";
const BY_NODE: &str = " %.6D %.9P %6t";
const SUMMARY: &str = " %.5a %.10l %.16F %N";

/// A queue, and workers of one state.
struct Row<'a> {
    queue: &'a Queue,
    state: &'static str,
    workers: Vec<&'a Worker>,
}

/// Runs `sinfo`.
pub async fn run(words: Vec<String>, context: &Context) -> Result<u8, Failure> {
    let mut given = SYNTAX.parse(words)?;
    let (by_node, summary) = (given.flag("Node"), given.flag("summarize"));
    let usual = if by_node {
        BY_NODE
    } else if summary {
        SUMMARY
    } else {
        FORMAT
    };
    let format = given.take("format").or_else(|| std::env::var("SINFO_FORMAT").ok());
    let headers = !given.flag("noheader");
    let partitions = given.take("partition");
    let states = given.take("states").map(|states| states.to_ascii_lowercase());
    let nodes = given.take("nodes");
    given.finish("sinfo", "all exact hide local long noconvert verbose");
    let among =
        |list: &Option<String>, word: &str| list.as_ref().is_none_or(|list| list.split(',').any(|one| one == word));
    // `alloc` is `allocated`, too.
    let in_state = |worker: &Worker| {
        states.as_ref().is_none_or(|states| states.split(',').any(|one| one.starts_with(state(worker))))
    };
    let grid = context.grid()?;
    let (queues, workers) = tokio::try_join!(grid.queues().all(), grid.workers().all())?;
    let first = match by_node {
        true => format!("%{}N", workers.iter().map(|worker| worker.name.len() + 1).fold(9, usize::max)),
        false => format!("%{}P", queues.iter().map(|queue| queue.name.len()).fold(9, usize::max)),
    };
    let letters = Letters::parse(&format.unwrap_or(first + usual), column)?;
    if headers {
        letters.line(|letter| header(letter).to_owned())?;
    }
    // A summary, or a format without per-node columns, does not split a queue's workers by state.
    let whole =
        letters.columns().all(|letter| !matches!(letter, 't' | 'T' | 'N' | 'n' | 'c' | 'm' | 'C' | 'O')) || summary;
    for queue in queues.iter().filter(|queue| among(&partitions, &queue.name)) {
        let mut groups: BTreeMap<(&str, &str), Vec<&Worker>> = BTreeMap::new();
        for worker in workers.iter().filter(|worker| among(&nodes, &worker.name) && in_state(worker)) {
            let name = if by_node { worker.name.as_str() } else { "" };
            groups.entry((if whole { "" } else { state(worker) }, name)).or_default().push(worker);
        }
        if groups.is_empty() {
            groups.insert(("n/a", ""), Vec::new());
        }
        for ((state, _), workers) in groups {
            let row = Row { queue, state, workers };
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
        matches!(self, 'N' | 'n')
    }
}

fn column(letter: char) -> Option<char> {
    "PRaAlDtTNncmCFO".contains(letter).then_some(letter)
}

fn header(letter: char) -> &'static str {
    match letter {
        'P' | 'R' => "PARTITION",
        'a' => "AVAIL",
        'A' => "NODES(A/I)",
        'l' => "TIMELIMIT",
        'D' => "NODES",
        't' | 'T' => "STATE",
        'N' => "NODELIST",
        'n' => "HOSTNAMES",
        'c' => "CPUS",
        'm' => "MEMORY",
        'C' => "CPUS(A/I/O/T)",
        'F' => "NODES(A/I/O/T)",
        _ => "CPU_LOAD",
    }
}

impl Row<'_> {
    fn value(&self, letter: char) -> String {
        let count = |states: &[&str]| self.workers.iter().filter(|worker| states.contains(&state(worker))).count();
        let (busy, idle) = (count(&["alloc", "mix"]), count(&["idle"]));
        let total = self.workers.len();
        let least = |of: fn(&proto::v1::Capacity) -> u64| {
            self.workers.iter().map(|worker| of(&worker.capacity.unwrap_or_default())).min().unwrap_or(0)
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
            'N' | 'n' => self.workers.iter().map(|worker| worker.name.as_str()).collect::<Vec<_>>().join(","),
            'c' => (least(|capacity| capacity.cpu_milli) / 1000).to_string(),
            'm' => least(|capacity| capacity.memory_mib).to_string(),
            'C' => {
                let sum = |of: fn(&Worker) -> u64| self.workers.iter().map(|worker| of(worker)).sum::<u64>() / 1000;
                let all = sum(|worker| worker.capacity.unwrap_or_default().cpu_milli);
                let free = sum(|worker| worker.free.unwrap_or_default().cpu_milli);
                format!("{}/{free}/0/{all}", all.saturating_sub(free))
            }
            'F' => format!("{busy}/{idle}/{}/{total}", total - busy - idle),
            _ => "N/A".to_owned(),
        }
    }
}
