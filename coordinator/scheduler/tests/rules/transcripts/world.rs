//! One scenario's state, and what each line does to it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use proto::{
    internal::{AssignPublications, Command, Entry, GrantTasks, Preempt, WorkerReport, command},
    v1::{
        AttemptKey, Capacity, Cause, Destination, Ended, Exited, License, Manifest, ManifestEntry,
        NodeReady, PublicationFailed, Published, QueueUse, Report, ReportItem, Returned, Started,
        report_item::Item,
    },
};
use scheduler::{
    Archive, Cursor, Detail, Event, HighestIds, Holdings, Notice, Pool, State, UnsentEnd, plan,
};

use super::{
    commands, definitions, launches,
    line::{Line, milliseconds, positions},
    render, schedules,
};

/// Wall clock at log time 0.
pub const EPOCH_MS: i64 = 1_700_000_000_000;

pub struct World {
    state: State,
    /// Whether the state is swapped for decode(encode(state)) after every line.
    swapped: bool,
    index: u64,
    time_ms: u64,
    /// The time by which the leader's wall clock is ahead.
    ahead_ms: i64,
    /// Highest sequence that each session used.
    sequences: BTreeMap<u64, u64>,
    /// All segments of the history.
    archives: Vec<Arc<Archive>>,
}

impl World {
    pub fn new(swapped: bool) -> Self {
        Self {
            state: State::new(),
            swapped,
            index: 0,
            time_ms: 0,
            ahead_ms: 0,
            sequences: BTreeMap::new(),
            archives: Vec::new(),
        }
    }

    pub fn obey(&mut self, time_ms: u64, text: &str) -> String {
        assert!(time_ms >= self.time_ms, "time goes back: {text}");
        self.time_ms = time_ms;
        let line = Line::new(text);
        if line.verb() == "clock" {
            let off = |name: &str| line.get(name).map_or(0, |span| milliseconds(span) as i64);
            self.ahead_ms = off("ahead") - off("behind");
            return "ok".to_owned();
        }
        let command = match line.verb() {
            "plan" => self.plan(&line),
            "ready" | "start" | "exit" | "end" | "return" | "published" | "publish-failed" => {
                Some(self.report(&line))
            }
            "history" if text == "history" => None,
            "restore" => {
                self.state
                    .reset_for_new_grid(EPOCH_MS + time_ms as i64, HighestIds::default());
                None
            }
            _ => {
                schedules::command(text, &self.state).or_else(|| commands::read(text, &self.state))
            }
        };
        let result = match command {
            Some(command) => self.apply(command),
            None => self.read(&line),
        };
        self.state
            .check()
            .unwrap_or_else(|violation| panic!("{text}: {violation}"));
        if self.swapped {
            let pieces: Vec<Bytes> = self.state.encode().collect();
            let swapped = State::decode(pieces.clone()).unwrap();
            assert_eq!(swapped.memory(), self.state.memory());
            assert_eq!(
                swapped.encode().collect::<Vec<_>>(),
                pieces,
                "{text}: encoding is canonical"
            );
            self.state = swapped;
        }
        result
    }

    /// Applies many commands without checking the state after each.
    pub fn repeat(&mut self, lines: impl Iterator<Item = String>) {
        for text in lines {
            let command = commands::read(&text, &self.state).unwrap();
            self.apply(command);
        }
    }

    fn apply(&mut self, command: command::Command) -> String {
        self.index += 1;
        let commands = vec![Command {
            command: Some(command),
        }];
        let admitted = self.state.check_command(&commands[0]);
        let answered = self.state.answered(&commands[0]);
        let wall_ms = EPOCH_MS + self.time_ms as i64 + self.ahead_ms;
        let entry = Entry {
            proposer: 1,
            sequence: self.index,
            time_ms: self.time_ms,
            wall_ms,
            commands,
        };
        let applied = self.state.apply(self.index, &entry);
        assert_eq!(
            admitted.err().as_ref(),
            applied.outcomes[0].as_ref().err(),
            "check_command says what apply does"
        );
        if let Some(answered) = answered {
            assert_eq!(
                Ok(answered),
                applied.outcomes[0],
                "a repeat gets the first answer"
            );
        }
        for event in &applied.events {
            if let Event::SegmentCut { number, data, .. } = event {
                self.archives
                    .push(Arc::new(Archive::read(*number, data).unwrap()));
            }
        }
        render::applied(&applied)
    }

    /// Turns the planner's proposals into a command; an empty plan reads as `nothing`.
    fn plan(&mut self, line: &Line<'_>) -> Option<command::Command> {
        let heard: BTreeSet<u64> = match line.get("heard") {
            Some(_) => line.numbers("heard").into_iter().collect(),
            None => self.state.sessions().map(|session| session.id).collect(),
        };
        let budget = line.number("budget").unwrap_or(1_000_000) as usize;
        let planned = plan(&self.state, &heard, &Cursor::default(), budget);
        if let Some(gang) = planned.gangs.into_iter().next() {
            return Some(command::Command::GrantGang(gang));
        }

        if planned.grants.is_empty() && planned.preempt != Preempt::default() {
            return Some(command::Command::Preempt(planned.preempt));
        }
        // Reservations are a separate command, so they are applied only by a `plan` line that grants nothing.
        if planned.grants.is_empty() && !planned.reservations.is_empty() {
            // A second change gives the added reservations their age.
            if let [change, dates @ command::Command::ChangeReservations(_)] =
                &planned.reservations[..]
            {
                self.apply(change.clone());
                return Some(dates.clone());
            }
            return planned.reservations.into_iter().next();
        }
        if !planned.publications.is_empty() {
            let assignments = planned.publications;
            return Some(command::Command::AssignPublications(AssignPublications {
                assignments,
            }));
        }
        let runs = planned.grants;
        (!runs.is_empty()).then_some(command::Command::GrantTasks(GrantTasks { runs }))
    }

    fn report(&mut self, line: &Line<'_>) -> command::Command {
        let session = line.number("session").unwrap_or_default();
        let next = self.sequences.get(&session).copied().unwrap_or(0) + 1;
        let sequence = line.number("seq").unwrap_or(next);
        let now = EPOCH_MS + self.time_ms as i64;
        let retryable = !line.flag("final");
        let detail = line.get("detail").unwrap_or_default().to_owned();
        let item = match line.verb() {
            "start" => Item::Started(Started {
                start_time_ms: now,
                image_digest: if line.flag("image") {
                    vec![0xab_u8; 32]
                } else {
                    Vec::new()
                }
                .into(),
            }),
            "ready" => Item::Ready(NodeReady {
                address: line
                    .get("address")
                    .map_or_else(|| format!("10.0.0.{session}"), str::to_owned),
                port: line.number("port").unwrap_or(20_000) as u32,
            }),
            "exit" => {
                let run_ms = line.get("run").map_or(1000, milliseconds);
                Item::Exited(Exited {
                    start_time_ms: now - run_ms as i64,
                    end_time_ms: now,
                    run_ms,
                })
            }
            "return" => Item::Returned(Returned {
                need: line.get("need").unwrap_or_default().to_owned(),
            }),
            "published" => Item::Published(Published {
                etags: vec!["etag".to_owned()],
            }),
            "publish-failed" => Item::PublicationFailed(PublicationFailed { detail, retryable }),
            _ => {
                let run_ms = line.get("run").map_or(1000, milliseconds);
                Item::Ended(Ended {
                    cause: cause(line) as i32,
                    exit_code: line.number("exit").unwrap_or(0) as i32,
                    signal: line.number("signal").unwrap_or(0) as i32,
                    detail,
                    retryable,
                    start_time_ms: now - run_ms as i64,
                    end_time_ms: now,
                    run_ms,
                    cpu_ms: run_ms / 2,
                    max_memory_kib: 2048,
                    stdout_bytes: 3,
                    stderr_bytes: line.number("stderr").unwrap_or(0),
                    log_bundle: 1,
                    agent_restarted: line.flag("agent-restarted"),
                    manifest: line.get("outputs").map(manifest),
                    ..Ended::default()
                })
            }
        };
        let keys = match line.get("tasks") {
            None => vec![line.attempt()],
            Some(tasks) => {
                let attempt = line.number("attempt").unwrap_or(1) as u32;
                let job_id = line.number("job").unwrap();
                let ordinals = positions(tasks)
                    .into_iter()
                    .flat_map(|run| run.first..run.first + run.count);
                ordinals
                    .map(|ordinal| AttemptKey {
                        job_id,
                        ordinal,
                        attempt,
                    })
                    .collect()
            }
        };
        self.sequences
            .insert(session, (sequence + keys.len() as u64 - 1).max(next - 1));
        let items = keys
            .into_iter()
            .map(|key| ReportItem {
                attempt: Some(key),
                item: Some(item.clone()),
            })
            .collect();
        let report = Some(Report {
            first_sequence: sequence,
            items,
        });
        command::Command::WorkerReport(WorkerReport { session, report })
    }

    fn read(&self, line: &Line<'_>) -> String {
        let pools = [Pool {
            name: "local".to_owned(),
            largest: Capacity {
                cpu_milli: 4000,
                memory_mib: 8192,
                gpus: 0,
                scratch_gib: 100,
            },
        }];
        let job = line.number("job").unwrap_or_default();
        let ordinal = line.number("at").map(|ordinal| ordinal as u32);
        // Reads see the jobs in the history too, with all segments loaded.
        let state = self
            .state
            .with_archives(&self.archives, Detail::Tasks)
            .unwrap();
        match line.verb() {
            "history" => {
                let (keep_ms, keep_jobs) = state.kept_jobs();
                let moved = state.moved_jobs();
                let cut = state.segments().len();
                let settled = state.settled_segments();
                format!(
                    "keep={keep_ms} ms jobs={keep_jobs} moved={moved} cut={cut} settled={settled}"
                )
            }
            "owners" => {
                let one = |(name, held): (&str, Holdings)| {
                    let Holdings {
                        jobs,
                        tasks,
                        job_bytes,
                        blob_bytes,
                        streams,
                        ..
                    } = held;
                    format!(
                        "{name} jobs={jobs} tasks={tasks} bytes={job_bytes} blobs={blob_bytes} streams={streams}"
                    )
                };
                let owners: Vec<String> = state.owners().map(one).collect();
                if owners.is_empty() {
                    "none".to_owned()
                } else {
                    owners.join("; ")
                }
            }
            "age" => {
                let created = state.job(job).and_then(|job| job.create_time).unwrap();
                format!(
                    "created {} s after the epoch",
                    created.seconds - EPOCH_MS / 1_000
                )
            }
            "where" => format!("{:?}", state.gone(job)),
            "plan" => "nothing".to_owned(),
            "show" => state
                .job(job)
                .map_or_else(|| "not found".to_owned(), |job| render::job(&job)),
            "task" => {
                let task = state.task(job, ordinal.unwrap_or(0), line.flag("attempts"));
                task.map_or_else(|| "not found".to_owned(), |task| render::task(&task))
            }
            "explain" => {
                let explained = state.explain(job, ordinal, &pools);
                explained.map_or_else(
                    || "not found".to_owned(),
                    |explained| render::explanation(&explained),
                )
            }
            "advice" => {
                let reasons = state.explain(job, ordinal, &pools).unwrap().reasons;
                render::list(reasons.into_iter().map(|one| one.advice), "; ")
            }
            "feasible" => {
                let asked = commands::resources(&line.without(&["feasible"]));
                Pool::feasible(&pools, &asked, &[]).map_or_else(|most| most, |()| "yes".to_owned())
            }
            "worker" => render::worker(&state.worker(line.get("name").unwrap()).unwrap()),
            "lost" => {
                let lost = state.lost_workers("", state.time_ms());
                let lines = lost.map(|worker| format!("{} ({})", worker.name, worker.reason));
                format!("[{}]", Vec::from_iter(lines).join(", "))
            }
            "queue" => {
                let queue = state.queue(line.get("name").unwrap_or("default"));
                queue.map_or_else(|| "not found".to_owned(), |queue| render::queue(&queue))
            }
            "uses" => {
                let one = |one: QueueUse| {
                    let QueueUse {
                        owner,
                        queued,
                        running,
                        cpu_milli,
                        memory_mib,
                        ..
                    } = one;
                    format!(
                        "{owner} queued={queued} running={running} cpu={cpu_milli} mem={memory_mib}"
                    )
                };
                state
                    .uses_of(line.get("name").unwrap_or("default"))
                    .map(one)
                    .collect::<Vec<_>>()
                    .join("; ")
            }
            "licenses" => {
                let one = |one: License| format!("{} {} of {}", one.name, one.used, one.total);
                render::list(state.licenses().into_iter().map(one), "; ")
            }
            "access" => {
                let tokens = render::list(state.tokens(i64::MIN).iter().map(render::token), ", ");
                let roles = render::list(state.roles().iter().map(render::role), ", ");
                let revoked =
                    render::list(state.revoked().into_iter().map(|one| one.subject), ", ");
                format!("tokens: {tokens}; roles: {roles}; revoked: {revoked}")
            }
            "useful" => {
                let heard = state.sessions().map(|session| session.id).collect();
                let pool = line.get("pool").unwrap_or_default();
                let group = line.get("group").unwrap_or_default();
                let useful = state
                    .demand(
                        &heard,
                        &[],
                        pool,
                        group,
                        line.number("most").unwrap_or(9) as u32,
                    )
                    .machines
                    .len();
                format!(
                    "{useful} machines, work for {} ms of one",
                    state.work_for_a_machine(pool, group, state.time_ms()).1
                )
            }
            "launches" => launches::describe(&state),
            "pools" => {
                let pool = state.pool(line.get("name").unwrap_or_default());
                let Some(proto::v1::Pool {
                    min,
                    max,
                    desired,
                    present,
                    starting,
                    draining,
                    ..
                }) = pool
                else {
                    return "not found".to_owned();
                };
                format!(
                    "{min}..{max}: {desired} desired, {present} present, {starting} starting, {draining} draining"
                )
            }
            "reserved" => {
                let all: Vec<String> = state
                    .reservations()
                    .iter()
                    .map(|kept| {
                        format!(
                            "sessions {:?} in zone `{}` for job {}",
                            kept.sessions, kept.zone, kept.job_id
                        )
                    })
                    .collect();
                if all.is_empty() {
                    "none".to_owned()
                } else {
                    all.join("; ")
                }
            }
            "peers" => match state.start_of_node(&line.attempt()) {
                Some(start) => format!("{} port {}", start.addresses.join(","), start.port),
                None => "none".to_owned(),
            },
            "secrets" => render::list(state.secrets().iter().map(render::secret), ", "),
            "instructions" => {
                render::instructions(&state.instructions_of(line.number("session").unwrap()))
            }
            "logs" => {
                let attempt = line.number("attempt").unwrap_or(0) as u32;
                format!("{:?}", state.logs(job, ordinal.unwrap_or(0), attempt))
            }
            "outputs" => render::published(state.published(job, ordinal.unwrap_or(0))),
            "result" => {
                let ordinal = ordinal.unwrap_or(0);
                let outputs = match (line.number("revision"), line.number("reader")) {
                    (Some(revision), _) => state.outputs_of_revision(job, ordinal, revision as u32),
                    (None, Some(reader)) => {
                        let reader = state.reader(reader, job).unwrap();
                        let granted_ms = EPOCH_MS + self.time_ms as i64 + self.ahead_ms;
                        state.outputs_for_reader(job, ordinal, reader, granted_ms)
                    }
                    (None, None) => state.result(job, ordinal),
                };
                let is_superseded = outputs.as_ref().is_some_and(|one| one.is_superseded);
                let mark = if is_superseded { " superseded" } else { "" };
                render::published(outputs.map(|one| (one.attempt, one.manifest, one.etags))) + mark
            }
            "unsent" => {
                let name = line.get("destination").unwrap_or("events");
                let outbox = state.outbox(
                    Destination::ALL
                        .into_iter()
                        .find(|one| one.name() == name)
                        .unwrap(),
                );
                let ends = outbox.since(0).map(|(position, notice)| match notice {
                    Notice::End(UnsentEnd {
                        job,
                        task: Some(task),
                    }) => format!("{position}: task {job}/{task}"),
                    Notice::End(UnsentEnd { job, task: None }) => format!("{position}: job {job}"),
                    Notice::Slot { schedule, run } => {
                        format!("{position}: run {run} of schedule {schedule}")
                    }
                });
                format!("[{}]", ends.collect::<Vec<_>>().join(", "))
            }
            "webhook" => format!(
                "{:?}",
                state
                    .webhook_status(job)
                    .map(|status| (status.state(), status.detail))
            ),
            "runs" => schedules::runs(&state, line),
            "restore" => "ok".to_owned(),
            "wake" => {
                let heard = state.sessions().map(|session| session.id).collect();
                format!(
                    "{:?}",
                    plan(&state, &heard, &Cursor::default(), usize::MAX).wake_ms
                )
            }
            "dry-run" => {
                let plan = state.plan_job(
                    &commands::submission(&line.without(&["dry-run"]).join(" ")),
                    &pools,
                );
                let reasons = render::list(plan.reasons.into_iter().map(|one| one.detail), "; ");
                format!(
                    "{} start, {} victims: {reasons}",
                    plan.tasks_startable_now, plan.victims
                )
            }
            "losses" => {
                let queue = state.queue(line.get("name").unwrap()).unwrap();
                let job = state.job(job).unwrap();
                let words =
                    |evictions: u64, seconds: f64| format!("{evictions} evictions, {seconds} s");
                let queue = words(queue.evictions, queue.lost_cpu_seconds);
                format!(
                    "queue: {queue}; job: {}",
                    words(job.evictions, job.lost_cpu_seconds)
                )
            }
            "meter" => format!("{:?}", state.next_metering_ms()),
            "budgets" => render::list(state.budgets().iter().map(render::budget), "; "),
            "warnings" => render::list(
                state
                    .budget_warnings("ann", "")
                    .into_iter()
                    .map(|budget| budget.name),
                ", ",
            ),
            "definitions" => definitions::page(&state, line),
            "timer" => format!("{:?}", state.next_timer_ms()),
            verb => panic!("unknown verb: {verb}"),
        }
    }
}

fn cause(line: &Line<'_>) -> Cause {
    match line.get("cause") {
        None if line.get("signal").is_some() => Cause::Signal,
        None => Cause::ExitCode,
        Some(word) => Cause::from_str_name(&format!("CAUSE_{}", word.to_uppercase())).unwrap(),
    }
}

fn manifest(keys: &str) -> Manifest {
    let entry = |key: &str| ManifestEntry {
        bucket: "dev".to_owned(),
        key: key.to_owned(),
        path: key.to_owned(),
        size: 3,
        upload_id: "upload".to_owned(),
        part_etags: vec!["part".to_owned()],
        ..ManifestEntry::default()
    };
    let entries: Vec<_> = keys
        .split(',')
        .filter(|key| !key.is_empty())
        .map(entry)
        .collect();
    Manifest {
        entry_count: entries.len() as u32,
        entries,
        ..Manifest::default()
    }
}
