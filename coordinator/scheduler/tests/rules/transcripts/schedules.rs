//! The verbs of schedules and delayed starts. Their times of day are spans since log time 0.

use proto::{
    internal::{
        BackfillSchedule, Caller, DeleteSchedule, EndDelays, FireSchedule, Grant, PauseSchedule,
        Refusal, Request, ResumeSchedule, ScheduleDefinition, SetSchedule, Slot,
        command::Command as C,
    },
    v1::{Overlap, RunTrigger, ScheduleRun},
};
use scheduler::{ScheduleOutcome, State};

use super::{
    commands::submission,
    line::{Line, hash, milliseconds},
    world::EPOCH_MS,
};

pub fn wall_ms(span: &str) -> i64 {
    EPOCH_MS + milliseconds(span) as i64
}

fn slot(span: &str) -> Slot {
    Slot {
        time_ms: wall_ms(span),
        text: span.to_owned(),
    }
}

fn owner_and_name<'a>(line: &Line<'a>) -> (&'a str, &'a str) {
    (
        line.get("of").or(line.get("owner")).unwrap_or("ann"),
        line.get("name").unwrap_or("nightly"),
    )
}

/// The command of a line; `None` if its verb is none of these.
pub fn command(text: &str, state: &State) -> Option<C> {
    let (words, jobs) = text.split_once(" : ").unwrap_or((text, "cpu=1"));
    let line = Line::new(words);
    let (owner, name) = owner_and_name(&line);
    let version = state
        .find_schedule(owner, name)
        .map_or(0, |schedule| schedule.version);
    let owner = owner.to_owned();
    let name = name.to_owned();
    let word = |key: &str| line.get(key).unwrap_or_default().to_owned();
    let caller_name = line.get("owner").unwrap_or("ann").to_owned();
    let request = Some(Request {
        owner: caller_name.clone(),
        id: word("id"),
        payload_hash: hash(text),
        from: String::new(),
    });
    let grant = line
        .get("token")
        .map(|secret| format!("token:{}", scheduler::token_id(&hash(secret))));
    let grant = grant.map(|source| Grant {
        source,
        ..Grant::default()
    });
    let serials = line.get("serial").into_iter().map(str::to_owned).collect();
    let caller = Some(Caller {
        name: caller_name,
        grant,
        serials,
        ..Caller::default()
    });
    Some(match line.verb() {
        "schedule" => {
            let overlap = format!(
                "OVERLAP_{}",
                line.get("overlap").unwrap_or("skip").to_uppercase()
            );
            let definition = ScheduleDefinition {
                cron: word("cron"),
                overlap: Overlap::from_str_name(&overlap).unwrap().into(),
                blobs: line.get("blobs").into_iter().map(hash).collect(),
                ..ScheduleDefinition::default()
            };
            C::SetSchedule(SetSchedule {
                request,
                name,
                definition: Some(definition),
                caller,
            })
        }
        "pause" => C::PauseSchedule(PauseSchedule {
            request,
            owner,
            name,
        }),
        "resume" => C::ResumeSchedule(ResumeSchedule {
            request,
            name,
            caller,
        }),
        "unschedule" => C::DeleteSchedule(DeleteSchedule {
            request,
            owner,
            name,
        }),
        "backfill" => {
            let slots = word("slots").split(',').map(slot).collect();
            C::BackfillSchedule(BackfillSchedule {
                request,
                name,
                slots,
                caller,
            })
        }
        "fire" => {
            let trigger = format!(
                "RUN_TRIGGER_{}",
                line.get("by").unwrap_or("cron").to_uppercase()
            );
            let refusal = |why: &str| Refusal {
                reason: why.to_uppercase(),
                message: why.into(),
                ..Refusal::default()
            };
            C::FireSchedule(FireSchedule {
                request,
                name,
                version: line.number("version").unwrap_or(version),
                slot: line.get("slot").map(slot),
                trigger: RunTrigger::from_str_name(&trigger).unwrap().into(),
                waited: line.flag("waited"),
                missed_ms: line.get("missed").map(wall_ms),
                jobs: jobs.split(" + ").map(submission).collect(),
                refusal: line.get("refused").map(refusal),
                caller,
            })
        }
        "due" => C::EndDelays(EndDelays {
            until_ms: wall_ms(line.get("until").unwrap()),
        }),
        _ => return None,
    })
}

pub fn outcome(outcome: &ScheduleOutcome) -> String {
    match outcome {
        ScheduleOutcome { id, run: 0, .. } => format!("schedule {id}"),
        ScheduleOutcome {
            run,
            first_job: first_job @ 1..,
            ..
        } => format!("run {run} is job {first_job}"),
        ScheduleOutcome { run, refused, .. } => {
            format!("run {run} {refused}").trim_end().to_owned()
        }
    }
}

/// A schedule's state and its runs, oldest first.
pub fn runs(state: &State, line: &Line<'_>) -> String {
    let (owner, name) = owner_and_name(line);
    let Some(schedule) = state.schedule(owner, name) else {
        return "not found".to_owned();
    };
    let minutes = |time: proto::Timestamp| format!("{}m", (time.seconds - EPOCH_MS / 1_000) / 60);
    let run = |run: &ScheduleRun| {
        let after = run
            .missed_after
            .map(|time| format!("{}..", minutes(time)))
            .unwrap_or_default();
        let what = match run.job_id {
            0 => run.reason().as_str_name().replace("SLOT_REASON_", ""),
            job => format!(
                "job {job} {}",
                run.state().as_str_name().replace("JOB_STATE_", "")
            ),
        };
        format!(
            "{after}{} {}",
            minutes(run.slot.unwrap()),
            what.to_lowercase()
        )
    };
    let mut parts = vec![format!(
        "[{}]",
        schedule
            .runs
            .iter()
            .rev()
            .map(run)
            .collect::<Vec<_>>()
            .join(", ")
    )];
    parts.extend(
        schedule
            .paused
            .then(|| format!("paused: {}", schedule.pause_reason)),
    );
    parts.extend(
        (schedule.backfill_slots > 0).then(|| format!("{} to backfill", schedule.backfill_slots)),
    );
    let startable = state.startable_slot(state.find_schedule(owner, name).unwrap());
    parts.extend(startable.map(|(slot, _)| format!("{} may start", slot.text)));
    parts.join("; ")
}
