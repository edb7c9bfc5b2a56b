//! The agent's work for one attempt: its directory and inputs, its process, its outputs, and what it leaves.

use std::{
    sync::Arc,
    task::{Context, Poll, Waker},
};

use futures::FutureExt;
use prost::Message;
use proto::v1::{self, Cause, Manifest};
use worker_core::{AttemptError, End, Exit, Input, Key, PublishFailure, Task};
use worker_keeper::protocol::{self, from_agent};

use super::{Agent, Event};
use crate::{
    attempt::{
        cleanup::{IMAGE, STDERR, STDOUT, WORK},
        destinations::Destinations,
        launch::Plan,
        prepare::{self, AttemptPaths, Ready},
        record::{AttemptMemo, Logs, Record},
        reuse::Lookup,
        secrets::SecretSources,
    },
    files,
    image::ImageRequest,
    isolation::{
        fixed_path, sandbox,
        task_user::{self, TaskUser},
    },
    keeper,
    node::{Place, StartTime, overrides},
    outage::Limit,
    stage::{EarlierUploads, ResolvedOutput, StageFailure, UploadLabels},
};

/// Up to this many small files or globs are handled inline, which is faster than waking another thread.
const QUICK_FILES: usize = 8;

impl Agent {
    pub(super) fn prepare(&mut self, task: Arc<Task>) {
        let key = task.key;
        let plan = self.launcher.plan(&overrides::job_of(&task));
        let directory = self.spools.directory(key);
        // A fork server and a Python environment both serve many tasks, which therefore need the same user.
        // The Python package sets the variable for an `Env`.
        let has_environment = plan.spec().python_environment.is_some()
            || plan.spec().env.contains_key("MILLGRID_ENV");
        let is_shared = plan.spec().fork_server.is_some() || has_environment;
        let task_user = self
            .users
            .as_mut()
            .map(|users| users.assign(&task.job.owner, is_shared, &directory))
            .transpose();
        let user = task_user
            .as_ref()
            .ok()
            .and_then(Option::as_ref)
            .map_or(0, TaskUser::user);
        let memo = AttemptMemo {
            resources: Some(task.resources),
            index: task.index,
            user,
            ..AttemptMemo::default()
        };
        let memo = AttemptMemo {
            checkpoint: plan.spec().checkpoint.clone(),
            requeue_exit: plan.spec().requeue_exit,
            ..memo
        };
        let memo = AttemptMemo {
            answers: plan.spec().answers,
            streams_alone: plan.streams_alone(),
            ..memo
        };
        let memo = AttemptMemo {
            current_staging: plan.spec().current_staging,
            nodes: plan.spec().nodes,
            ..memo
        };
        let owner = if plan.spec().outputs.is_empty() {
            String::new()
        } else {
            task.job.owner.clone()
        };
        self.records.insert(
            key,
            Record::new(directory.clone(), AttemptMemo { owner, ..memo }),
        );
        self.spools.open(key);
        let task_user = match task_user {
            Ok(task_user) => task_user,
            Err(error) => {
                let failure = prepare::system("find a user for the task", &error);
                return self.at_once.push_back(Event::Prepared(key, Err(failure)));
            }
        };
        let scratch = self.config.scratch.join(key.to_string());
        let session_record = self.session_record.clone();
        let paths = AttemptPaths {
            directory,
            scratch,
            session_record,
            task_user,
        };
        let made = prepare::make(&task, &plan, &paths, &self.sweeper);
        if made.is_err() || (prepare::is_plain(&plan) && !Destinations::are_checked(&plan)) {
            return self.at_once.push_back(Event::Prepared(key, made));
        }
        if prepare::is_plain(&plan) {
            let checked =
                self.after_check(task, plan, std::future::ready(Event::Prepared(key, made)));
            return self.work_on(key, "checks its outputs' destinations", checked, true);
        }
        let checked_task = Arc::clone(&task);
        let checked_plan = Arc::clone(&plan);
        let stage = self.stage.clone();
        let blobs = self.blobs.clone();
        let grid = Arc::clone(&self.grid);
        let state_dir = self.config.state_dir.clone();
        let secret_sources = SecretSources::new(&self.config);
        let image = ImageRequest::of(&self.images, &task, &paths, &stage, &grid).map(Arc::new);
        let has_image = image.is_some();
        let quick = plan.spec().files.len() <= QUICK_FILES && !has_image;
        let lookup = plan
            .spec()
            .wants_reuse()
            .then(|| self.lookup(&task, image.clone()));
        let events = self.events.clone();
        let environments = Arc::clone(&self.environments);
        let network =
            (plan.spec().nodes > 0).then(|| (self.config.address, self.config.endpoints.clone()));
        let fetch = async move {
            let server = made
                .as_ref()
                .ok()
                .and_then(|ready| ready.launch.fork_server.as_ref());
            let server = server.map(|server| (server, state_dir.as_path()));
            let fetched = prepare::fetch(&task, &plan, &paths, &stage, &blobs, &grid, server).await;
            let opened = match fetched {
                Ok(()) => secret_sources.open(&grid, key, plan.spec()).await,
                Err(failure) => Err(failure),
            };
            let ready = async {
                let opened = opened?;
                let mut ready = made?;
                ready.launch.add(opened.variables);
                if let Some(image) = &image {
                    let credentials = opened.registry.as_deref();
                    ready.image = Some(
                        image
                            .prepare(plan.spec(), credentials, &mut ready.launch, &ready.outputs)
                            .await?,
                    );
                }
                prepare::environment(
                    &task,
                    &plan,
                    &paths,
                    &stage,
                    &blobs,
                    &environments,
                    &mut ready,
                )
                .await?;
                if let Some(image) = &mut ready.image {
                    let isolation = image.isolation_in(&paths.directory).await;
                    image.isolation =
                        isolation.map_err(|error| prepare::system("copy the image", &error))?;
                }
                if let Some((address, endpoints)) = &network {
                    let place = Box::pin(Place::find(*address, endpoints, key.ordinal)).await;
                    let place = place
                        .map_err(|error| prepare::system("find an address for the node", &error))?;
                    ready.place = Some(Box::new(place));
                }
                Ok(ready)
            };
            let ready = ready.await;
            if plan.spec().outputs.iter().any(|output| !output.optional) {
                // If an output matches nothing, the files that the task wrote are told from staged ones by their time.
                files::next_tick().await;
            }
            if ready.is_ok()
                && let Some(cached) = stage
                    .large_inputs(&task, &plan, paths.directory.join(WORK))
                    .await
            {
                let _ = events.send(Event::Input(cached));
            }
            Event::Prepared(key, ready)
        };
        let activity = if has_image {
            "fetches its image and inputs"
        } else {
            "fetches its inputs"
        };
        let (preparation, quick) = match lookup {
            Some(lookup) => (lookup.or_prepare(Box::pin(fetch)).boxed(), false),
            None => (fetch.boxed(), quick),
        };
        self.work_on(
            key,
            activity,
            self.after_check(checked_task, checked_plan, preparation),
            quick,
        );
    }

    /// Runs `preparation`, unless the task's outputs would be refused.
    fn after_check<F: Future<Output = Event>>(
        &self,
        task: Arc<Task>,
        plan: Arc<Plan>,
        preparation: F,
    ) -> impl Future<Output = Event> + use<F> {
        let check = Destinations::are_checked(&plan)
            .then(|| (Arc::clone(&self.destinations), self.session_record.clone()));
        async move {
            let Some((destinations, session_record)) = check else {
                return preparation.await;
            };
            let quota = match destinations.check(&task, &plan, &session_record).await {
                Ok(quota) => quota,
                Err(failure) => return Event::Prepared(task.key, Err(failure)),
            };
            match preparation.await {
                Event::Prepared(key, Ok(ready)) => {
                    Event::Prepared(key, Ok(Ready { quota, ..ready }))
                }
                other => other,
            }
        }
    }

    fn lookup(&mut self, task: &Arc<Task>, image: Option<Arc<ImageRequest>>) -> Lookup {
        Lookup {
            image,
            task: Arc::clone(task),
            plan: self.launcher.plan(&task.job),
            stage: self.stage.clone(),
            grid: Arc::clone(&self.grid),
            secret_sources: SecretSources::new(&self.config),
            labels: self.labels(task.key, task.index),
            session_record: self.session_record.clone(),
        }
    }

    /// Runs `work` on the staging threads. With `quick` it is polled here first and moves only if it has to wait, which
    /// saves the round trip to another thread.
    pub(super) fn work_on(
        &mut self,
        key: Key,
        activity: &'static str,
        work: impl Future<Output = Event> + Send + 'static,
        quick: bool,
    ) {
        let works = self.works.clone();
        let mut work = Box::pin(async move { works.follow(key, activity, work).await });
        if quick {
            let _staging = self.staging.enter();
            if let Poll::Ready(event) = work.as_mut().poll(&mut Context::from_waker(Waker::noop()))
            {
                return self.at_once.push_back(event);
            }
        }
        let events = self.events.clone();
        let working = self.staging.spawn(async move {
            let _ = events.send(work.await);
        });
        if let Some(record) = self.records.get_mut(&key) {
            record.working = Some(working.abort_handle());
        }
    }

    pub(super) fn store_prepared(
        &mut self,
        key: Key,
        result: Result<Ready, AttemptError>,
    ) -> Result<(), AttemptError> {
        let Ready {
            launch,
            image,
            environment,
            place,
            outputs,
            former,
            reuse_key,
            not_reused,
            quota,
        } = result?;
        if image.is_some() && !self.keeper_knows_images {
            let why = std::io::Error::other(
                "its keeper is of an earlier release; drain the worker and restart both",
            );
            return Err(prepare::system("run an image", &why));
        }
        if let Some(record) = self.records.get_mut(&key) {
            record.working = None;
            record.memo.quota = quota;
            (record.memo.outputs, record.memo.former) = (outputs, former);
            (record.memo.reuse_key, record.memo.not_reused) = (reuse_key, not_reused);
            record.scratch = launch.resources.scratch_gib > 0;
            (record.launch, record.place) = (Some(launch), place);
            record.memo.environment = environment
                .as_ref()
                .map(|built| built.name().to_owned())
                .unwrap_or_default();
            record.environment = environment;
            if let Some(image) = image {
                record.memo.image_digest = image.digest.0.to_vec().into();
                record.memo.image_root.clone_from(&image.root.name);
                (record.image, record.isolation) =
                    (Some(image.root), Some(Box::new(image.isolation)));
            }
        }
        Ok(())
    }

    pub(super) fn spawn(
        &mut self,
        task: &Task,
        session: u64,
        time_limit_ms: u64,
        after: Option<Key>,
    ) {
        let gpus = self.free_gpus(task.resources.gpus);
        let Some(record) = self.records.get_mut(&task.key) else {
            return;
        };
        let Some(mut launch) = record.launch.take() else {
            return;
        };
        self.credentials.add_variables(task.key, &mut launch);
        let mut isolation = record
            .isolation
            .take()
            .map(|isolation| *isolation)
            .or_else(|| task_user::isolation(record.memo.user, self.sandbox.as_ref()));
        let shm_mib = task.job.spec.as_ref().map_or(0, |spec| spec.shm_mib);
        if (!gpus.is_empty() || shm_mib > 0)
            && let Some(isolation) = &mut isolation
            && let Some(sandbox) = &mut isolation.sandbox
        {
            sandbox.shm_mib = shm_mib;
            sandbox.gpus.clone_from(&gpus);
            record.memo.gpus = gpus;
            if let Some(server) = &mut launch.fork_server {
                server.move_into(isolation);
            }
        }
        if let Err(error) = self.set_up_node(task, &mut launch, isolation.as_mut()) {
            let detail = format!("the worker can't set up the node: {error}");
            let exit = Exit {
                end: End::NotStarted,
                detail,
                ..Exit::default()
            };
            return self.at_once.push_back(Event::Input(Input::Exited {
                key: task.key,
                exit,
            }));
        }
        let Some(record) = self.records.get_mut(&task.key) else {
            return;
        };
        if (record.memo.nodes > 0
            || (record.memo.current_staging && record.memo.checkpoint.is_some()))
            && self.keeper_knows_mounts
            && let Some(sandbox) = isolation
                .as_mut()
                .and_then(|isolation| isolation.sandbox.as_mut())
        {
            fixed_path::apply(&record.directory, &mut launch, sandbox);
            record.memo.has_fixed_path = true;
        }
        let fork_server = launch
            .fork_server
            .as_ref()
            .map(|server| server.id.clone())
            .unwrap_or_default();
        let group = launch
            .fork_server
            .as_ref()
            .map(|server| server.group.clone())
            .unwrap_or_default();
        let known = launch
            .fork_server
            .as_ref()
            .is_none_or(|server| !self.servers_told.insert(server.id.clone()));
        let definition = launch.fork_server.as_ref().filter(|_| !known);
        let definition =
            definition.map(|server| server.definition(&self.config.state_dir, isolation.clone()));
        record.memo.start_ns = files::now_ns();
        let path = |name| record.directory.join(name).to_string_lossy().into_owned();
        let access = isolation
            .as_ref()
            .and_then(|isolation| Some(isolation.sandbox.as_ref()?.root_access()));
        let overlay = if access == Some(protocol::RootAccess::Overlay) {
            path(IMAGE)
        } else {
            String::new()
        };
        let spawn = protocol::Spawn {
            key: Some(keeper::key(task.key)),
            session,
            env: launch.take_environment(time_limit_ms),
            argv: launch.argv,
            directory: launch.directory,
            stdout_path: path(STDOUT),
            stderr_path: path(STDERR),
            overlay: overlay.clone(),
            time_limit_ms: if record.memo.is_idle {
                0
            } else {
                time_limit_ms
            },
            grace_ms: launch.grace_ms,
            memory_mib: launch.resources.memory_mib,
            cpu_milli: launch.resources.cpu_milli,
            memo: record.memo.encode_to_vec().into(),
            fork_server,
            group,
            after: after.map(keeper::key),
            isolation,
            disk: self.sandbox.is_some().then(|| protocol::Disk {
                overlay,
                ..sandbox::disk(
                    &self.config,
                    task.key,
                    &record.directory,
                    record.memo.user,
                    task.resources.scratch_gib,
                )
            }),
            takes_input: task.job.spec.as_ref().is_some_and(|spec| spec.takes_input),
        };
        if let Some(definition) = definition {
            self.tell_keeper(from_agent::Message::SetForkServer(definition));
        }
        self.tell_keeper(from_agent::Message::Spawn(spawn));
    }

    /// The first `count` GPUs that no process has. The core starts a task only when there are enough.
    fn free_gpus(&self, count: u32) -> Vec<u32> {
        let holders = || {
            self.core
                .with_process()
                .filter_map(|key| self.records.get(&key))
        };
        let is_free = |gpu: &u32| !holders().any(|record| record.memo.gpus.contains(gpu));
        (0..self.config.capacity.gpus)
            .filter(is_free)
            .take(count as usize)
            .collect()
    }

    /// Adds the digests of their images to the starts in a report; the core doesn't keep them.
    pub(super) fn add_image_digests(&self, message: &mut v1::WorkerMessage) {
        let Some(v1::worker_message::Message::Report(report)) = &mut message.message else {
            return;
        };
        for item in &mut report.items {
            if let Some(v1::report_item::Item::Started(started)) = &mut item.item
                && let Some(record) = item
                    .attempt
                    .and_then(|key| self.records.get(&Key::from(key)))
            {
                started.image_digest = record.memo.image_digest.clone();
            }
        }
    }

    pub(super) fn stage_out(&mut self, key: Key) {
        let streamer = self
            .records
            .get_mut(&key)
            .and_then(|record| record.streamer.take());
        let Some(record) = self.records.get(&key) else {
            return;
        };
        let resolve =
            |output: &v1::Output| ResolvedOutput::new(output, record.memo.current_staging);
        let outputs: Vec<ResolvedOutput> = record.memo.outputs.iter().map(resolve).collect();
        let stage = self.stage.clone();
        let work = record.directory.join(WORK);
        let former = record.memo.former.clone();
        let labels = self.labels(key, record.memo.index);
        let user = record.memo.user;
        let grid = Arc::clone(&self.grid);
        let session_record = self.session_record.clone();
        let reuse_key = record.memo.reuse_key.clone();
        let not_reused = record.memo.not_reused.clone();
        let moved = record.memo.has_fixed_path.then(|| record.directory.clone());
        let node_start = record
            .memo
            .is_later_node(key)
            .then(|| StartTime::of(&record.directory))
            .flatten();
        let quota_bytes = record.memo.quota.map(|quota| quota.limit_bytes);
        let quick = outputs.len() <= QUICK_FILES;
        let upload = async move {
            let mut earlier = EarlierUploads {
                former,
                node_start,
                quota_bytes,
                ..EarlierUploads::default()
            };
            if let Some(streamer) = streamer {
                earlier.streamed = streamer.finish().await;
            }
            let staged = async {
                if let Some(directory) = moved {
                    let done = tokio::task::spawn_blocking(move || {
                        fixed_path::repoint_links(&directory, user)
                    })
                    .await;
                    let done = done.map_err(std::io::Error::other).and_then(|done| done);
                    done.map_err(|error| StageFailure {
                        detail: format!("outputs: {error}"),
                        retryable: true,
                    })?;
                }
                let stage = stage.for_owner(&grid, &session_record, key).await?;
                stage
                    .stage_out(
                        &work,
                        user,
                        &outputs,
                        earlier,
                        &labels,
                        &session_record.grid_prefix,
                    )
                    .await
            };
            let result = staged.await;
            let result = result.map_err(|failure| prepare::staging(Cause::StageOut, failure));
            let result = result.map(|manifest| Manifest {
                reuse_key,
                not_reused,
                ..manifest
            });
            Event::Input(Input::StagedOut { key, result })
        };
        self.work_on(key, "uploads its outputs", upload, quick);
    }

    pub(super) fn publish(&mut self, key: Key, manifest: Manifest, index: u64) {
        let stage = self.stage.clone();
        let events = self.events.clone();
        let works = self.works.clone();
        let labels = self.labels(key, index);
        let grid = Arc::clone(&self.grid);
        let session_record = self.session_record.clone();
        let working = self.staging.spawn(async move {
            // `publish` retries transient S3 errors itself, so a failure here is final.
            let published = async {
                let stage = Limit::none()
                    .apply(stage.for_owner(&grid, &session_record, key))
                    .await?;
                stage
                    .publish(&manifest, &labels, &session_record.grid_prefix)
                    .await
            };
            let result = works
                .follow(key, "publishes its outputs", published)
                .await
                .map_err(|failure| PublishFailure::Final {
                    detail: failure.detail,
                    retryable: failure.retryable,
                });
            let _ = events.send(Event::Input(Input::PublishEnded { key, result }));
        });
        self.publishing.insert(key, working.abort_handle());
    }

    pub(super) fn labels(&self, key: Key, index: u64) -> UploadLabels {
        UploadLabels {
            cluster: self.session_record.cluster_id.clone(),
            job: key.job,
            index,
            attempt: key.attempt,
        }
    }

    pub(super) fn discard(&mut self, key: Key, logs: bool) {
        if let Some(deferred) = self.failed_nodes.get_mut(&key) {
            *deferred = Some(logs);
            return;
        }
        let Some(record) = self.records.remove(&key) else {
            return;
        };
        if let Some(working) = record.working {
            working.abort();
        }
        if record.scratch {
            self.sweeper
                .sweep(self.config.scratch.join(key.to_string()));
        }
        // Without a session it isn't known whether the end was accepted.
        if !logs || record.logs == Logs::Spooled || self.core.standing().is_none() {
            self.keep_copies(key);
        } else if record.logs == Logs::Safe {
            self.delete_copies(key);
        }
        if logs && record.logs == Logs::Leaving {
            self.sweeper.sweep_work(&record.directory);
            self.lingering.insert(key, record.directory);
        } else {
            self.spools.forget(key);
            self.sweeper.sweep(record.directory);
        }
    }

    /// Deletes the homes that were given up, once their tasks have ended.
    pub(super) fn sweep_homes(&mut self) {
        // Without its keeper the agent doesn't know what runs.
        let (Some(users), Some(_)) = (&mut self.users, &self.keeper) else {
            return;
        };
        for home in users
            .abandoned_homes(|user| self.records.values().any(|record| record.memo.user == user))
        {
            self.sweeper.sweep(home);
        }
    }

    /// Deletes the directories of attempts that this agent doesn't know.
    pub(super) fn sweep_leftovers(&self) {
        let names: std::collections::BTreeSet<String> = self
            .records
            .keys()
            .chain(self.lingering.keys())
            .map(Key::to_string)
            .collect();
        for parent in [
            self.config.state_dir.join("tasks"),
            self.config.scratch.clone(),
        ] {
            let Ok(entries) = std::fs::read_dir(&parent) else {
                continue;
            };
            // The list is complete before the first rename, whose result would otherwise be listed too.
            let entries: Vec<_> = entries.flatten().collect();
            for entry in entries {
                if entry
                    .file_name()
                    .to_str()
                    .is_some_and(|name| is_attempt(name) && !names.contains(name))
                {
                    self.sweeper.sweep_leftover(entry.path());
                }
            }
        }
    }
}

/// Whether a folder's name is that of an attempt; nothing else is ours to delete.
fn is_attempt(name: &str) -> bool {
    let parts: Vec<&str> = name.split('.').collect();
    parts.len() == 3
        && parts
            .iter()
            .all(|part| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit()))
}
