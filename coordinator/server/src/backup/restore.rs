//! Disaster recovery: creates a new cluster from a backup (`restore`) or from one surviving disk (`recover`).
//!
//! The result is a new cluster with fresh ids and this coordinator as its first member; the other old members may join
//! under their names. It takes over the claim on S3, which tells any survivors of the old cluster to stop.

mod checks;
mod summary;

use std::collections::BTreeMap;

use coordinator_core::replay;
use futures::{StreamExt, TryStreamExt, stream};
use proto::v1::Member;
use replication::{DataDirectory, LogSettings, NewCluster, ReplicaError};
use scheduler::{HighestIds, Interrupted, Panic, PanicGuard, Segment, State};
use tonic::transport::ClientTlsConfig;

use self::checks::{Position, Predecessor, newer_backups, refuse_living};
pub use self::summary::RestoreSummary;
use crate::{
    auth::tls,
    backup::{self, Manifest},
    bucket::{Bucket, BucketError, TimeoutProfile},
    clock,
    cluster::{
        member::{HISTORY, draw_cluster_id, draw_id},
        prefix_lock::{self, Claim},
    },
    config::{Config, InvalidConfigError},
    exit::Exit,
    history::{Expected, Files},
    panics,
    threads::snapshots,
};

/// Segments that are fetched at one time.
const MAX_CONCURRENT_FETCHES: usize = 8;

/// The most skipped backups that a claim remembers.
const MAX_SKIPPED_BACKUPS: usize = 16;

/// The failure of a restore or recovery. It changes nothing, so the command can be repeated.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// An argument or a precondition is wrong.
    #[error("{0}")]
    Refused(String),
    /// An S3 request failed.
    #[error("{place}: {trouble}")]
    Bucket {
        /// The location that was to be read or written.
        place: String,
        /// The request's error.
        trouble: BucketError,
    },
    /// The local disk failed.
    #[error(transparent)]
    Disk(#[from] ReplicaError),
    /// The configuration is invalid.
    #[error(transparent)]
    Configuration(#[from] InvalidConfigError),
    /// The rules panicked on an entry or a job.
    #[error("{0}. To go on without its cause, set `{setting}` and run this command again", setting = panics::setting(.0))]
    Panicked(Panic),
}

impl RestoreError {
    /// The exit status for this error.
    pub fn exit(&self) -> Exit {
        match self {
            RestoreError::Disk(failure) => Exit::of(failure),
            RestoreError::Configuration(_) => Exit::Configuration,
            RestoreError::Panicked(_) => Exit::Panicked,
            RestoreError::Refused(_) | RestoreError::Bucket { .. } => Exit::Failed,
        }
    }
}

/// Begins a grid with the state of a backup.
pub async fn restore(config: &Config, from: &str) -> Result<RestoreSummary, RestoreError> {
    let tls = tls::load(config)?.client();
    let directory = DataDirectory::open(&config.data_dir, &config.name, draw_id())?;
    if let Some(record) = directory.bootstrap_record() {
        let path = config.data_dir.display();
        let cluster = &record.cluster_id;
        return Err(RestoreError::Refused(format!(
            "{path} holds a member of cluster {cluster}: move it away, or set `data_dir` to an empty directory"
        )));
    }
    let (bucket, name) = locate(config, from).await?;
    let trouble = |place: &str| {
        let place = bucket.url(place);
        move |trouble| RestoreError::Bucket { place, trouble }
    };
    let place = format!("backups/{name}");
    let manifest = match backup::read(&bucket, &name).await {
        Err(BucketError::Absent) => {
            let url = bucket.url(&place);
            let folder = bucket.url("backups/");
            let hint = "use `latest`, or a name from `millgrid cluster backup ls`";
            return Err(RestoreError::Refused(format!(
                "--from: {url} doesn't exist; {hint} or from a listing of {folder}"
            )));
        }
        manifest => manifest.map_err(trouble(&place))?,
    };
    let mut content = Vec::with_capacity(manifest.state_bytes.min(1 << 32) as usize);
    for hash in &manifest.state {
        let key = manifest.piece_key(hash);
        let piece = bucket.get(&key).await.map_err(trouble(&key))?.bytes;
        if *hash != blake3::hash(&piece).to_string() {
            return Err(RestoreError::Refused(format!(
                "{} is corrupt; restore another backup",
                bucket.url(&key)
            )));
        }
        content.extend_from_slice(&piece);
    }
    let unreadable =
        |why| RestoreError::Refused(format!("the state of the backup can't be read: {why}"));
    let state = snapshots::decode(&content.into()).map_err(unreadable)?;
    let files = Files::open(&config.data_dir.join(HISTORY), None)?;
    let lost = fetch_history(&bucket, &manifest, &state, &files).await?;
    let source = format!(
        "{}, made by cluster {}",
        bucket.url(&manifest.key()),
        manifest.cluster_id
    );
    let members: Vec<Member> = manifest.members.iter().cloned().map(Member::from).collect();
    // The claim's list is passed on, so that `latest` never hides what an earlier recovery left behind.
    let position = Position {
        cluster_id: &manifest.cluster_id,
        index: manifest.index,
        term: manifest.term,
    };
    let mut skipped = newer_backups(&bucket, &position)
        .await
        .map_err(trouble("backups/"))?;
    add_skipped_before(&bucket, &mut skipped)
        .await
        .map_err(trouble("cluster"))?;
    skipped.retain(|url| *url != bucket.url(&manifest.key()));
    let founding = founding(config, &members, manifest.index, manifest.term);
    begin(
        config,
        &tls,
        directory,
        state,
        founding,
        &manifest.cluster_id,
        RestoreSummary {
            source,
            lost,
            skipped,
            ..RestoreSummary::default()
        },
    )
    .await
}

/// Begins a grid with what one of its disks holds: the last snapshot, and all of the log behind it.
///
/// Refuses if a backup has writes that the disk lacks, or if that can't be ruled out, unless `ignore_newer_backup` is set.
pub async fn recover(
    config: &Config,
    ignore_newer_backup: bool,
) -> Result<RestoreSummary, RestoreError> {
    let tls = tls::load(config)?.client();
    let directory = DataDirectory::open(&config.data_dir, &config.name, draw_id())?;
    let path = config.data_dir.display().to_string();
    let Some(record) = directory.bootstrap_record().cloned() else {
        return Err(RestoreError::Refused(format!(
            "{path} holds no coordinator's data; run `recover` on a coordinator that still has its disk, or if none \
             has, `restore --from latest`"
        )));
    };
    let (log, files, recovered) = directory.recover(LogSettings::default())?;
    drop(log);
    let me = directory.identity().member_id;
    let (members, voters) = recovered.newest_members();
    let voters: Vec<Member> = members
        .iter()
        .filter(|member| voters.contains(&member.id))
        .cloned()
        .collect();
    refuse_living(&record.cluster_id, Some(me), &voters, &tls).await?;
    let index = recovered.last_index();
    let position = Position {
        cluster_id: &record.cluster_id,
        index,
        term: recovered.term(index).unwrap_or_default(),
    };
    let skipped = compare_with_backups(config, &position, ignore_newer_backup).await?;
    let unreadable =
        |why: String| RestoreError::Refused(format!("what {path} holds can't be read: {why}"));
    let files = std::sync::Mutex::new(files);
    let mut state = match &recovered.snapshot {
        Some(metadata) => {
            snapshots::load(&files, metadata).map_err(|why| unreadable(why.to_string()))?
        }
        None => State::new(),
    };
    drop(files);
    let history = Files::open(&config.data_dir.join(HISTORY), None)?;
    let behind = recovered
        .snapshot
        .as_ref()
        .map_or(0, |snapshot| snapshot.index);
    let mut guard = PanicGuard::new(config.skip_panics_from);
    // Entries that this disk doesn't know to be committed may have been acknowledged all the same.
    for (index, data) in recovered.data_behind(behind) {
        let replayed = panics::catch(|| replay(&mut state, &mut guard, index, data))
            .map_err(RestoreError::Panicked)?;
        for (number, segment) in replayed.map_err(&unreadable)? {
            history.store(number, &segment)?;
        }
    }
    if state.rules_version() > config.newest_rules {
        let rules = state.rules_version();
        return Err(RestoreError::Refused(format!(
            "the grid uses rules version {rules}; run the release that it used, or a newer one"
        )));
    }
    let is_lost =
        |(number, segment): &(u32, &Segment)| !history.has(*number, &Expected::from(*segment));
    let lost = (1..)
        .zip(state.segments())
        .filter(is_lost)
        .map(|(number, _)| number)
        .collect();
    let source = format!(
        "the data of cluster {} in {path}; the old files are in its subdirectory `former`",
        record.cluster_id
    );
    let founding = founding(
        config,
        &members,
        recovered.last_index().max(1),
        recovered.hard_state.term,
    );
    begin(
        config,
        &tls,
        directory,
        state,
        founding,
        &record.cluster_id,
        RestoreSummary {
            source,
            lost,
            skipped,
            panics: guard.take_reports(),
            ..RestoreSummary::default()
        },
    )
    .await
}

/// Refuses a disk that is behind a backup, unless told to ignore that. Returns the backups that the new cluster lacks.
async fn compare_with_backups(
    config: &Config,
    disk: &Position<'_>,
    ignore: bool,
) -> Result<Vec<String>, RestoreError> {
    let bucket = Bucket::new(config, TimeoutProfile::Caller);
    let mut skipped = match newer_backups(&bucket, disk).await {
        Ok(newer) => newer,
        Err(_) if ignore => Vec::new(),
        Err(trouble) => {
            return Err(RestoreError::Refused(format!(
                "can't check {} for a backup that is newer than this disk: {trouble}; fix the access to S3, or pass \
                 --ignore-newer-backup",
                bucket.url("backups/")
            )));
        }
    };
    if let Some(newer) = skipped.first().filter(|_| !ignore) {
        return Err(RestoreError::Refused(format!(
            "the backup {newer} has writes that this disk lacks; move {} away and run `millgrid-coordinator restore \
             --from {newer}`, or pass --ignore-newer-backup to lose those writes",
            config.data_dir.display()
        )));
    }
    if bucket.is_set() {
        let failed = |trouble| RestoreError::Bucket {
            place: bucket.url("cluster"),
            trouble,
        };
        add_skipped_before(&bucket, &mut skipped)
            .await
            .map_err(failed)?;
    }
    Ok(skipped)
}

/// Adds the backups that earlier recoveries skipped.
async fn add_skipped_before(bucket: &Bucket, skipped: &mut Vec<String>) -> Result<(), BucketError> {
    for url in Claim::read(bucket)
        .await?
        .into_iter()
        .flat_map(|claim| claim.skipped_backups)
    {
        if !skipped.contains(&url) && skipped.len() < MAX_SKIPPED_BACKUPS {
            skipped.push(url);
        }
    }
    Ok(())
}

/// The bucket and the name of the backup that was meant.
async fn locate(config: &Config, from: &str) -> Result<(Bucket, String), RestoreError> {
    let (prefix, name) = match from.rsplit_once("/backups/") {
        Some((prefix, name)) if prefix.starts_with("s3://") => (format!("{prefix}/"), name),
        None if !from.contains('/') && !config.grid_prefix.is_empty() => {
            (config.grid_prefix.clone(), from)
        }
        _ => {
            let hint = "write `latest`, with `grid_prefix` in the configuration, or s3://BUCKET/PREFIX/backups/ID";
            return Err(RestoreError::Refused(format!(
                "--from: `{from}` is not a backup; {hint}"
            )));
        }
    };
    let bucket = Bucket::at(&prefix, config, TimeoutProfile::Background);
    if name != "latest" {
        return Ok((bucket, name.to_owned()));
    }
    let place = bucket.url("backups/");
    let failed = |trouble| RestoreError::Bucket {
        place: place.clone(),
        trouble,
    };
    let all = backup::list(&bucket).await.map_err(failed)?;
    // The claiming cluster's backups come first: a survivor of a replaced cluster may have made a later one.
    let living = Claim::read(&bucket)
        .await
        .map_err(failed)?
        .map(|claim| claim.cluster_id);
    let one = all
        .iter()
        .find(|one| {
            living
                .as_ref()
                .is_some_and(|living| *living == one.cluster_id)
        })
        .or(all.first());
    // The log index decides which backup is the newest, since clocks may differ.
    let of_it = all
        .iter()
        .filter(|other| one.is_some_and(|one| one.cluster_id == other.cluster_id));
    let newest = of_it.max_by_key(|backup| backup.index);
    let newest =
        newest.ok_or_else(|| RestoreError::Refused(format!("there is no backup below {place}")))?;
    let name = newest
        .key()
        .rsplit('/')
        .next()
        .unwrap_or_default()
        .to_owned();
    Ok((bucket, name))
}

/// Fetches all segments that the state refers to. Returns the numbers of the missing or damaged ones.
async fn fetch_history(
    bucket: &Bucket,
    manifest: &Manifest,
    state: &State,
    files: &Files,
) -> Result<Vec<u32>, RestoreError> {
    let fetch = |(number, expected): (u32, Expected)| async move {
        if files.has(number, &expected) {
            return Ok(None);
        }
        let key = manifest.segment_key(number);
        let file = match bucket.get(&key).await {
            Err(BucketError::Absent) => return Ok(Some(number)),
            file => {
                file.map_err(|trouble| RestoreError::Bucket {
                    place: bucket.url(&key),
                    trouble,
                })?
                .bytes
            }
        };
        Ok(files
            .store_copy(number, &file, &expected)?
            .is_err()
            .then_some(number))
    };
    let wanted: Vec<(u32, Expected)> = (1..)
        .zip(state.segments().iter().map(Expected::from))
        .collect();
    stream::iter(wanted)
        .map(fetch)
        .buffered(MAX_CONCURRENT_FETCHES)
        .try_filter_map(|lost| async move { Ok(lost) })
        .try_collect()
        .await
}

/// A cluster with this coordinator as its only member; the others of the old one are awaited.
fn founding(config: &Config, members: &[Member], index: u64, term: u64) -> NewCluster {
    let first = Member {
        id: draw_id(),
        name: config.name.clone(),
        address: config.address.clone(),
        peer_address: config.peer_address.clone(),
        zone: config.zone.clone(),
        ..Member::default()
    };
    let others = members.iter().filter(|member| member.name != config.name);
    // During a replacement two disks share a name, and the newcomer is listed last.
    let by_name: BTreeMap<&str, &Member> = others
        .map(|member| (member.name.as_str(), member))
        .collect();
    let awaited = by_name
        .into_values()
        .map(|member| Member {
            id: draw_id(),
            ..member.clone()
        })
        .collect();
    NewCluster {
        cluster_id: draw_cluster_id(),
        first,
        awaited,
        index,
        term,
    }
}

/// Turns the old grid's state into the new grid's. That ends all running attempts, which may panic as it did there.
fn reset(
    state: &mut State,
    guard: &mut PanicGuard,
    given: HighestIds,
) -> Result<Interrupted, Panic> {
    let wall_ms = clock::wall_ms();
    let reset = |state: &mut State| state.reset_for_new_grid(wall_ms, given);

    panics::catch(|| guard.change(state, "the end of the old cluster's attempts", reset))?
}

/// Founds the new cluster on this disk and takes over the claim on S3. All checks come before the takeover.
async fn begin(
    config: &Config,
    tls: &ClientTlsConfig,
    directory: DataDirectory,
    mut state: State,
    founding: NewCluster,
    source_cluster: &str,
    mut begun: RestoreSummary,
) -> Result<RestoreSummary, RestoreError> {
    let bucket = Bucket::new(config, TimeoutProfile::Background);
    let failed = |trouble| RestoreError::Bucket {
        place: bucket.url("cluster"),
        trouble,
    };
    let present = if bucket.is_set() {
        Claim::read(&bucket).await.map_err(failed)?
    } else {
        None
    };
    let predecessor = match &present {
        Some(present) => {
            Some(Predecessor::watch(&bucket, tls, present, prefix_lock::silence(config)).await?)
        }
        None => None,
    };
    let files = Files::open(&config.data_dir.join(HISTORY), None)?;
    for number in &begun.lost {
        files.store(*number, &state.lose_segment(*number))?;
    }
    let former_clusters = Claim::lineage(present.as_ref(), source_cluster);
    let (jobs, sessions) =
        present.map_or((0, 0), |present| (present.first_job, present.first_session));
    let last_ms = state.wall_ms();
    let mut guard = PanicGuard::new(config.skip_panics_from);
    let interrupted = reset(&mut state, &mut guard, HighestIds { jobs, sessions })
        .map_err(RestoreError::Panicked)?;
    begun.panics.extend(guard.take_reports());
    directory.prepare(&founding, snapshots::encode(&state))?;
    let given = state.given();
    let claim = Claim::new(&founding.cluster_id, std::slice::from_ref(&founding.first));
    let claim = Claim {
        first_job: given.jobs + 1,
        first_session: given.sessions + 1,
        skipped_backups: begun.skipped.clone(),
        former_clusters,
        ..claim
    };
    // The old cluster may have come back while the directory was being written.
    if let Some(predecessor) = &predecessor {
        predecessor.check().await?;
    }
    if bucket.is_set() {
        claim.take(&bucket).await.map_err(failed)?;
    }
    directory.found()?;
    Ok(RestoreSummary {
        last_ms,
        jobs: state.backlog().unended_jobs,
        interrupted,
        segments: state.segments().len(),
        awaited: founding
            .awaited
            .into_iter()
            .map(|member| member.name)
            .collect(),
        first: founding.first.name,
        ..begun
    })
}
