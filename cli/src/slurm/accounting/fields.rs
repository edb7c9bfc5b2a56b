//! The fields of `sacct`.

use cli_base::failure::Failure;

use super::super::{
    columns::{CLUSTER, Column, Column::*, QOS},
    layout::{self, Cell},
};

/// The fields without an option.
pub const DEFAULT: &str = "JobID,JobName,Partition,Account,AllocCPUS,State,ExitCode";
/// The fields of `--brief`.
pub const BRIEF: &str = "JobID,State,ExitCode";
/// The fields of `--long`.
pub const LONG: &str = "JobID,JobIDRaw,JobName,Partition,MaxVMSize,MaxVMSizeNode,MaxVMSizeTask,AveVMSize,MaxRSS,MaxRSSNode,MaxRSSTask,\
    AveRSS,MaxPages,MaxPagesNode,MaxPagesTask,AvePages,MinCPU,MinCPUNode,MinCPUTask,AveCPU,NTasks,AllocCPUS,Elapsed,\
    State,ExitCode,AveCPUFreq,ReqCPUFreqMin,ReqCPUFreqMax,ReqCPUFreqGov,ReqMem,ConsumedEnergy,MaxDiskRead,\
    MaxDiskReadNode,MaxDiskReadTask,AveDiskRead,MaxDiskWrite,MaxDiskWriteNode,MaxDiskWriteTask,AveDiskWrite,ReqTRES,\
    AllocTRES,TRESUsageInAve,TRESUsageInMax,TRESUsageInMaxNode,TRESUsageInMaxTask,TRESUsageInMin,TRESUsageInMinNode,\
    TRESUsageInMinTask,TRESUsageInTot,TRESUsageOutMax,TRESUsageOutMaxNode,TRESUsageOutMaxTask,TRESUsageOutAve,\
    TRESUsageOutTot";

/// A column of the accounts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AccountingField {
    /// The name, which is also the header.
    pub name: &'static str,
    /// The content on a job's line.
    pub of_job: Column,
    /// The content on the line of the step `batch`.
    pub of_step: Column,
}

impl layout::Field for AccountingField {
    fn is_free_text(self) -> bool {
        self.of_job.is_free_text()
    }
}

/// Reads a list such as `jobid,state%20,name%-8`.
pub fn parse(list: &str) -> Result<Vec<Cell<AccountingField>>, Failure> {
    let mut cells = Vec::new();

    for part in list
        .split(',')
        .map(str::trim)
        .filter(|part| !part.is_empty())
    {
        if starts_with("all", part) {
            cells.extend(FIELDS.iter().map(cell));
            continue;
        }

        let invalid = || {
            Failure::usage("", format!("Invalid field requested: \"{part}\""))
                .hint("`sacct --helpformat` lists the fields")
        };
        cells.push(parse_one(part).ok_or_else(invalid)?);
    }
    Ok(cells)
}

/// The lines of `--helpformat`.
pub fn help() -> impl Iterator<Item = String> {
    FIELDS.chunks(4).map(|fields| {
        let names: Vec<String> = fields
            .iter()
            .map(|(name, ..)| format!("{name:19}"))
            .collect();
        names.join(" ")
    })
}

/// A name may be abbreviated, and then means the first field that it fits.
fn parse_one(part: &str) -> Option<Cell<AccountingField>> {
    let (name, modifier) = part.split_once('%').unwrap_or((part, ""));
    let found = FIELDS.iter().find(|(known, ..)| starts_with(known, name))?;

    match modifier {
        "" => Some(cell(found)),
        _ => layout::resize(cell(found), modifier),
    }
}

fn starts_with(name: &str, prefix: &str) -> bool {
    let start = name.get(..prefix.len());
    !prefix.is_empty() && start.is_some_and(|start| start.eq_ignore_ascii_case(prefix))
}

fn cell(&(name, width, of_job, of_step): &Definition) -> Cell<AccountingField> {
    Cell {
        column: AccountingField {
            name,
            of_job,
            of_step,
        },
        width,
        // Only ids are left-aligned.
        right: !matches!(name, "JobID" | "JobIDRaw" | "DBIndex"),
    }
}

/// A field's name, its width, and its content for a job and for a step.
type Definition = (&'static str, usize, Column, Column);

const EMPTY: Column = Fixed("");
const ONE: Column = Fixed("1");

#[rustfmt::skip]
const FIELDS: &[Definition] = &[
    ("Account", 10, Account, Account),
    ("AdminComment", 15, EMPTY, EMPTY),
    ("AllocCPUS", 10, Cpus, StepCpus),
    ("AllocNodes", 10, NodeCount, ONE),
    ("AllocTRES", 10, TresAllocated, StepTres),
    ("AssocID", 7, Fixed("0"), Fixed("0")),
    ("AveCPU", 10, EMPTY, EMPTY),
    ("AveCPUFreq", 10, EMPTY, Fixed("0")),
    ("AveDiskRead", 14, EMPTY, EMPTY),
    ("AveDiskWrite", 14, EMPTY, EMPTY),
    ("AvePages", 10, EMPTY, EMPTY),
    ("AveRSS", 10, EMPTY, EMPTY),
    ("AveVMSize", 10, EMPTY, EMPTY),
    ("BlockID", 16, EMPTY, EMPTY),
    ("Cluster", 10, Fixed(CLUSTER), Fixed(CLUSTER)),
    ("Comment", 14, Comment, EMPTY),
    ("Constraints", 19, Features, EMPTY),
    ("ConsumedEnergy", 14, EMPTY, Fixed("0")),
    ("ConsumedEnergyRaw", 17, EMPTY, Fixed("0")),
    ("Container", 19, EMPTY, EMPTY),
    ("CPUTime", 10, CpuTime, CpuTime),
    ("CPUTimeRAW", 10, CpuSeconds, CpuSeconds),
    ("DBIndex", 10, Number, Number),
    ("DerivedExitCode", 15, Fixed("0:0"), EMPTY),
    ("Elapsed", 10, Elapsed, Elapsed),
    ("ElapsedRaw", 10, ElapsedSeconds, ElapsedSeconds),
    ("Eligible", 19, Eligible, Start),
    ("End", 19, End, End),
    ("ExitCode", 8, AccountedExitCode, ExitCode),
    ("Flags", 19, Flags, EMPTY),
    ("GID", 6, GroupId, EMPTY),
    ("Group", 9, Group, EMPTY),
    ("JobID", 12, Id, StepId),
    // Snakemake looks for an array's elements under `42_7` in this column.
    ("JobIDRaw", 12, Id, StepId),
    ("JobName", 10, Name, Fixed("batch")),
    ("Layout", 9, EMPTY, Fixed("Unknown")),
    ("MaxDiskRead", 12, EMPTY, EMPTY),
    ("MaxDiskReadNode", 15, EMPTY, EMPTY),
    ("MaxDiskReadTask", 15, EMPTY, EMPTY),
    ("MaxDiskWrite", 12, EMPTY, EMPTY),
    ("MaxDiskWriteNode", 16, EMPTY, EMPTY),
    ("MaxDiskWriteTask", 16, EMPTY, EMPTY),
    ("MaxPages", 8, EMPTY, EMPTY),
    ("MaxPagesNode", 12, EMPTY, EMPTY),
    ("MaxPagesTask", 14, EMPTY, EMPTY),
    ("MaxRSS", 10, EMPTY, MemoryUsed),
    ("MaxRSSNode", 10, EMPTY, EMPTY),
    ("MaxRSSTask", 10, EMPTY, EMPTY),
    ("MaxVMSize", 10, EMPTY, EMPTY),
    ("MaxVMSizeNode", 14, EMPTY, EMPTY),
    ("MaxVMSizeTask", 14, EMPTY, EMPTY),
    ("McsLabel", 12, EMPTY, EMPTY),
    ("MinCPU", 10, EMPTY, EMPTY),
    ("MinCPUNode", 10, EMPTY, EMPTY),
    ("MinCPUTask", 10, EMPTY, EMPTY),
    ("NCPUS", 10, Cpus, StepCpus),
    ("NNodes", 8, NodeCount, ONE),
    ("NodeList", 15, Nodes, BatchHost),
    ("NTasks", 8, EMPTY, ONE),
    ("Partition", 10, Partition, EMPTY),
    ("Priority", 10, Priority, EMPTY),
    ("QOS", 10, Fixed(QOS), EMPTY),
    ("QOSRAW", 6, ONE, EMPTY),
    ("Reason", 22, Reason, EMPTY),
    ("ReqCPUFreq", 10, Fixed("Unknown"), Fixed("0")),
    ("ReqCPUFreqGov", 13, Fixed("Unknown"), Fixed("0")),
    ("ReqCPUFreqMax", 13, Fixed("Unknown"), Fixed("0")),
    ("ReqCPUFreqMin", 13, Fixed("Unknown"), Fixed("0")),
    ("ReqCPUS", 8, Cpus, StepCpus),
    ("ReqMem", 10, Memory, EMPTY),
    ("ReqNodes", 8, NodeCount, ONE),
    ("ReqTRES", 10, TresRequested, EMPTY),
    ("Reservation", 20, EMPTY, EMPTY),
    ("ReservationId", 8, EMPTY, EMPTY),
    ("Reserved", 10, Reserved, EMPTY),
    ("ResvCPU", 10, ReservedCpuTime, EMPTY),
    ("ResvCPURAW", 10, ReservedCpuSeconds, EMPTY),
    ("Start", 19, Start, Start),
    ("State", 10, State, State),
    ("Submit", 19, Submit, Start),
    ("SubmitLine", 20, EMPTY, EMPTY),
    ("Suspended", 10, Fixed("00:00:00"), Fixed("00:00:00")),
    ("SystemComment", 15, EMPTY, EMPTY),
    ("SystemCPU", 10, Fixed("00:00:00"), Fixed("00:00:00")),
    ("Timelimit", 10, TimeLimit, EMPTY),
    ("TimelimitRaw", 10, TimeLimitMinutes, EMPTY),
    ("TotalCPU", 10, CpuUsed, CpuUsed),
    ("TRESUsageInAve", 14, EMPTY, EMPTY),
    ("TRESUsageInMax", 14, EMPTY, EMPTY),
    ("TRESUsageInMaxNode", 18, EMPTY, EMPTY),
    ("TRESUsageInMaxTask", 18, EMPTY, EMPTY),
    ("TRESUsageInMin", 14, EMPTY, EMPTY),
    ("TRESUsageInMinNode", 18, EMPTY, EMPTY),
    ("TRESUsageInMinTask", 18, EMPTY, EMPTY),
    ("TRESUsageInTot", 14, EMPTY, EMPTY),
    ("TRESUsageOutAve", 15, EMPTY, EMPTY),
    ("TRESUsageOutMax", 15, EMPTY, EMPTY),
    ("TRESUsageOutMaxNode", 19, EMPTY, EMPTY),
    ("TRESUsageOutMaxTask", 19, EMPTY, EMPTY),
    ("TRESUsageOutMin", 15, EMPTY, EMPTY),
    ("TRESUsageOutMinNode", 19, EMPTY, EMPTY),
    ("TRESUsageOutMinTask", 19, EMPTY, EMPTY),
    ("TRESUsageOutTot", 15, EMPTY, EMPTY),
    ("UID", 6, UserId, EMPTY),
    ("User", 9, User, EMPTY),
    ("UserCPU", 10, Fixed("00:00:00"), Fixed("00:00:00")),
    ("WCKey", 10, Wckey, EMPTY),
    ("WCKeyID", 10, Fixed("0"), EMPTY),
    ("WorkDir", 20, WorkDir, EMPTY),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_name_is_taken_for_the_abbreviation_of_another() {
        for (name, ..) in FIELDS {
            assert_eq!(parse(name).unwrap()[0].column.name, *name);
        }
    }

    #[test]
    fn a_modifier_sets_width_and_alignment() {
        let cells = parse("jobid%20,state,state%-5").unwrap();
        let shapes: Vec<_> = cells.iter().map(|cell| (cell.width, cell.right)).collect();
        assert_eq!(shapes, [(20, true), (10, true), (5, false)]);
        assert_eq!(cells[2].write("CANCELLED", true), "CANC+");

        assert!(parse("nosuch").is_err());
        assert!(parse("state%x").is_err());
    }
}
