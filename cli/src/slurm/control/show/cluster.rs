//! The records of partitions, nodes and licenses.

use cli_base::view::times::moment;
use proto::v1::{License, Queue, Worker};

use super::{
    super::super::{
        columns::{Presenter, hosts, sizes::Tres},
        nodes::status::{self, NodeState},
    },
    RELEASE, text,
};

/// The lines of a partition's record.
pub fn partition(queue: &Queue, workers: &[Worker]) -> Vec<String> {
    let members: Vec<&Worker> = workers
        .iter()
        .filter(|worker| status::serves(worker, queue))
        .collect();
    let names: Vec<&str> = members.iter().map(|worker| worker.name.as_str()).collect();
    let tres = configured_tres(&members);

    let default = if queue.name == "default" { "YES" } else { "NO" };
    let state = status::partition_state(queue).to_ascii_uppercase();

    vec![
        format!("PartitionName={}", queue.name),
        "AllowGroups=ALL AllowAccounts=ALL AllowQos=ALL".to_owned(),
        format!("AllocNodes=ALL Default={default} QoS=N/A"),
        "DefaultTime=NONE DisableRootJobs=NO ExclusiveUser=NO GraceTime=0 Hidden=NO".to_owned(),
        "MaxNodes=UNLIMITED MaxTime=UNLIMITED MinNodes=0 LLN=NO MaxCPUsPerNode=UNLIMITED"
            .to_owned(),
        format!("Nodes={}", hosts::join(&names)),
        "PriorityJobFactor=1 PriorityTier=1 RootOnly=NO ReqResv=NO OverSubscribe=NO".to_owned(),
        "OverTimeLimit=NONE PreemptMode=OFF".to_owned(),
        format!(
            "State={state} TotalCPUs={} TotalNodes={} SelectTypeParameters=NONE",
            tres.cpus, tres.nodes
        ),
        "JobDefaults=(null)".to_owned(),
        "DefMemPerNode=UNLIMITED MaxMemPerNode=UNLIMITED".to_owned(),
        format!("TRES={}", tres.parts(None).join(",")),
    ]
}

/// The lines of a node's record.
pub fn node(worker: &Worker, queues: &[Queue], presenter: &Presenter) -> Vec<String> {
    let name = &worker.name;
    let all = Tres {
        nodes: 0,
        ..configured_tres(&[worker])
    };
    let used = allocated_tres(worker);

    let features = text(&status::features(worker));
    let served = queues.iter().filter(|queue| status::serves(worker, queue));
    let partitions: Vec<&str> = served.map(|queue| queue.name.as_str()).collect();

    let mut lines = vec![
        format!("NodeName={name} CoresPerSocket=1 "),
        format!(
            "CPUAlloc={} CPUEfctv={1} CPUTot={1} CPULoad=N/A",
            used.cpus, all.cpus
        ),
        format!("AvailableFeatures={features}"),
        format!("ActiveFeatures={features}"),
        format!("Gres={}", text(&status::gres(worker, all.gpus))),
        format!("NodeAddr={name} NodeHostName={name} Version={RELEASE}"),
        format!(
            "RealMemory={} AllocMem={} FreeMem={} Sockets={} Boards=1",
            all.memory_mib,
            used.memory_mib,
            status::free_memory_mib(worker),
            all.cpus
        ),
        format!(
            "State={} ThreadsPerCore=1 TmpDisk={} Weight=1 Owner=N/A MCS_label=N/A",
            state(worker),
            status::disk_mib(worker)
        ),
        format!("Partitions={} ", partitions.join(",")),
        format!(
            "BootTime=None SlurmdStartTime={}",
            presenter.time(moment(worker.join_time))
        ),
        "LastBusyTime=Unknown".to_owned(),
        format!("CfgTRES={}", all.parts(None).join(",")),
        format!("AllocTRES={}", used.parts(None).join(",")),
        "CapWatts=n/a".to_owned(),
        "CurrentWatts=0 AveWatts=0".to_owned(),
        "ExtSensorsJoules=n/s ExtSensorsWatts=0 ExtSensorsTemp=n/s".to_owned(),
    ];

    if !worker.reason.is_empty() {
        lines.push(format!("Reason={}", text(&worker.reason)));
    }
    lines
}

/// The lines of a license's record.
pub fn license(license: &License) -> Vec<String> {
    let free = license.total.saturating_sub(license.used);
    vec![
        format!("LicenseName={}", text(&license.name)),
        format!(
            "Total={} Used={} Free={free} Reserved=0 Remote=no",
            license.total, license.used
        ),
    ]
}

/// `MIXED+DRAIN`.
fn state(worker: &Worker) -> String {
    let state = match NodeState::of(worker) {
        NodeState::Draining | NodeState::Drained => {
            format!("{}+drain", NodeState::of_load(worker).word())
        }
        other => other.word().to_owned(),
    };
    state.to_ascii_uppercase()
}

fn configured_tres(workers: &[&Worker]) -> Tres {
    let sum = |size: fn(&Worker) -> u64| workers.iter().copied().map(size).sum();
    Tres {
        cpus: sum(status::cpus),
        memory_mib: sum(status::memory_mib),
        nodes: workers.len() as u64,
        billing: sum(status::cpus),
        gpus: sum(status::gpus),
    }
}

fn allocated_tres(worker: &Worker) -> Tres {
    Tres {
        cpus: status::allocated_cpus(worker),
        memory_mib: status::allocated_memory_mib(worker),
        gpus: status::allocated_gpus(worker),
        ..Tres::default()
    }
}
