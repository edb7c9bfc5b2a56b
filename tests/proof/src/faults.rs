//! Injects random faults, one or two at a time, and waits for the grid to recover from each round.

use std::{
    collections::BTreeMap,
    fs, thread,
    time::{Duration, Instant},
};

use anyhow::{Context, bail, ensure};
use e2e::{COORDINATORS, Outage};
use rustix::process::Signal;
use serde_json::Value;

use crate::{
    jobs,
    period::Period,
    random::Random,
    site::{RECOVERY, Site, WORKERS},
};

/// Longer than a session lasts without renewals.
const LONGER_THAN_SESSION: Duration = Duration::from_secs(40);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    KillCoordinator,
    KillAllCoordinators,
    PauseCoordinator,
    IsolateCoordinator,
    CutOneWay,
    LoseDisk,
    HangDisk,
    ShiftClock,
    KillAgent,
    KillWorker,
    PauseAgent,
    IsolateWorker,
    BreakWorker,
    FailS3,
}

/// A round has at most one fault of each group, so that it never takes a second disk or signals a dead process.
const GROUPS: [&[Fault]; 3] = {
    use Fault::*;
    [
        &[
            KillCoordinator,
            KillAllCoordinators,
            PauseCoordinator,
            IsolateCoordinator,
            CutOneWay,
            LoseDisk,
            HangDisk,
        ],
        &[
            KillAgent,
            KillWorker,
            PauseAgent,
            IsolateWorker,
            BreakWorker,
        ],
        &[ShiftClock, FailS3],
    ]
};

impl Fault {
    pub fn name(self) -> &'static str {
        match self {
            Self::KillCoordinator => "coordinator killed",
            Self::KillAllCoordinators => "all coordinators killed",
            Self::PauseCoordinator => "coordinator paused",
            Self::IsolateCoordinator => "coordinator isolated",
            Self::CutOneWay => "one-way partition",
            Self::LoseDisk => "disk lost",
            Self::HangDisk => "disk hung",
            Self::ShiftClock => "clock jump",
            Self::KillAgent => "agent killed",
            Self::KillWorker => "worker killed with its tasks",
            Self::PauseAgent => "agent paused",
            Self::IsolateWorker => "worker isolated",
            Self::BreakWorker => "worker broken",
            Self::FailS3 => "S3 outage",
        }
    }
}

/// The processes that the faults of one round hit.
#[derive(Debug, Clone, Copy)]
struct Targets {
    coordinator: &'static str,
    worker: &'static str,
}

/// Runs rounds of faults throughout the period, and returns their counts. The grid is whole afterwards.
pub fn run(
    site: &Site,
    mut random: Random,
    period: &Period,
) -> anyhow::Result<BTreeMap<Fault, u64>> {
    let mut counts = BTreeMap::new();
    let mut status = recovered(site, None)?;
    while period.lasts() {
        thread::sleep(random.time(500, 4_000));
        let first = random.pick(&[0, 0, 0, 1, 2]);
        let second =
            (random.below(2) == 0).then(|| (first + 1 + random.below(2) as usize) % GROUPS.len());
        let faults: Vec<Fault> = [first]
            .into_iter()
            .chain(second)
            .map(|group| random.pick(GROUPS[group]))
            .collect();
        // The leader is hit most often, since the loss of a follower tests little.
        let any = random.pick(&COORDINATORS);
        let prefers_leader = random.below(2) == 0;
        let leader = COORDINATORS
            .into_iter()
            .find(|name| prefers_leader && status["leader"] == *name);
        let targets = Targets {
            coordinator: leader.unwrap_or(any),
            worker: random.pick(&WORKERS),
        };
        let outlasts_session =
            faults.iter().any(|fault| GROUPS[1].contains(fault)) && random.below(8) == 0;
        let span = if outlasts_session {
            LONGER_THAN_SESSION
        } else {
            random.time(300, 8_000)
        };
        eprintln!(
            "{:>6} s  {faults:?} for {span:.1?}, {targets:?}",
            period.elapsed().as_secs()
        );
        for fault in &faults {
            inject(site, *fault, targets, &mut random)?;
            *counts.entry(*fault).or_default() += 1;
        }
        thread::sleep(span);
        // An outage of S3 may pause writes, and a wrong clock may refuse the client's certificate.
        let may_refuse_writes = faults.iter().any(|fault| GROUPS[2].contains(fault));
        if faults.contains(&Fault::HangDisk) && !may_refuse_writes {
            jobs::call(site, &["queue", "set", "calls", "--weight", "1"], &[])
                .context("writes don't resume while one disk hangs")?;
        }
        faults
            .iter()
            .try_for_each(|fault| heal(site, *fault, targets))?;
        let lost = members(&status).find(|member| member["name"] == targets.coordinator);
        let lost_disk = lost
            .filter(|_| faults.contains(&Fault::LoseDisk))
            .map(|member| &member["id"]);
        status = recovered(site, lost_disk)?;

        // An operator ends the quarantine of a machine that is repaired.
        if faults.contains(&Fault::BreakWorker) {
            jobs::call(site, &["worker", "uncordon", targets.worker], &[])?;
        }
    }
    Ok(counts)
}

fn inject(site: &Site, fault: Fault, targets: Targets, random: &mut Random) -> anyhow::Result<()> {
    let Targets {
        coordinator,
        worker,
    } = targets;
    let others = site.cluster().others(coordinator);
    match fault {
        Fault::KillCoordinator => site.cluster().kill(coordinator),
        Fault::KillAllCoordinators => COORDINATORS
            .iter()
            .for_each(|name| site.cluster().kill(name)),
        Fault::PauseCoordinator => site.cluster().signal(coordinator, Signal::STOP),
        Fault::IsolateCoordinator => site.cluster().network().split(&[coordinator], &others),
        Fault::CutOneWay if random.below(2) == 0 => {
            site.cluster().network().cut(&[coordinator], &others)
        }
        Fault::CutOneWay => site.cluster().network().cut(&others, &[coordinator]),
        Fault::LoseDisk => {
            let mut cluster = site.cluster();
            cluster.kill(coordinator);
            fs::remove_dir_all(cluster.data(coordinator))?;
        }
        Fault::HangDisk => fs::write(site.hung_disk_switch(coordinator), "")?,
        Fault::ShiftClock => {
            let seconds = random.pick(&[5, 90, 3_600, 86_400, 300 * 86_400]);
            site.shift_clock(coordinator, seconds * random.pick(&[-1, 1]))?;
        }
        Fault::KillAgent => site.cluster().kill(worker),
        Fault::KillWorker => site.cluster().kill_machine(worker),
        Fault::PauseAgent => site.cluster().signal(worker, Signal::STOP),
        Fault::IsolateWorker => site.cluster().network().split(&[worker], &COORDINATORS),
        Fault::BreakWorker => fs::write(site.broken_worker_switch(worker)?, "")?,
        Fault::FailS3 => site.relay.set(Some(random.pick(&[
            Outage::Refused,
            Outage::Hanging,
            Outage::Unavailable,
        ]))),
    }
    Ok(())
}

fn heal(
    site: &Site,
    fault: Fault,
    Targets {
        coordinator,
        worker,
    }: Targets,
) -> anyhow::Result<()> {
    match fault {
        Fault::KillCoordinator | Fault::LoseDisk => site.cluster().start_one(coordinator),
        Fault::KillAllCoordinators => COORDINATORS
            .iter()
            .for_each(|name| site.cluster().start_one(name)),
        Fault::PauseCoordinator => site.cluster().signal(coordinator, Signal::CONT),
        Fault::IsolateCoordinator | Fault::CutOneWay | Fault::IsolateWorker => {
            site.cluster().network().heal()
        }
        Fault::HangDisk => fs::remove_file(site.hung_disk_switch(coordinator))?,
        Fault::ShiftClock => site.shift_clock(coordinator, 0)?,
        Fault::KillAgent | Fault::KillWorker => site.cluster().start_one(worker),
        Fault::PauseAgent => site.cluster().signal(worker, Signal::CONT),
        Fault::BreakWorker => fs::remove_file(site.broken_worker_switch(worker)?)?,
        Fault::FailS3 => site.relay.set(None),
    }
    Ok(())
}

/// Waits until three voters have one digest and none of them is `lost_disk`; returns the cluster's status.
pub fn recovered(site: &Site, lost_disk: Option<&Value>) -> anyhow::Result<Value> {
    let start = Instant::now();
    loop {
        let exited = site.cluster().exited();
        if let Some(name) = exited.first() {
            bail!("{name} exited by itself");
        }
        let output = site.millgrid(&["cluster", "status", "-o", "json", "--timeout", "3s"]);
        let status = if output.code == 0 {
            output.json()
        } else {
            Value::Null
        };
        let is_voter =
            |member: &&Value| member["state"] == "voter" && Some(&member["id"]) != lost_disk;
        let digests: Vec<&str> = members(&status)
            .filter(is_voter)
            .filter_map(|one| one["digest"].as_str())
            .collect();
        ensure!(
            digests.iter().all(|digest| *digest == digests[0]),
            "the replicas differ: {status}"
        );
        if digests.len() == COORDINATORS.len() && members(&status).count() == digests.len() {
            return Ok(status);
        }
        ensure!(
            start.elapsed() < RECOVERY,
            "the grid didn't recover within {RECOVERY:?}: {status} {}",
            output.stderr
        );
        thread::sleep(Duration::from_millis(300));
    }
}

fn members(status: &Value) -> impl Iterator<Item = &Value> {
    status["members"].as_array().into_iter().flatten()
}
