//! The loop around the core: feeds it inputs, and carries out its effects.

mod builds;
mod checkpoints;
mod contact;
mod copies;
mod failed_files;
mod input;
mod logs;
mod mount_labels;
mod nodes;
mod reclaim;
mod streaming;
mod work;

use std::{
    collections::{BTreeMap, HashMap, HashSet, VecDeque},
    io,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::Context;
use bytes::Bytes;
use sd_notify::NotifyState;
use tokio::{
    runtime::Handle,
    sync::{mpsc, oneshot},
    task::AbortHandle,
    time::{MissedTickBehavior, sleep},
};
use worker_core::{AttemptError, Core, Effect, Exit, Input, Key, Settings};
use worker_keeper::{
    boottime_ms,
    protocol::{self, Welcome, from_agent},
};

use crate::{
    attempt::{
        cleanup::Sweeper,
        destinations::Destinations,
        exec::Execs,
        fork_server,
        launch::Launcher,
        prepare::Ready,
        record::{Calls, Record},
        task_proxy, usage,
    },
    config::Config,
    container::OomKills,
    credentials::{self, RunningAttempt, TaskCredentials},
    environment::Environments,
    files,
    image::Images,
    isolation::{
        sandbox,
        users::{Users, homes},
    },
    keeper::{self, Keeper},
    logs::{cloudwatch::TaskLogs, spools::Spools},
    machine::{self, disks::Disks, spot},
    node::Programs,
    session::{
        blobs::Blobs, connection::Coordinators, session_record::SessionRecord, stream::Stream,
    },
    stage::{
        self, Stage,
        logs::{LeftLog, Leftover, LogUploads},
        progress::StagingTracker,
    },
    state_dir,
};

/// The interval between checks of free memory.
const MACHINE_CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// The interval between checks of free disk space. It is also checked whenever an attempt fails.
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The interval at which the reason for having no session is logged again.
const LOG_REPEAT_INTERVAL: Duration = Duration::from_secs(60);
/// Events taken at once.
const EVENTS: usize = 1_024;

/// An event from another asynchronous task of this process.
#[derive(Debug)]
pub enum Event {
    /// An input that goes to the core unchanged.
    Input(Input),
    /// An attempt's preparation is done.
    Prepared(Key, Result<Ready, AttemptError>),
    /// The keeper was found, or started.
    Keeper(Keeper, Welcome),
    /// The logs of these attempts are on S3.
    LogsSafe(Vec<Key>),
    /// A task makes a call to the grid.
    TaskCalls(Key, task_proxy::Admission),
    /// A task asks for credentials. The sender is dropped if its attempt has ended.
    FindRunning(Key, oneshot::Sender<RunningAttempt>),
    /// The home of this user has to give way on a nearly full disk.
    LargeHome(u32),
    /// The machine is taken back.
    SpotNotice {
        /// The machine's termination time: milliseconds since the Unix epoch.
        gone_ms: i64,
    },
}

impl Event {
    /// Whether a task still waits for the answer.
    fn is_awaited(&self) -> bool {
        match self {
            Self::TaskCalls(_, answer) => !answer.is_closed(),
            Self::FindRunning(_, answer) => !answer.is_closed(),
            _ => false,
        }
    }
}

struct Agent {
    config: Config,
    core: Core,
    events: mpsc::UnboundedSender<Event>,
    /// Events that arose synchronously from carrying out an output.
    at_once: VecDeque<Event>,
    keeper: Option<Keeper>,
    /// Requests of tasks that wait until the keeper has said which tasks run.
    early_requests: Vec<Event>,
    grid: Arc<Coordinators>,
    stream: Option<Stream>,
    /// The number of the stream on which the session was last opened.
    session_stream: Option<u64>,
    records: BTreeMap<Key, Record>,
    /// The directories of discarded attempts whose logs are still being uploaded.
    lingering: HashMap<Key, PathBuf>,
    /// Publications that are under way on the threads for staging.
    publishing: HashMap<Key, AbortHandle>,
    copying: HashMap<Key, copies::Copying>,
    /// The nodes whose files are being kept. Once a node is discarded, its value is whether its logs are wanted.
    failed_nodes: HashMap<Key, Option<bool>>,
    destinations: Arc<Destinations>,
    task_logs: Option<TaskLogs>,
    launcher: Launcher,
    credentials: TaskCredentials,
    /// The pool of user ids; none: tasks run as the worker.
    users: Option<Users>,
    /// `None`: tasks run without a sandbox.
    sandbox: Option<protocol::Sandbox>,
    images: Arc<Images>,
    environments: Arc<Environments>,
    /// `None`: the worker runs no nodes of multi-node jobs.
    programs: Option<Programs>,
    builds: builds::Builds,
    /// Whether the keeper supports images; earlier releases don't.
    keeper_knows_images: bool,
    keeper_knows_mounts: bool,
    old_keeper: contact::OldKeeper,
    outdated_session: Option<u64>,
    /// Fork servers that this keeper knows.
    servers_told: HashSet<Bytes>,
    spools: Spools,
    execs: Execs,
    sweeper: Sweeper,
    staging: Handle,
    works: StagingTracker,
    stage: Stage,
    blobs: Blobs,
    session_record: SessionRecord,
    /// The log uploads of the current session, once its S3 prefix is known.
    uploads: Option<LogUploads>,
    /// Logs that an agent before this one has promised and not stored; taken when the uploads begin.
    leftovers: Vec<Leftover>,
    /// The leftover logs, with their bundles, that are not yet matched against the keeper's list.
    left_logs: BTreeMap<Key, (u32, LeftLog)>,
    disks: Disks,
    /// `None` outside a container.
    oom_kills: Option<OomKills>,
    /// The reason for having no session, and when it was last logged.
    waits: Option<(String, Instant)>,
    /// The newest notice: when the machine is taken back, in milliseconds since the Unix epoch.
    reclaim_ms: Option<i64>,
    /// Whether `spot-notice.done` was written; `None` without a Spot notice.
    done: Option<bool>,
    /// Whether the agent is to exit.
    leaving: bool,
}

/// Runs the agent until it can't go on. What moves data or waits for S3 runs on `staging`.
pub async fn run(
    mut config: Config,
    renewal: impl Future<Output = ()> + Send + 'static,
    staging: Handle,
) -> anyhow::Result<()> {
    let tasks = config.state_dir.join("tasks");
    std::fs::create_dir_all(&tasks)?;
    let directory = || {
        format!(
            "can't use the state directory `{}`",
            config.state_dir.display()
        )
    };
    let lock = state_dir::lock(&config.state_dir).with_context(directory)?;
    fork_server::sweep(&config.state_dir)
        .context("can't remove the files of former fork servers")?;
    let mut users = Users::open(&config).context(
        "can't run tasks as separate users; set `task_users = \"none\"` to run them as the worker",
    )?;
    // Scripts and inputs may hold secrets of their submitters.
    files::keep_private(&config.state_dir, users.is_some())
        .context("can't restrict access to the state directory")?;
    let sandbox = sandbox::open(&mut config, users.as_ref().map(Users::range)).context(
        "this machine doesn't allow the sandbox that `sandbox` or `sandbox_network` requires",
    )?;
    let (environments, mut build_steps) = Environments::open(&mut config, sandbox.clone())
        .context("can't open the store of Python environments")?;
    let any_user = users.as_ref().map_or(0, |users| users.range().first);
    let images = Images::open(&mut config, sandbox.as_ref(), any_user)
        .context("can't open the image store")?;
    let programs = Programs::open(&mut config);
    config
        .labels
        .insert(proto::results::LABEL.to_owned(), "on".to_owned());
    users.iter_mut().for_each(|users| {
        users.survey(sandbox.as_ref().map(|sandbox| sandbox.writable.as_slice()))
    });
    let jitter = u64::from_le_bytes(
        *blake3::hash(config.name.as_bytes())
            .as_bytes()
            .first_chunk()
            .unwrap_or(&[0; 8]),
    );
    let (events, mut incoming) = mpsc::unbounded_channel();
    let grid = Arc::new(Coordinators::new(&config, jitter)?);
    staging.spawn(renewal);
    let secrets = task_proxy::Secrets::of(&config.state_dir)
        .context("can't store the key for task tokens")?;
    task_proxy::serve(&config, jitter, secrets, events.clone(), &staging)
        .context("can't listen for tasks")?;
    let settings = stage::Settings {
        s3_endpoint: config.s3_endpoint.clone(),
        region: config.s3_region.clone(),
        requester_pays: config.s3_requester_pays.iter().cloned().collect(),
        cache_dir: config.state_dir.join("cache"),
        // A container sees the whole disk of its host.
        disk_bytes: config
            .is_container
            .then(|| config.capacity.scratch_gib.max(1).saturating_mul(1 << 30)),
        input_servers: config.input_servers.clone(),
    };
    let leftovers = stage::logs::leftovers(&settings.cache_dir);
    let in_bundle = |leftover: &Leftover| {
        let bundle = leftover.bundle;
        leftover
            .logs
            .iter()
            .map(move |log| (Key::from(log.key), (bundle, *log)))
            .collect::<Vec<_>>()
    };
    let stage = Stage::new(settings).context("can't prepare staging")?;
    let endpoint =
        credentials::Endpoint::new(secrets, stage.clone(), Arc::clone(&grid), events.clone());
    let mut agent = Agent {
        credentials: TaskCredentials::new(&config, sandbox.as_ref(), endpoint),
        left_logs: leftovers.iter().flat_map(in_bundle).collect(),
        leftovers,
        destinations: Arc::new(Destinations::new(stage.clone(), Arc::clone(&grid))),
        stage,
        failed_nodes: HashMap::new(),
        blobs: Blobs::new(Arc::clone(&grid)),
        session_record: SessionRecord::read(&config.state_dir),
        uploads: None,
        task_logs: TaskLogs::start(&config, &staging),
        disks: Disks::new(&[&config.state_dir, &config.scratch]),
        oom_kills: config.is_container.then(OomKills::from_now),
        waits: None,
        reclaim_ms: None,
        done: None,
        leaving: false,
        staging,
        works: StagingTracker::new(config.outage_timeout),
        lingering: HashMap::new(),
        publishing: HashMap::new(),
        copying: HashMap::new(),
        core: Core::new(Settings {
            pool: config.pool.clone(),
            labels: config.labels.clone().into_iter().collect(),
            capacity: config.capacity,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            commit: env!("BUILD_COMMIT").to_owned(),
            machine: state_dir::machine(&config.state_dir)
                .context("can't determine this machine's identity")?,
            jitter,
        }),
        grid,
        launcher: Launcher::new(&config, secrets),
        users,
        sandbox,
        images: Arc::new(images),
        environments: Arc::new(environments),
        programs,
        builds: HashMap::new(),
        keeper_knows_images: false,
        keeper_knows_mounts: false,
        old_keeper: contact::OldKeeper::None,
        outdated_session: mount_labels::outdated_session(&config),
        servers_told: HashSet::new(),
        spools: Spools::new(tasks.clone()),
        execs: Execs::new(&config.state_dir),
        sweeper: Sweeper::start(tasks)?,
        events,
        at_once: VecDeque::new(),
        keeper: None,
        early_requests: Vec::new(),
        stream: None,
        session_stream: None,
        records: BTreeMap::new(),
        config,
    };
    spot::watch(&agent.config.state_dir, agent.events.clone())
        .context("can't watch the state directory")?;
    if agent.users.is_some() {
        let events = agent.events.clone();
        homes::watch(&agent.config.state_dir, move |user| {
            drop(events.send(Event::LargeHome(user)))
        })?;
    }
    agent.check_disk_space();
    agent.step(agent.stage.noted_large_inputs());
    agent.staging.spawn(agent.stage.clone().sync_cache());
    agent.staging.spawn(usage::report(
        agent.config.state_dir.clone(),
        agent.events.clone(),
    ));
    agent.find_keeper();
    let mut disks = tokio::time::interval(DISK_CHECK_INTERVAL);
    disks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut machine = tokio::time::interval(MACHINE_CHECK_INTERVAL);
    machine.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut batch = Vec::with_capacity(EVENTS);
    loop {
        let timer = agent.core.next_timer_ms();
        tokio::select! {
            count = incoming.recv_many(&mut batch, EVENTS) => {
                anyhow::ensure!(count > 0, "the agent's event channel was closed");
                batch.drain(..).for_each(|event| agent.handle_event(event));
            }
            Some(step) = build_steps.recv() => agent.start_build(step),
            ready = keeper_ready(agent.keeper.as_ref()) => agent.read_from_keeper(ready),
            () = sleep_until_ms(timer) => agent.step(Input::Tick),
            _ = disks.tick() => {
                agent.check_disk_space();
                agent.sweep_homes();
                agent.stop_abandoned_builds();
                agent.replace_old_keeper();
                agent.replace_outdated_session();
                agent.works.give_up(|key| agent.core.is_cancelled(key));
                agent.step(Input::Staging { staging: agent.works.lasting() });
            }
            _ = machine.tick() => {
                // Under systemd an agent whose loop stands still is restarted; its tasks go on. Elsewhere nothing is sent.
                let _ = sd_notify::notify(&[NotifyState::Ready, NotifyState::Watchdog]);
                if agent.core.standing().is_some() {
                    // `millgrid-machine watch` terminates an instance on which this time has long stopped changing.
                    let _ = lock.set_modified(std::time::SystemTime::now());
                }
                agent.step(Input::FreeMemory { mib: machine::free_memory_mib() });
                agent.begin_copies();
                agent.execs.expire();
                // Without its keeper the agent doesn't know which environments are in use.
                if agent.keeper.is_some() {
                    agent.environments.evict();
                }
                agent.upgrade_idle_keeper();
                if let Some(logs) = &mut agent.task_logs {
                    logs.forward_running(&mut agent.records);
                }
            }
        }
        agent.settle();
        agent.report_when_done();
        if agent.leaving {
            return agent.leave().await;
        }
    }
}

async fn keeper_ready(keeper: Option<&Keeper>) -> io::Result<()> {
    match keeper {
        Some(keeper) => keeper.ready().await,
        None => std::future::pending().await,
    }
}

async fn sleep_until_ms(timer_ms: Option<u64>) {
    match timer_ms {
        Some(at_ms) => sleep(Duration::from_millis(at_ms.saturating_sub(boottime_ms()))).await,
        None => std::future::pending().await,
    }
}

impl Agent {
    fn step(&mut self, input: Input) {
        self.core.step(input, boottime_ms(), machine::wall_ms());
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Input(input @ Input::Cached { .. }) => {
                let before = self.core.cached_inputs();
                self.step(input);
                let held = self.core.cached_inputs();
                if held != before {
                    self.stage.note_large_inputs(&held);
                }
            }
            Event::Input(input) => {
                if let Input::PublishEnded { key, .. } = &input {
                    self.publishing.remove(key);
                } else if let Input::FilesKept { key, .. } = &input
                    && let Some(Some(logs)) = self.failed_nodes.remove(key)
                {
                    self.discard(*key, logs);
                }
                self.step(input);
            }
            Event::Prepared(key, result) => {
                if result.is_err() {
                    self.check_disk_space();
                }
                let node = result
                    .as_ref()
                    .ok()
                    .and_then(|ready| ready.place.as_deref())
                    .map(nodes::ready);
                let input = match (self.store_prepared(key, result), node) {
                    (Ok(()), Some(ready)) => Input::NodeReady { key, ready },
                    (Err(failure), _) if self.has_build_output(key) => Input::BuildFailed {
                        key,
                        failure,
                        logs: self.complete_exit(key, Exit::default(), None),
                    },
                    (result, _) => Input::Prepared { key, result },
                };
                self.step(input);
            }
            Event::Keeper(keeper, welcome) => {
                self.keeper = Some(keeper);
                self.welcome(welcome);
                // Messages right behind the welcome are buffered already, so the socket won't signal them.
                self.read_from_keeper(Ok(()));
                std::mem::take(&mut self.early_requests)
                    .into_iter()
                    .for_each(|request| self.handle_event(request));
            }
            Event::LogsSafe(keys) => keys.into_iter().for_each(|key| self.logs_safe(key)),
            Event::TaskCalls(key, _) | Event::FindRunning(key, _)
                if self.keeper.is_none() && !self.records.contains_key(&key) =>
            {
                self.early_requests.retain(Event::is_awaited);
                self.early_requests.push(event);
            }
            Event::TaskCalls(key, answer) => {
                if let Some(record) = self.records.get_mut(&key) {
                    record.admit_call(answer);
                }
            }
            Event::FindRunning(key, reply) => {
                if let Some(record) = self
                    .records
                    .get(&key)
                    .filter(|record| !matches!(record.calls, Calls::Over))
                {
                    let _ = reply.send(RunningAttempt {
                        session: self.session_record.session,
                        user: record.memo.user,
                    });
                }
            }
            Event::LargeHome(user) => self.users.iter_mut().for_each(|users| users.retire(user)),
            Event::SpotNotice { gone_ms } => self.spot_notice(gone_ms),
        }
    }

    /// Carries out the core's effects until none is left.
    fn settle(&mut self) {
        loop {
            let effects = self.core.effects(boottime_ms());
            if effects.is_empty() {
                break;
            }
            for effect in effects {
                self.carry_out(effect);
            }
            while let Some(event) = self.at_once.pop_front() {
                self.handle_event(event);
            }
        }
        if let Some(keeper) = &mut self.keeper
            && let Err(error) = keeper.flush()
        {
            self.lose_keeper(&error);
            // Losing the keeper may produce more effects.
            self.settle();
        }
    }

    fn carry_out(&mut self, effect: Effect) {
        match effect {
            Effect::Connect { stream, elsewhere } => {
                self.stream = Some(Stream::open(
                    stream,
                    elsewhere,
                    Arc::clone(&self.grid),
                    self.events.clone(),
                ));
            }
            Effect::Disconnect { stream } => {
                self.stream = self.stream.take().filter(|open| open.number != stream)
            }
            Effect::Send {
                stream,
                mut message,
            } => {
                self.add_image_digests(&mut message);
                if let Some(open) = self.stream.as_ref().filter(|open| open.number == stream) {
                    open.send(message);
                }
            }
            Effect::SetSession {
                session,
                connection,
                deadline_ms,
            } => self.tell_keeper(from_agent::Message::SetSession(protocol::SetSession {
                session,
                connection,
                deadline_ms,
            })),
            Effect::Prepare { task } => {
                let takes_input = task.job.spec.as_ref().is_some_and(|spec| spec.takes_input);
                if takes_input && self.old_keeper != contact::OldKeeper::None {
                    // That keeper would drop the input. The pause makes the core return the unprepared attempt.
                    self.pause_for_old_keeper();
                } else {
                    self.prepare(task);
                }
            }
            Effect::Spawn {
                task,
                session,
                time_limit_ms,
                after,
            } => self.spawn(&task, session, time_limit_ms, after),
            // The keeper treats this as a repeat, and takes all other fields from the first order.
            Effect::SpawnNow { key, session } => {
                let key = Some(keeper::key(key));
                self.tell_keeper(from_agent::Message::Spawn(protocol::Spawn {
                    key,
                    session,
                    ..Default::default()
                }));
            }
            Effect::Withdraw { key } => {
                let key = Some(keeper::key(key));
                self.tell_keeper(from_agent::Message::Withdraw(protocol::Withdraw { key }));
            }
            Effect::LimitGrace { key, max_grace_ms } => {
                let key = Some(keeper::key(key));
                self.tell_keeper(from_agent::Message::LimitGrace(protocol::LimitGrace {
                    key,
                    max_grace_ms,
                }));
            }
            Effect::SetTimeLimit { key, .. }
                if self
                    .records
                    .get(&key)
                    .is_some_and(|record| record.memo.is_idle) => {}
            Effect::SetTimeLimit { key, time_limit_ms } => {
                let key = Some(keeper::key(key));
                self.tell_keeper(from_agent::Message::SetTimeLimit(protocol::SetTimeLimit {
                    key,
                    time_limit_ms,
                }));
            }
            Effect::Stop { key, immediately } => {
                let key = Some(keeper::key(key));
                self.tell_keeper(from_agent::Message::Stop(protocol::Stop {
                    key,
                    immediately,
                }));
            }
            Effect::StageOut { key } => self.stage_out(key),
            Effect::KeepFiles {
                key,
                cause,
                exit_code,
            } => self.keep_files(key, cause, exit_code),
            Effect::SaveCheckpoint { key } => self.save_last_checkpoint(key),
            Effect::DeleteCheckpoints { key } => self.delete_checkpoints(key),
            Effect::ProveLogs {
                key,
                stdout_bytes,
                stderr_bytes,
            } => self.prove_logs(key, stdout_bytes, stderr_bytes),
            Effect::BreakOff { key } => {
                if let Some(working) = self
                    .records
                    .get_mut(&key)
                    .and_then(|record| record.working.take())
                {
                    working.abort();
                }
            }
            Effect::Publish {
                key,
                manifest,
                index,
            } => self.publish(key, manifest, index),
            Effect::BreakOffPublish { key } => {
                if let Some(working) = self.publishing.remove(&key) {
                    working.abort();
                }
            }
            Effect::Forget { keys } => {
                let keys = keys.into_iter().map(keeper::key).collect();
                self.tell_keeper(from_agent::Message::Forget(protocol::Forget { keys }));
            }
            Effect::Discard { key, logs } => self.discard(key, logs),
            Effect::ReadLog { stream, request } => {
                if let Some(open) = self.stream.as_ref().filter(|open| open.number == stream) {
                    let held = request
                        .attempt
                        .is_some_and(|key| self.core.holds(&key.into()));
                    self.spools.answer(request, held, open.sender());
                }
            }
            Effect::Feed { input } => self.feed(input),
            Effect::Exec { order } => self.exec(order),
            Effect::SessionOpened {
                stream,
                session,
                cluster_id,
                grid_prefix,
                limits_folders,
                has_data_role,
                worker,
            } => {
                tracing::info!(session, cluster_id, worker, "session opened");
                self.waits = None;
                self.set_session_record(SessionRecord {
                    session,
                    cluster_id,
                    grid_prefix,
                    limits_folders,
                });
                self.session_stream = Some(stream);
                self.credentials.set_data_role(has_data_role, &self.staging);
                self.want_inputs();
            }
            Effect::NameTaken { reason } => self.wait_for_name(reason),
            Effect::SessionLost { session, reason } => {
                tracing::warn!(session, "session lost: {reason}")
            }
            Effect::Leave => self.leaving = true,
        }
    }

    /// Checks the disks, so that a failure on a full disk isn't blamed on the task.
    fn check_disk_space(&mut self) {
        let mut which = self.disks.look();
        if which.is_empty() && matches!(self.old_keeper, contact::OldKeeper::Paused(_)) {
            proto::legacy::OLD_KEEPER.clone_into(&mut which);
        }
        self.step(Input::FullDisk { which });
    }

    fn wait_for_name(&mut self, reason: String) {
        let said = |(before, at): &(String, Instant)| {
            *before == reason && at.elapsed() < LOG_REPEAT_INTERVAL
        };
        if !self.waits.as_ref().is_some_and(said) {
            tracing::warn!("no session yet, retrying: {reason}");
            self.waits = Some((reason, Instant::now()));
        }
    }
}
