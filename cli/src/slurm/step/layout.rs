//! The nodes of a job, and the places of a step's processes on them.

use std::{
    collections::BTreeMap,
    env,
    fs::{File, TryLockError},
    path::PathBuf,
};

use cli_base::{failure::Failure, grammar::slurm};
use serde::{Deserialize, Serialize};
use submission::sbatch::{OptionError, getopt::ParsedArgs, read};

use super::{
    remote,
    workers::{self, WorkerRanks},
};

/// Processes of one step on one node.
const MAX_PROCESSES: u64 = 10_000;

/// A node of the job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// The node's number in the job.
    pub rank: u32,
    /// The node's entry in `SLURM_JOB_NODELIST`.
    pub name: String,
}

/// The nodes of the job that this process belongs to.
#[derive(Debug)]
pub struct Allocation {
    nodes: Vec<Node>,
    /// The rank of the node that this process runs on.
    pub own_rank: u32,
    /// The number of processes that the job asked for, if it did.
    processes: Option<u64>,
    /// The directory of the lock files by which concurrent steps avoid one another's nodes.
    locks: PathBuf,
}

/// A step's processes, divided evenly among its nodes. The first nodes take the remainder.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Layout {
    /// The step's nodes; a *position* is an index into this list.
    pub nodes: Vec<Node>,
    /// The number of processes, which is at least that of the nodes.
    pub count: u32,
    /// Whether consecutive ranks go to different nodes.
    pub cyclic: bool,
}

impl Allocation {
    /// Reads the variables that the worker and `sbatch` have set.
    pub fn of_environment() -> Self {
        let number = |name: &str| {
            env::var(name)
                .ok()
                .and_then(|text| text.parse::<u32>().ok())
        };
        let names = env::var("MILLGRID_NODE_ADDRESSES")
            .or_else(|_| env::var("SLURMD_NODENAME"))
            .unwrap_or_default();
        let nodes: Vec<Node> = (0..)
            .zip(names.split(','))
            .map(|(rank, name)| Node {
                rank,
                name: name.to_owned(),
            })
            .collect();
        let per_node = number("MILLGRID_PROCS").filter(|count| *count > 1);
        let of_nodes = per_node.map(|count| u64::from(count) * nodes.len() as u64);
        Self {
            nodes,
            own_rank: number("MILLGRID_NODE_RANK").unwrap_or_default(),
            processes: number("SLURM_NTASKS")
                .filter(|count| *count > 0)
                .map(u64::from)
                .or(of_nodes),
            locks: env::var_os("MILLGRID_SCRATCH").map_or_else(env::temp_dir, PathBuf::from),
        }
    }

    /// Takes the options that place a step out of `given`. The step's nodes count as busy while the files are open.
    pub fn place(&self, given: &mut ParsedArgs) -> Result<(Layout, Vec<File>), Failure> {
        let (named, others) = self.candidates(given)?;
        let (width, count) = self.size(
            given,
            named.len() as u64,
            (named.len() + others.len()) as u64,
        )?;
        let mut nodes: Vec<Node> = named.into_iter().take(width).collect();
        let (chosen, locks) = self.least_busy(others, width - nodes.len());
        nodes.extend(chosen);
        nodes.sort_by_key(|node| node.rank);
        let distribution = given.take("distribution").unwrap_or_default();
        if distribution.starts_with("plane") || distribution.starts_with("arbitrary") {
            given.decline("distribution");
        }
        let cyclic = distribution.starts_with("cyclic");
        Ok((
            Layout {
                nodes,
                count,
                cyclic,
            },
            locks,
        ))
    }

    /// The nodes of `--nodelist`, and the others that the step may use.
    fn candidates(&self, given: &mut ParsedArgs) -> Result<(Vec<Node>, Vec<Node>), Failure> {
        let skipped: u32 = match given.take("relative") {
            Some(text) => text
                .parse()
                .map_err(|_| refusal(format!("Invalid --relative specification: {text}")))?,
            None => 0,
        };
        let mut available = AvailableNodes {
            nodes: self.nodes.clone(),
            workers: None,
            aliases: BTreeMap::new(),
        };
        available.nodes.retain(|node| node.rank >= skipped);

        // A single node goes by several names, and there is nothing to choose.
        if self.nodes.len() == 1 {
            given.pass("nodelist exclude");
        }

        available.take_listed(given, "exclude")?;
        let listed = available.take_listed(given, "nodelist")?;
        if let Some(name) = listed.unknown.first() {
            let message =
                format!("Unable to create step: `{name}` is not an available node of this job");
            return Err(refusal(message).hint("`scontrol show hostnames` lists the job's nodes"));
        }

        Ok((listed.nodes, available.nodes))
    }

    /// The numbers of the step's nodes and processes.
    fn size(
        &self,
        given: &mut ParsedArgs,
        named: u64,
        available: u64,
    ) -> Result<(usize, u32), Failure> {
        let tasks = read(given, "ntasks", slurm::count).map_err(OptionError::into_failure)?;
        let per_node =
            read(given, "ntasks-per-node", slurm::count).map_err(OptionError::into_failure)?;
        let range = read(given, "nodes", slurm::node_range).map_err(OptionError::into_failure)?;
        let least = range.as_ref().map_or(1, |range| *range.start());
        if least.min(tasks.unwrap_or(least)) > available {
            return Err(refusal(format!(
                "Only allocated {available} nodes asked for {least}"
            )));
        }
        let most = match (range, tasks.zip(per_node)) {
            (Some(range), _) => *range.end(),
            (None, Some((tasks, per_node))) => tasks.div_ceil(per_node).max(named),
            (None, None) => available,
        };
        let width = most.min(available);
        let all = self.nodes.len() as u64;
        let count = match (tasks, per_node, self.processes) {
            (Some(tasks), ..) => tasks,
            // As in Slurm, the job's count wins on a single node.
            (None, _, Some(processes)) if all == 1 => processes,
            (None, Some(per_node), _) => per_node * width,
            (None, None, Some(processes)) => (processes * width).div_ceil(all),
            (None, None, None) => width,
        };
        let width = width.min(count);
        if count > MAX_PROCESSES * width {
            return Err(refusal(format!(
                "Invalid --ntasks specification: {count}; at most {MAX_PROCESSES} per node"
            )));
        }
        Ok((width as usize, count as u32))
    }

    /// The `wanted` nodes that run the fewest other steps, so that `srun -n1 ... &` in a loop uses the whole job.
    fn least_busy(&self, mut free: Vec<Node>, wanted: usize) -> (Vec<Node>, Vec<File>) {
        let mut chosen = Vec::new();
        let mut locks = Vec::new();
        if free.len() == wanted {
            return (free, locks);
        }
        let mut round = 0;
        while chosen.len() < wanted {
            let mut is_taken = |node: &mut Node| {
                // Without a lock file the step still runs, only less well placed.
                let Ok(file) =
                    File::create(self.locks.join(format!(".srun-{}-{round}", node.rank)))
                else {
                    return true;
                };
                let is_free = !matches!(file.try_lock(), Err(TryLockError::WouldBlock));
                locks.extend(is_free.then_some(file));
                is_free
            };
            let missing = wanted - chosen.len();
            chosen.extend(free.extract_if(.., &mut is_taken).take(missing));
            round += 1;
        }
        (chosen, locks)
    }
}

/// The nodes that a step may still choose from.
struct AvailableNodes {
    nodes: Vec<Node>,
    /// `None` until the grid has been asked.
    workers: Option<WorkerRanks>,
    /// The host names of the nodes that have been asked for them, by rank.
    aliases: BTreeMap<u32, Vec<String>>,
}

/// The nodes in an option's list.
#[derive(Default)]
struct ListedNodes {
    nodes: Vec<Node>,
    /// The names that no available node has.
    unknown: Vec<String>,
}

impl AvailableNodes {
    /// Takes a list of hosts out of `given`, and removes its nodes from the available ones.
    fn take_listed(
        &mut self,
        given: &mut ParsedArgs,
        option: &str,
    ) -> Result<ListedNodes, Failure> {
        let list = given.take(option).unwrap_or_default();
        let names = slurm::hosts(&list)
            .ok_or_else(|| refusal(format!("Invalid --{option} specification: {list}")))?;

        let mut listed = ListedNodes::default();
        for name in names {
            match self.position_of(&name)? {
                Some(position) => listed.nodes.push(self.nodes.remove(position)),
                None => listed.unknown.push(name),
            }
        }
        Ok(listed)
    }

    /// Finds a node by its name or as `node-RANK`, or else by its worker's name or a host name, for which the grid and the
    /// nodes have to be asked.
    fn position_of(&mut self, name: &str) -> Result<Option<usize>, Failure> {
        let has_name = |node: &Node| node.name == name || format!("node-{}", node.rank) == name;
        if let Some(position) = self.nodes.iter().position(has_name) {
            return Ok(Some(position));
        }

        let workers = match &self.workers {
            Some(workers) => workers,
            None => self.workers.insert(workers::ranks()?),
        };
        if let Some(&rank) = workers.get(name) {
            let has_rank = |node: &Node| u64::from(node.rank) == rank;
            return Ok(self.nodes.iter().position(has_rank));
        }

        Ok(self.nodes.iter().position(|node| {
            let known = self.aliases.entry(node.rank);
            let aliases = known.or_insert_with(|| remote::names_of(node.rank));
            aliases.iter().any(|alias| alias == name)
        }))
    }
}

fn refusal(message: String) -> Failure {
    Failure::usage("", message)
}

impl Layout {
    /// The ranks on the node at a position, in ascending order.
    pub fn ranks(&self, position: u32) -> impl Iterator<Item = u32> + use<> {
        let width = self.nodes.len() as u32;
        let each = self.count / width;
        let rest = self.count % width;
        let (first, step) = if self.cyclic {
            (position, width)
        } else {
            (position * each + position.min(rest), 1)
        };
        (0..each + u32::from(position < rest)).map(move |local| first + local * step)
    }

    /// The position of a rank's node, and the rank's number on that node.
    pub fn locate(&self, rank: u32) -> (u32, u32) {
        let width = self.nodes.len() as u32;
        let each = self.count / width;
        let rest = self.count % width;
        match rank.checked_sub(rest * (each + 1)) {
            _ if self.cyclic => (rank % width, rank / width),
            None => (rank / (each + 1), rank % (each + 1)),
            Some(later) => (rest + later / each, later % each),
        }
    }

    /// The name of a rank's node.
    pub fn name(&self, rank: u32) -> &str {
        &self.nodes[self.locate(rank).0 as usize].name
    }
}

#[cfg(test)]
mod tests {
    use super::{super::SYNTAX, *};

    /// A job of the nodes `a`, `b` and `c`, with six processes.
    fn allocation(locks: &tempfile::TempDir) -> Allocation {
        let nodes = (0..)
            .zip(["a", "b", "c"])
            .map(|(rank, name)| Node {
                rank,
                name: name.to_owned(),
            })
            .collect();
        Allocation {
            nodes,
            own_rank: 0,
            processes: Some(6),
            locks: locks.path().to_owned(),
        }
    }

    /// The node of each rank.
    fn place(allocation: &Allocation, options: &str) -> Result<(String, Vec<File>), Failure> {
        let mut given = SYNTAX.parse(options.split_whitespace().map(str::to_owned).collect())?;
        let (layout, locks) = allocation.place(&mut given)?;
        for rank in 0..layout.count {
            let (position, local) = layout.locate(rank);
            assert_eq!(
                layout.ranks(position).nth(local as usize),
                Some(rank),
                "{options}"
            );
        }
        Ok((
            (0..layout.count).map(|rank| layout.name(rank)).collect(),
            locks,
        ))
    }

    #[test]
    fn processes_are_placed_as_in_slurm() {
        for (options, expected) in [
            ("", Some("aabbcc")),
            ("-n1", Some("a")),
            ("-n2", Some("ab")),
            ("-n4", Some("aabc")),
            ("-n5", Some("aabbc")),
            ("-N2 -n3", Some("aab")),
            ("-N1 -n1 -w b", Some("b")),
            ("-n1 -w node-2", Some("c")),
            ("-n1 -r2", Some("c")),
            ("-m cyclic", Some("abcabc")),
            ("-x a -n2", Some("bc")),
            ("-w b", Some("aabbcc")),
            ("-w b,c -n2", Some("bc")),
            ("-n4 --ntasks-per-node=2", Some("aabb")),
            // Slurm 22.05 would try to start the job's six processes in these two.
            ("--ntasks-per-node=1", Some("abc")),
            ("-N1", Some("aa")),
            ("-N4", None),
            ("-r3", None),
            ("-w d", None),
            ("-n0", None),
            ("-n30001", None),
        ] {
            let locks = tempfile::tempdir().unwrap();
            let placed = place(&allocation(&locks), options)
                .ok()
                .map(|(nodes, _)| nodes);
            assert_eq!(placed.as_deref(), expected, "{options}");
        }
    }

    #[test]
    fn concurrent_steps_spread_over_the_nodes() {
        let locks = tempfile::tempdir().unwrap();
        let allocation = allocation(&locks);
        let steps =
            ["-n1", "-n1", "-n2", "-n1"].map(|options| place(&allocation, options).unwrap());
        assert_eq!(
            steps.each_ref().map(|(nodes, _)| nodes.as_str()),
            ["a", "b", "ac", "b"]
        );
    }
}
