//! The fields of `sinfo`.

use self::NodeColumn::*;
use super::super::layout;

/// The content of a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeColumn {
    AllocatedMemory,
    Availability,
    BusyAndIdle,
    CpuCounts,
    Cpus,
    Disk,
    Features,
    /// What Slurm prints where a feature isn't configured.
    Fixed(&'static str),
    FreeMemory,
    Gres,
    GresUsed,
    Host,
    Load,
    /// The partition, with an asterisk if it is the default one.
    MarkedPartition,
    Memory,
    NodeCount,
    NodeCounts,
    Nodes,
    /// A property that is 1 on every node.
    One,
    Partition,
    Reason,
    State,
    StateCode,
    StateWithFlags,
    Topology,
}

impl NodeColumn {
    /// Whether nodes that differ in this column get separate lines. Sizes do so only with `--exact`.
    pub fn splits_lines(self, is_exact: bool) -> bool {
        match self {
            Cpus | Disk | Memory | Topology => is_exact,
            BusyAndIdle | CpuCounts | Fixed(_) | FreeMemory | Load | NodeCount | NodeCounts
            | Nodes | One => false,
            AllocatedMemory | Availability | Features | Gres | GresUsed | Host
            | MarkedPartition | Partition | Reason | State | StateCode | StateWithFlags => true,
        }
    }
}

/// A column with its header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeField {
    /// The text in the first line.
    pub header: &'static str,
    /// The content of the other lines.
    pub column: NodeColumn,
    /// Whether delimiters in its text are replaced.
    pub is_free_text: bool,
}

impl layout::Field for NodeField {
    fn is_free_text(self) -> bool {
        self.is_free_text
    }
}

/// The field that `--format` calls by this letter.
pub fn by_letter(letter: char) -> Option<NodeField> {
    FIELDS
        .iter()
        .find(|(_, known, ..)| *known == Some(letter))
        .map(field)
}

/// The field that `--Format` calls by this name.
pub fn by_name(name: &str) -> Option<NodeField> {
    FIELDS
        .iter()
        .find(|(known, ..)| known.eq_ignore_ascii_case(name))
        .map(field)
}

fn field(&(_, _, header, column): &Definition) -> NodeField {
    NodeField {
        header,
        column,
        is_free_text: matches!(column, Features | Gres | GresUsed | Host | Nodes | Reason),
    }
}

/// A field's name, letter, header and content.
type Definition = (&'static str, Option<char>, &'static str, NodeColumn);

#[rustfmt::skip]
const FIELDS: &[Definition] = &[
    ("AllocMem", None, "ALLOCMEM", AllocatedMemory),
    ("AllocNodes", Some('S'), "ALLOCNODES", Fixed("all")),
    ("Available", Some('a'), "AVAIL", Availability),
    ("Cluster", Some('V'), "CLUSTER", Fixed("N/A")),
    ("Comment", None, "COMMENT", Fixed("(null)")),
    ("Cores", Some('Y'), "CORES", One),
    ("CPUs", Some('c'), "CPUS", Cpus),
    ("CPUsLoad", Some('O'), "CPU_LOAD", Load),
    ("CPUsState", Some('C'), "CPUS(A/I/O/T)", CpuCounts),
    ("DefaultTime", Some('L'), "DEFAULTTIME", Fixed("n/a")),
    ("Disk", Some('d'), "TMP_DISK", Disk),
    ("Extra", None, "EXTRA", Fixed("(null)")),
    ("Features", Some('f'), "AVAIL_FEATURES", Features),
    ("features_act", Some('b'), "ACTIVE_FEATURES", Features),
    ("FreeMem", Some('e'), "FREE_MEM", FreeMemory),
    ("Gres", Some('G'), "GRES", Gres),
    ("GresUsed", None, "GRES_USED", GresUsed),
    ("Groups", Some('g'), "GROUPS", Fixed("all")),
    ("MaxCPUsPerNode", Some('B'), "MAX_CPUS_PER_NODE", Fixed("UNLIMITED")),
    ("Memory", Some('m'), "MEMORY", Memory),
    ("NodeAddr", Some('o'), "NODE_ADDR", Host),
    ("NodeAI", Some('A'), "NODES(A/I)", BusyAndIdle),
    ("NodeAIOT", Some('F'), "NODES(A/I/O/T)", NodeCounts),
    ("NodeHost", Some('n'), "HOSTNAMES", Host),
    ("NodeList", Some('N'), "NODELIST", Nodes),
    ("Nodes", Some('D'), "NODES", NodeCount),
    ("OverSubscribe", Some('h'), "OVERSUBSCRIBE", Fixed("NO")),
    ("Partition", Some('P'), "PARTITION", MarkedPartition),
    ("PartitionName", Some('R'), "PARTITION", Partition),
    ("Port", None, "PORT", Fixed("6818")),
    ("PreemptMode", Some('M'), "PREEMPT_MODE", Fixed("OFF")),
    ("PriorityJobFactor", Some('I'), "PRIO_JOB_FACTOR", Fixed("1")),
    ("PriorityTier", Some('p'), "PRIO_TIER", Fixed("1")),
    ("Reason", Some('E'), "REASON", Reason),
    ("Root", Some('r'), "ROOT", Fixed("no")),
    ("Size", Some('s'), "JOB_SIZE", Fixed("1-infinite")),
    ("SocketCoreThread", Some('z'), "S:C:T", Topology),
    ("Sockets", Some('X'), "SOCKETS", Cpus),
    ("StateCompact", Some('t'), "STATE", StateCode),
    ("StateLong", Some('T'), "STATE", State),
    ("StateComplete", None, "STATECOMPLETE", StateWithFlags),
    ("Threads", Some('Z'), "THREADS", One),
    ("Time", Some('l'), "TIMELIMIT", Fixed("infinite")),
    ("TimeStamp", Some('H'), "TIMESTAMP", Fixed("Unknown")),
    ("User", Some('u'), "USER", Fixed("Unknown")),
    ("UserLong", Some('U'), "USER", Fixed("Unknown")),
    ("Version", Some('v'), "VERSION", Fixed("22.05.8")),
    ("Weight", Some('w'), "WEIGHT", One),
];
