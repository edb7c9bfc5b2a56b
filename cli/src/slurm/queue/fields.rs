//! The fields of `squeue`.

use super::super::{
    columns::{CLUSTER, Column, Column::*, QOS},
    layout,
};

/// A column with its header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueField {
    /// The text in the first line.
    pub header: &'static str,
    /// The content of the other lines.
    pub column: Column,
}

impl layout::Field for QueueField {
    fn is_free_text(self) -> bool {
        self.column.is_free_text()
    }
}

/// What the lines of a listing stand for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Subject {
    /// Jobs, and elements of arrays.
    Jobs,
    /// The scripts of running jobs.
    Steps,
}

impl Subject {
    /// The field that `--format` calls by this letter.
    pub fn by_letter(self, letter: char) -> Option<QueueField> {
        self.find(|(_, known, ..)| *known == Some(letter))
    }

    /// The field that `--Format` calls by this name.
    pub fn by_name(self, name: &str) -> Option<QueueField> {
        self.find(|(known, ..)| known.eq_ignore_ascii_case(name))
    }

    fn find(self, is_meant: impl Fn(&Definition) -> bool) -> Option<QueueField> {
        let own = match self {
            Self::Jobs => &[],
            Self::Steps => STEP_FIELDS,
        };

        let &(_, _, header, column) = own.iter().chain(JOB_FIELDS).find(|one| is_meant(one))?;
        Some(QueueField { header, column })
    }
}

/// A field's name, letter, header and content.
type Definition = (&'static str, Option<char>, &'static str, Column);

/// The fields that steps have in addition to those of jobs, or instead of them.
const STEP_FIELDS: &[Definition] = &[
    ("CPUFreq", None, "CPU_FREQ", Fixed("0-0:0")),
    ("Nodes", Some('N'), "NODELIST", BatchHost),
    ("NumTasks", Some('A'), "TASKS", Fixed("1")),
    ("StepID", Some('i'), "STEPID", StepId),
    ("StepName", Some('j'), "NAME", Fixed("batch")),
    ("StepState", None, "STATE", State),
    ("tres-per-step", None, "TRES_PER_STEP", Fixed("(null)")),
];

#[rustfmt::skip]
const JOB_FIELDS: &[Definition] = &[
    ("Account", Some('a'), "ACCOUNT", Account),
    ("AccrueTime", None, "ACCRUE_TIME", Eligible),
    ("admin_comment", None, "ADMIN_COMMENT", Fixed("(null)")),
    ("AllocNodes", None, "ALLOC_NODES", SubmitHost),
    ("AllocSID", None, "ALLOC_SID", Fixed("0")),
    ("ArrayJobID", Some('F'), "ARRAY_JOB_ID", ArrayJob),
    ("ArrayTaskID", Some('K'), "ARRAY_TASK_ID", ArrayTask),
    ("AssocID", None, "ASSOC_ID", Fixed("0")),
    ("BatchFlag", None, "BATCH_FLAG", Fixed("1")),
    ("BatchHost", Some('B'), "EXEC_HOST", BatchHost),
    ("BoardsPerNode", None, "BOARDS_PER_NODE", Fixed("0")),
    ("BurstBuffer", None, "BURST_BUFFER", Fixed("(null)")),
    ("BurstBufferState", None, "BURST_BUFFER_STATE", Fixed("(null)")),
    ("Cluster", None, "CLUSTER", Fixed(CLUSTER)),
    ("ClusterFeature", None, "CLUSTER_FEATURES", Fixed("(null)")),
    ("Command", Some('o'), "COMMAND", Command),
    ("Comment", Some('k'), "COMMENT", Comment),
    ("Contiguous", Some('O'), "CONTIGUOUS", Fixed("0")),
    ("Container", None, "CONTAINER", Fixed("(null)")),
    ("Cores", Some('I'), "CORES_PER_SOCKET", Fixed("*")),
    ("CoreSpec", Some('X'), "CORE_SPEC", Fixed("N/A")),
    ("cpus-per-task", None, "CPUS_PER_TASK", CpusPerProcess),
    ("cpus-per-tres", None, "CPUS_PER_TRES", Fixed("N/A")),
    ("Deadline", None, "DEADLINE", Fixed("N/A")),
    ("DelayBoot", None, "DELAY_BOOT", Fixed("0:00")),
    ("Dependency", Some('E'), "DEPENDENCY", Dependency),
    ("DerivedEC", None, "DERIVED_EC", Fixed("0")),
    ("EligibleTime", None, "ELIGIBLE_TIME", Eligible),
    ("EndTime", Some('e'), "END_TIME", End),
    ("ExcNodes", Some('x'), "EXC_NODES", ExcludedNodes),
    ("exit_code", None, "EXIT_CODE", WaitStatus),
    ("Feature", Some('f'), "FEATURES", Features),
    ("GroupID", Some('G'), "GROUP", GroupId),
    ("GroupName", Some('g'), "GROUP", Group),
    ("HetJobID", None, "HET_JOB_ID", Fixed("N/A")),
    ("HetJobIDSet", None, "HET_JOB_ID_SET", Fixed("N/A")),
    ("HetJobOffset", None, "HET_JOB_OFFSET", Fixed("N/A")),
    ("JobArrayID", Some('i'), "JOBID", Id),
    ("JobID", Some('A'), "JOBID", Number),
    ("LastSchedEval", None, "LAST_SCHED_EVAL", Submit),
    ("Licenses", Some('W'), "LICENSES", Licenses),
    ("MaxCPUs", None, "MAX_CPUS", Cpus),
    ("MaxNodes", None, "MAX_NODES", NodeCount),
    ("MCSLabel", None, "MCSLABEL", Fixed("(null)")),
    ("mem-per-tres", None, "MEM_PER_TRES", Fixed("N/A")),
    ("MinCpus", Some('c'), "MIN_CPUS", MinCpus),
    ("MinMemory", Some('m'), "MIN_MEMORY", MinMemory),
    ("MinTime", None, "TIME_MIN", Fixed("0:00")),
    ("MinTmpDisk", Some('d'), "MIN_TMP_DISK", Scratch),
    ("Name", Some('j'), "NAME", Name),
    ("Network", None, "NETWORK", Fixed("(null)")),
    ("Nice", Some('y'), "NICE", Nice),
    ("NodeList", Some('N'), "NODELIST", Nodes),
    ("NTPerBoard", None, "NTASKS_PER_BOARD", Fixed("0")),
    ("NTPerCore", None, "NTASKS_PER_CORE", Fixed("N/A")),
    ("NTPerNode", None, "NTASKS_PER_NODE", ProcessesPerNode),
    ("NTPerSocket", None, "NTASKS_PER_SOCKET", Fixed("N/A")),
    ("NumCPUs", Some('C'), "CPUS", Cpus),
    ("NumNodes", Some('D'), "NODES", NodeCount),
    ("NumTasks", None, "TASKS", Processes),
    ("Origin", None, "ORIGIN", Fixed("NA")),
    ("OriginRaw", None, "ORIGIN_RAW", Fixed("NA")),
    ("OverSubscribe", Some('h'), "OVER_SUBSCRIBE", Fixed("OK")),
    ("Partition", Some('P'), "PARTITION", Partition),
    ("PendingTime", None, "PENDING_TIME", PendingSeconds),
    ("PreemptTime", None, "PREEMPT_TIME", Fixed("N/A")),
    ("Prefer", None, "PREFER", Preferences),
    ("Priority", Some('p'), "PRIORITY", PriorityFraction),
    ("PriorityLong", Some('Q'), "PRIORITY", Priority),
    ("Profile", None, "PROFILE", Fixed("NotSet")),
    ("QOS", Some('q'), "QOS", Fixed(QOS)),
    ("Reason", Some('r'), "REASON", Reason),
    ("ReasonList", Some('R'), "NODELIST(REASON)", NodesOrReason),
    ("Reboot", None, "REBOOT", Fixed("0")),
    ("ReqNodes", Some('n'), "REQ_NODES", RequestedNodes),
    ("ReqSwitch", None, "REQ_SWITCH", Fixed("0")),
    ("Requeue", None, "REQUEUE", Requeue),
    ("Reservation", Some('v'), "RESERVATION", Fixed("(null)")),
    ("ResizeTime", None, "RESIZE_TIME", Fixed("N/A")),
    ("RestartCnt", None, "RESTART_COUNT", Restarts),
    ("SchedNodes", Some('Y'), "SCHEDNODES", Fixed("(null)")),
    ("SCT", Some('z'), "S:C:T", Fixed("*:*:*")),
    ("SelectJobInfo", Some('s'), "", Fixed("")),
    ("SiblingsActive", None, "ACTIVE_SIBLINGS", Fixed("NA")),
    ("SiblingsActiveRaw", None, "ACTIVE_SIBLINGS_RAW", Fixed("NA")),
    ("SiblingsViable", None, "VIABLE_SIBLINGS", Fixed("NA")),
    ("SiblingsViableRaw", None, "VIALBLE_SIBLINGS_RAW", Fixed("NA")),
    ("Sockets", Some('H'), "SOCKETS_PER_NODE", Fixed("*")),
    ("SPerBoard", None, "SOCKETS_PER_BOARD", Fixed("0")),
    ("StartTime", Some('S'), "START_TIME", Start),
    ("State", Some('T'), "STATE", State),
    ("StateCompact", Some('t'), "ST", StateCode),
    ("STDERR", None, "STDERR", Stderr),
    ("STDIN", None, "STDIN", Stdin),
    ("STDOUT", None, "STDOUT", Stdout),
    ("SubmitTime", Some('V'), "SUBMIT_TIME", Submit),
    ("system_comment", None, "SYSTEM_COMMENT", Fixed("(null)")),
    ("Threads", Some('J'), "THREADS_PER_CORE", Fixed("*")),
    ("TimeLeft", Some('L'), "TIME_LEFT", TimeLeft),
    ("TimeLimit", Some('l'), "TIME_LIMIT", TimeLimit),
    ("TimeUsed", Some('M'), "TIME", Elapsed),
    ("tres-alloc", None, "TRES_ALLOC", TresRequested),
    ("tres-bind", None, "TRES_BIND", Fixed("N/A")),
    ("tres-freq", None, "TRES_FREQ", Fixed("N/A")),
    ("tres-per-job", None, "TRES_PER_JOB", Fixed("N/A")),
    ("tres-per-node", Some('b'), "TRES_PER_NODE", Gpus),
    ("tres-per-socket", None, "TRES_PER_SOCKET", Fixed("N/A")),
    ("tres-per-task", None, "TRES_PER_TASK", Fixed("N/A")),
    ("UserID", Some('U'), "UID", UserId),
    ("UserName", Some('u'), "USER", User),
    ("Wait4Switch", None, "WAIT4SWITCH", Fixed("0:00")),
    ("WCKey", Some('w'), "WCKEY", Wckey),
    ("WorkDir", Some('Z'), "WORK_DIR", WorkDir),
];
