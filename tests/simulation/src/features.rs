//! The requests of the mixed workload that use multi-node jobs, preemption and schedules.

use proto::internal::call_request::Request;
use proto::v1::{
    BackfillScheduleRequest, Checkpoint, CreateQueueRequest, DeleteScheduleRequest, JobSpec,
    Launch, Overlap, PauseScheduleRequest, QueueSettings, RequeueJobRequest, ResumeScheduleRequest,
    RunScheduleRequest, SetLicenseRequest, SetQueueRequest, SetQuotaRequest, SetScheduleRequest,
};

use crate::{
    client::{LICENSE, QUEUES, prost_duration},
    member::wall,
    plant::Plant,
    random::Random,
};

/// A preemptible queue whose guarantee never changes, so that the oracle knows it without the log.
pub(crate) const GUARDED: &str = "guarded";
/// The running tasks that are guaranteed to that queue.
pub(crate) const GUARANTEE: u64 = 2;
/// The label that tells the oracle how many nodes a client has asked for.
pub(crate) const NODES_LABEL: &str = "nodes";
/// The beginning of the names of jobs of which each slot may have only one.
pub(crate) const SLOT_PREFIX: &str = "slot of ";
/// The exit code with which a `sleep` job asks for a requeue.
pub(crate) const REQUEUE_EXIT: u32 = 85;
/// Each client's schedules. Only the last one is also run by hand, backfilled and deleted.
const SCHEDULES: [&str; 3] = ["steady", "changed", "manual"];

/// Half of the seeds have the features. With a planted bug, all have them if the bug needs them, and otherwise none.
pub(crate) fn are_in(seed: u64, plant: Option<Plant>) -> bool {
    plant.map_or(matches!(seed % 4, 1 | 2), Plant::needs_features)
}

/// The context in which a client has made up a request.
pub(crate) struct RequestContext<'a> {
    pub(crate) client: &'a str,
    /// The number of the client's operation.
    pub(crate) number: u64,
    /// The most nodes that the workers of one zone can run.
    pub(crate) most_nodes: u64,
    pub(crate) now_us: u64,
}

/// Changes a request of the mixed workload, or replaces it.
pub(crate) fn add(request: &mut Request, occasion: &RequestContext, random: &mut Random) {
    let request_id = format!("feature-{}-{}", occasion.client, occasion.number);
    match request {
        Request::SubmitJob(submit) => submit
            .spec
            .iter_mut()
            .for_each(|spec| vary_job(spec, occasion, random)),
        Request::SetQueue(set) => set
            .settings
            .iter_mut()
            .for_each(|settings| vary_queue(settings, random)),
        Request::CancelJob(cancel) => {
            cancel.grace = random
                .chance(300)
                .then(|| prost_duration(random.skewed(2_000)))
        }
        Request::GetJob(read) => {
            // A grid may begin with older rules, so the queue and the schedules are asked for again and again.
            *request = match random.below(100) {
                0..6 => Request::RequeueJob(RequeueJobRequest {
                    request_id,
                    job_id: read.job_id,
                    ranges: Vec::new(),
                }),
                6..10 => guarded_queue(request_id),
                10..18 => schedule_request(request_id, occasion, random),
                _ => return,
            }
        }
        _ => {}
    }
}

fn vary_job(spec: &mut JobSpec, occasion: &RequestContext, random: &mut Random) {
    if random.chance(300) {
        (spec.queue, spec.at_most_once) = (GUARDED.to_owned(), false);
    }
    if random.chance(250) {
        spec.checkpoint = Some(Checkpoint {
            path: "state".to_owned(),
            interval: None,
        });
    }
    if random.chance(80) {
        spec.not_before = Some(timestamp(
            wall(occasion.now_us) + random.below(40_000) as i64,
        ));
    }
    if random.chance(300) {
        make_gang(spec, random.between(1, occasion.most_nodes) as u32);
        spec.set_launch(if random.chance(300) {
            Launch::First
        } else {
            Launch::Each
        });
        spec.ready_time = random
            .chance(300)
            .then(|| prost_duration(random.between(1_000, 10_000)));
    }
}

/// Turns a job into a multi-node job.
pub(crate) fn make_gang(spec: &mut JobSpec, nodes: u32) {
    (spec.nodes, spec.array, spec.max_running) = (nodes, None, 0);
    spec.alternatives.clear();
    spec.retry
        .iter_mut()
        .for_each(|retry| retry.rules.retain(|rule| rule.memory_factor_milli == 0));
    spec.labels
        .insert(NODES_LABEL.to_owned(), nodes.to_string());
}

fn vary_queue(settings: &mut QueueSettings, random: &mut Random) {
    settings.max_running = settings
        .max_running
        .map(|most| if random.chance(700) { 0 } else { most });
    settings.tier = Some(random.below(3) as i32 - 1);
    settings.preemptible = Some(random.chance(500));
    settings.min_run = Some(prost_duration(random.skewed(2_000)));
    settings.max_grace = Some(prost_duration(random.skewed(3_000)));
    settings.patience = random
        .chance(300)
        .then(|| prost_duration(random.skewed(10_000)));
    settings.preempt_after = random
        .chance(300)
        .then(|| prost_duration(random.skewed(2_000)));
}

fn guarded_queue(request_id: String) -> Request {
    let settings = QueueSettings {
        guaranteed_running: Some(GUARANTEE),
        ..preemptible(-2)
    };
    Request::CreateQueue(CreateQueueRequest {
        request_id,
        name: GUARDED.to_owned(),
        settings: Some(settings),
    })
}

/// The settings of a queue whose tasks may be evicted at any time.
pub(crate) fn preemptible(tier: i32) -> QueueSettings {
    let min_run = Some(prost_duration(0));
    let max_grace = Some(prost_duration(1_000));
    QueueSettings {
        tier: Some(tier),
        preemptible: Some(true),
        min_run,
        max_grace,
        ..QueueSettings::default()
    }
}

fn schedule_request(request_id: String, occasion: &RequestContext, random: &mut Random) -> Request {
    let [steady, changed, manual] = SCHEDULES.map(str::to_owned);
    let overlap = [
        Overlap::Skip,
        Overlap::Queue,
        Overlap::Replace,
        Overlap::Allow,
    ][random.below(4) as usize];
    let set = |name: &str, overlap: Overlap, seconds| {
        let schedule = every_minute(occasion.client, name, seconds);
        SetScheduleRequest {
            request_id: request_id.clone(),
            overlap: overlap.into(),
            ..schedule
        }
    };
    // Some runs outlast the next slot.
    let seconds = [1, 70][random.below(2) as usize];
    match random.below(10) {
        0 | 1 => Request::SetSchedule(set(&steady, Overlap::Allow, 1)),
        2 => Request::SetSchedule(set(&changed, overlap, seconds)),
        3 => Request::PauseSchedule(PauseScheduleRequest {
            request_id,
            name: changed,
            owner: String::new(),
        }),
        4 | 5 => Request::ResumeSchedule(ResumeScheduleRequest {
            request_id,
            name: changed,
        }),
        6 => {
            let mut schedule = set(&manual, overlap, 2);
            schedule.specs[0].name = format!("run of {manual}");
            Request::SetSchedule(schedule)
        }
        7 => Request::RunSchedule(RunScheduleRequest {
            request_id,
            name: manual,
        }),
        8 => {
            let [start_time, end_time] =
                [200_000, 10_000].map(|ago_ms| Some(timestamp(wall(occasion.now_us) - ago_ms)));
            Request::BackfillSchedule(BackfillScheduleRequest {
                request_id,
                name: manual,
                start_time,
                end_time,
            })
        }
        _ => Request::DeleteSchedule(DeleteScheduleRequest {
            request_id,
            name: manual,
            owner: String::new(),
        }),
    }
}

/// A schedule whose job sleeps for some seconds, and is named after its slot.
pub(crate) fn every_minute(owner: &str, name: &str, seconds: u64) -> SetScheduleRequest {
    let specs = vec![sleeper(
        &format!("{SLOT_PREFIX}{owner} {name} {{slot}}"),
        seconds,
    )];
    SetScheduleRequest {
        name: name.to_owned(),
        cron: "* * * * *".to_owned(),
        specs,
        ..SetScheduleRequest::default()
    }
}

/// A job whose process succeeds after some seconds.
pub(crate) fn sleeper(name: &str, seconds: u64) -> JobSpec {
    JobSpec {
        name: name.to_owned(),
        command: vec!["sleep".to_owned(), seconds.to_string()],
        ..JobSpec::default()
    }
}

pub(crate) fn timestamp(wall_ms: i64) -> proto::Timestamp {
    proto::Timestamp {
        seconds: wall_ms / 1_000,
        nanos: 0,
    }
}

/// A client's last requests: they delete its schedules, and lift the limits under which a multi-node job could never start.
pub(crate) fn winding_down(client: &str) -> Vec<Request> {
    let delete = |name: &str| DeleteScheduleRequest {
        name: name.to_owned(),
        ..DeleteScheduleRequest::default()
    };
    let mut requests: Vec<Request> = SCHEDULES
        .into_iter()
        .map(|name| Request::DeleteSchedule(delete(name)))
        .collect();
    for queue in QUEUES.map(str::to_owned) {
        let settings = Some(QueueSettings {
            max_running: Some(0),
            ..QueueSettings::default()
        });
        requests.push(Request::SetQueue(SetQueueRequest {
            name: queue.clone(),
            settings,
            ..SetQueueRequest::default()
        }));
        requests.extend([client, ""].map(|owner| {
            let queue = queue.clone();
            let owner = owner.to_owned();
            Request::SetQuota(SetQuotaRequest {
                queue,
                owner,
                removed: true,
                ..SetQuotaRequest::default()
            })
        }));
    }
    requests.push(Request::SetLicense(SetLicenseRequest {
        name: LICENSE.to_owned(),
        total: 20,
        ..Default::default()
    }));
    requests
}
