//! Divides the starts and stops of a pool among the calls of a fleet.

use std::collections::BTreeMap;

use scheduler::MachineView;

/// What the machines of one call have in common.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Kind<'a> {
    /// A fleet recognizes a repeated start by its list of machines. These fields are replicated, so a retry and the next
    /// leader form the same list.
    Start {
        group: &'a str,
        requested_ms: u64,
        launch: Option<u64>,
        block: u64,
    },
    Stop {
        group: &'a str,
    },
}

/// Forms batches of up to `size` machines, in the order of their first machines.
pub(super) fn batches<'a>(
    machines: Vec<&'a MachineView>,
    size: usize,
) -> Vec<Vec<&'a MachineView>> {
    let mut batches: Vec<Vec<&MachineView>> = Vec::new();
    let mut last_of_kind: BTreeMap<Kind<'a>, usize> = BTreeMap::new();
    for machine in machines {
        let kind = kind(machine, size);
        match last_of_kind
            .get(&kind)
            .copied()
            .filter(|position| batches[*position].len() < size)
        {
            Some(position) => batches[position].push(machine),
            None => {
                last_of_kind.insert(kind, batches.len());
                batches.push(vec![machine]);
            }
        }
    }
    batches
}

fn kind(machine: &MachineView, size: usize) -> Kind<'_> {
    let group = machine.group.as_str();
    if machine.retired {
        return Kind::Stop { group };
    }
    let number: u64 = machine
        .name
        .rsplit_once('-')
        .and_then(|(_, number)| number.parse().ok())
        .unwrap_or_default();
    let launch = machine.launch.as_ref().map(|launch| launch.first);
    Kind::Start {
        group,
        requested_ms: machine.since_ms,
        launch,
        block: number.saturating_sub(1) / size.max(1) as u64,
    }
}
