//! A grid that begins with the state of another one: out of a backup, or of what is left on one disk.
//!
//! The result is a new cluster with fresh ids and this coordinator as its first member; the other old members may join
//! under their names. It takes over the claim on S3, which tells any survivors of the old cluster to stop.

use std::{
    collections::BTreeMap,
    fmt,
    time::{Duration, SystemTime},
};

use coordinator_core::replay;
use futures::{StreamExt, TryStreamExt, future::join_all, stream};
use proto::v1::Member;
use replication::{DataDirectory, Failure, Founding, LogSettings};
use scheduler::{Given, Interrupted, Segment, State};
use tonic::transport::ClientTlsConfig;

use crate::{
    auth::tls,
    backup::{self, Manifest},
    bucket::{Bucket, Patience, Trouble},
    clock,
    cluster::{
        member::{HISTORY, ask_who, draw_cluster_id, draw_id},
        prefix_lock::{self, Claim, MemberAddress},
    },
    config::{Config, Invalid},
    exit::Exit,
    history::{Expected, Files},
    threads::snapshots,
};

/// Segments that are fetched at one time.
const AT_ONCE: usize = 8;

/// The failure of a restore or recovery. It changes nothing, so the command can be repeated.
#[derive(Debug, thiserror::Error)]
pub enum NotBegun {
    /// An argument or a precondition is wrong.
    #[error("{0}")]
    Refused(String),
    /// An S3 request failed.
    #[error("{place}: {trouble}")]
    Bucket {
        /// The location that was to be read or written.
        place: String,
        /// The request's error.
        trouble: Trouble,
    },
    /// The local disk failed.
    #[error(transparent)]
    Disk(#[from] Failure),
    /// The configuration is invalid.
    #[error(transparent)]
    Configuration(#[from] Invalid),
}

impl NotBegun {
    /// The exit status for this error.
    pub fn exit(&self) -> Exit {
        match self {
            NotBegun::Disk(failure) => Exit::of(failure),
            NotBegun::Configuration(_) => Exit::Configuration,
            NotBegun::Refused(_) | NotBegun::Bucket { .. } => Exit::Failed,
        }
    }
}

/// The summary of a restore or recovery, for display.
#[derive(Debug, Default)]
pub struct Begun {
    source: String,
    /// The time of the last known entry, in milliseconds since the Unix epoch.
    last_ms: i64,
    jobs: u64,
    interrupted: Interrupted,
    /// Segments of the history that nobody has.
    lost: Vec<u32>,
    segments: usize,
    awaited: Vec<String>,
    first: String,
}

impl fmt::Display for Begun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Begun { source, jobs, interrupted, lost, segments, first, .. } = self;
        let last = SystemTime::UNIX_EPOCH + Duration::from_millis(self.last_ms.max(0) as u64);
        let ago = humantime::format_duration(Duration::from_secs(last.elapsed().unwrap_or_default().as_secs()));
        let last = humantime::format_rfc3339_seconds(last);
        writeln!(f, "a new grid begins with {source}")?;
        writeln!(f, "  its last entry is of {last}, {ago} ago: whatever was accepted later is lost")?;
        writeln!(
            f,
            "  jobs that have not ended: {jobs}; tasks that were running, and run again: {}",
            interrupted.again
        )?;
        if interrupted.at_most_once > 0 {
            let failed = interrupted.at_most_once;
            writeln!(f, "  tasks that must not start twice, and may have: {failed}; they have failed (worker_lost)")?;
        }
        if !lost.is_empty() {
            let missing = lost.len();
            writeln!(
                f,
                "  lost segments of the history: {missing} of {segments}; jobs in them can't be shown any more"
            )?;
        }
        writeln!(f, "next:")?;
        writeln!(f, "  start {first} as always; it is a grid of one")?;
        if !self.awaited.is_empty() {
            let names = listed(&self.awaited);
            writeln!(f, "  start {names} with empty data directories, and `join` if `grid_prefix` isn't set")?;
        }
        write!(f, "  whoever used the old grid says `millgrid cluster accept` once")
    }
}

/// Joins names as in "a, b and c".
fn listed(names: &[String]) -> String {
    match names {
        [rest @ .., last] if !rest.is_empty() => format!("{} and {last}", rest.join(", ")),
        names => names.concat(),
    }
}

/// Begins a grid with the state of a backup.
pub async fn restore(config: &Config, from: &str) -> Result<Begun, NotBegun> {
    let tls = tls::load(config)?.client();
    let directory = DataDirectory::open(&config.data_dir, &config.name, draw_id())?;
    if let Some(record) = directory.bootstrap_record() {
        let (path, cluster) = (config.data_dir.display(), &record.cluster_id);
        return Err(NotBegun::Refused(format!(
            "{path} holds a member of cluster {cluster}: move it away, or name an empty `data_dir`"
        )));
    }
    let (bucket, name) = locate(config, from).await?;
    let trouble = |place: &str| {
        let place = bucket.url(place);
        move |trouble| NotBegun::Bucket { place, trouble }
    };
    let place = format!("backups/{name}");
    let manifest = match backup::read(&bucket, &name).await {
        Err(Trouble::Absent) => {
            let (url, folder) = (bucket.url(&place), bucket.url("backups/"));
            let hint = "`latest` is the newest one, and `millgrid cluster backup ls` shows all of a grid that runs";
            return Err(NotBegun::Refused(format!("--from: there is no {url}; {hint}, as does a listing of {folder}")));
        }
        manifest => manifest.map_err(trouble(&place))?,
    };
    let mut content = Vec::with_capacity(manifest.state_bytes.min(1 << 32) as usize);
    for hash in &manifest.state {
        let key = manifest.piece_key(hash);
        let piece = bucket.get(&key).await.map_err(trouble(&key))?.bytes;
        if *hash != blake3::hash(&piece).to_string() {
            return Err(NotBegun::Refused(format!("{} was altered; take another backup", bucket.url(&key))));
        }
        content.extend_from_slice(&piece);
    }
    let unreadable = |why| NotBegun::Refused(format!("the state of the backup can't be read: {why}"));
    let state = snapshots::decode(&content.into()).map_err(unreadable)?;
    let files = Files::open(&config.data_dir.join(HISTORY), None)?;
    let lost = fetch_history(&bucket, &manifest, &state, &files).await?;
    let source = format!("{}, made by cluster {}", bucket.url(&manifest.key()), manifest.cluster_id);
    let members: Vec<Member> = manifest.members.iter().cloned().map(Member::from).collect();
    let founding = founding(config, &members, manifest.index, manifest.term);
    begin(config, &tls, directory, state, founding, Begun { source, lost, ..Begun::default() }).await
}

/// Begins a grid with what one of its disks holds: the last snapshot, and all of the log behind it.
pub async fn recover(config: &Config) -> Result<Begun, NotBegun> {
    let tls = tls::load(config)?.client();
    let directory = DataDirectory::open(&config.data_dir, &config.name, draw_id())?;
    let path = config.data_dir.display().to_string();
    let Some(record) = directory.bootstrap_record().cloned() else {
        return Err(NotBegun::Refused(format!("{path} was never a member's: there is nothing to recover")));
    };
    let (log, files, recovered) = directory.recover(LogSettings::default())?;
    drop(log);
    let me = directory.identity().member_id;
    let members = recovered.configuration.members.clone();
    let votes = |member: &&Member| recovered.configuration.voters.contains(&member.id);
    refuse_living(&record.cluster_id, Some(me), &members.iter().filter(votes).cloned().collect::<Vec<_>>(), &tls)
        .await?;
    let unreadable = |why: String| NotBegun::Refused(format!("what {path} holds can't be read: {why}"));
    let files = std::sync::Mutex::new(files);
    let mut state = match &recovered.snapshot {
        Some(metadata) => snapshots::load(&files, metadata).map_err(|why| unreadable(why.to_string()))?,
        None => State::new(),
    };
    drop(files);
    let history = Files::open(&config.data_dir.join(HISTORY), None)?;
    let behind = recovered.snapshot.as_ref().map_or(0, |snapshot| snapshot.index);
    // Entries that this disk doesn't know to be committed may have been acknowledged all the same.
    for (index, data) in recovered.data_behind(behind) {
        for (number, segment) in replay(&mut state, index, data).map_err(&unreadable)? {
            history.store(number, &segment)?;
        }
    }
    if state.rules_version() > config.newest_rules {
        let rules = state.rules_version();
        return Err(NotBegun::Refused(format!(
            "the grid follows rules {rules}: take the release that it had, or a newer one"
        )));
    }
    let is_lost = |(number, segment): &(u32, &Segment)| !history.has(*number, &Expected::from(*segment));
    let lost = (1..).zip(state.segments()).filter(is_lost).map(|(number, _)| number).collect();
    let source = format!("what {path} held of cluster {}, which is in its folder `former` now", record.cluster_id);
    let founding = founding(config, &members, recovered.last_index().max(1), recovered.hard_state.term);
    begin(config, &tls, directory, state, founding, Begun { source, lost, ..Begun::default() }).await
}

/// Refuses if a majority of the old cluster is alive, counting the disk `own`: a successor would stop it needlessly.
async fn refuse_living(
    cluster_id: &str,
    own: Option<u64>,
    members: &[Member],
    tls: &ClientTlsConfig,
) -> Result<(), NotBegun> {
    let asked = members.iter().filter(|member| own != Some(member.id)).map(|member| ask_who(&member.address, tls));
    let answers = join_all(asked).await.into_iter().flatten();
    let living: BTreeMap<String, usize> =
        answers.filter(|one| one.cluster_id == cluster_id).map(|one| (one.name, one.members.len())).collect();
    // Live members know the current number of members best.
    let of = living.values().copied().max().unwrap_or(members.len());
    if living.len() + usize::from(own.is_some()) <= of / 2 {
        return Ok(());
    }
    let names = listed(&living.into_keys().collect::<Vec<_>>());
    Err(NotBegun::Refused(match (own, names.as_str()) {
        (Some(_), "") => {
            "this coordinator is the only one of its grid, and has all of it: start it as always".to_owned()
        }
        (Some(_), names) => {
            format!("{names} of the same grid answer, and with this one they are a majority: start it as always")
        }
        (None, names) => format!(
            "{names} of cluster {cluster_id} answer, which would end: stop them first, or give the new grid another `grid_prefix`"
        ),
    }))
}

/// The bucket and the name of the backup that was meant.
async fn locate(config: &Config, from: &str) -> Result<(Bucket, String), NotBegun> {
    let (prefix, name) = match from.rsplit_once("/backups/") {
        Some((prefix, name)) if prefix.starts_with("s3://") => (format!("{prefix}/"), name),
        None if !from.contains('/') && !config.grid_prefix.is_empty() => (config.grid_prefix.clone(), from),
        _ => {
            let hint = "write `latest`, with `grid_prefix` in the configuration, or s3://BUCKET/PREFIX/backups/ID";
            return Err(NotBegun::Refused(format!("--from: `{from}` names no backup; {hint}")));
        }
    };
    let bucket = Bucket::at(&prefix, config, Patience::Background);
    if name != "latest" {
        return Ok((bucket, name.to_owned()));
    }
    let place = bucket.url("backups/");
    let failed = |trouble| NotBegun::Bucket { place: place.clone(), trouble };
    let all = backup::list(&bucket).await.map_err(failed)?;
    // The claiming cluster's backups come first: a survivor of a replaced cluster may have made a later one.
    let living = Claim::read(&bucket).await.map_err(failed)?.map(|claim| claim.cluster_id);
    let one = all.iter().find(|one| living.as_ref().is_some_and(|living| *living == one.cluster_id)).or(all.first());
    // The log index decides which backup is the newest, since clocks may differ.
    let of_it = all.iter().filter(|other| one.is_some_and(|one| one.cluster_id == other.cluster_id));
    let newest = of_it.max_by_key(|backup| backup.index);
    let newest = newest.ok_or_else(|| NotBegun::Refused(format!("there is no backup below {place}")))?;
    let name = newest.key().rsplit('/').next().unwrap_or_default().to_owned();
    Ok((bucket, name))
}

/// Fetches all segments that the state refers to. Returns the numbers of the missing or damaged ones.
async fn fetch_history(
    bucket: &Bucket,
    manifest: &Manifest,
    state: &State,
    files: &Files,
) -> Result<Vec<u32>, NotBegun> {
    let fetch = |(number, expected): (u32, Expected)| async move {
        if files.has(number, &expected) {
            return Ok(None);
        }
        let key = manifest.segment_key(number);
        let file = match bucket.get(&key).await {
            Err(Trouble::Absent) => return Ok(Some(number)),
            file => file.map_err(|trouble| NotBegun::Bucket { place: bucket.url(&key), trouble })?.bytes,
        };
        Ok(files.store_copy(number, &file, &expected)?.is_err().then_some(number))
    };
    let wanted: Vec<(u32, Expected)> = (1..).zip(state.segments().iter().map(Expected::from)).collect();
    stream::iter(wanted).map(fetch).buffered(AT_ONCE).try_filter_map(|lost| async move { Ok(lost) }).try_collect().await
}

/// A cluster with this coordinator as its only member; the others of the old one are awaited.
fn founding(config: &Config, members: &[Member], index: u64, term: u64) -> Founding {
    let first = Member {
        id: draw_id(),
        name: config.name.clone(),
        address: config.address.clone(),
        peer_address: config.peer_address.clone(),
        zone: config.zone.clone(),
        ..Member::default()
    };
    let others = members.iter().filter(|member| member.name != config.name);
    let mut awaited: Vec<Member> = others.map(|member| Member { id: draw_id(), ..member.clone() }).collect();
    awaited.sort_by(|left, right| left.name.cmp(&right.name));
    Founding { cluster_id: draw_cluster_id(), first, awaited, index, term }
}

/// Founds the new cluster on this disk and takes over the claim on S3. All checks come before the takeover.
async fn begin(
    config: &Config,
    tls: &ClientTlsConfig,
    directory: DataDirectory,
    mut state: State,
    founding: Founding,
    begun: Begun,
) -> Result<Begun, NotBegun> {
    let bucket = Bucket::new(config, Patience::Background);
    let failed = |trouble| NotBegun::Bucket { place: bucket.url("cluster"), trouble };
    let present = if bucket.is_set() { Claim::read(&bucket).await.map_err(failed)? } else { None };
    if let Some(present) = &present {
        let places = present.members.iter().cloned().chain(MemberAddress::read_all(&bucket).await.map_err(failed)?);
        let members: Vec<Member> = places.map(Member::from).collect();
        refuse_living(&present.cluster_id, None, &members, tls).await?;
        eprintln!("looking for a leader of cluster {} ...", present.cluster_id);
        if prefix_lock::beats(&bucket, prefix_lock::look(config) * 5 / 2).await.map_err(failed)? {
            return Err(NotBegun::Refused(format!(
                "cluster {} lives, though it can't be reached from here, and would end: its leader writes to {}. Stop it first, or \
                 give the new grid another `grid_prefix`",
                present.cluster_id,
                bucket.url(prefix_lock::LEADS)
            )));
        }
    }
    let files = Files::open(&config.data_dir.join(HISTORY), None)?;
    for number in &begun.lost {
        files.store(*number, &state.lose_segment(*number))?;
    }
    let (jobs, sessions) = present.map_or((0, 0), |present| (present.first_job, present.first_session));
    let last_ms = state.wall_ms();
    let interrupted = state.begin_anew(clock::wall_ms(), Given { jobs, sessions });
    directory.prepare(&founding, snapshots::encode(&state))?;
    let given = state.given();
    let claim = Claim::new(&founding.cluster_id, std::slice::from_ref(&founding.first));
    let claim = Claim { first_job: given.jobs + 1, first_session: given.sessions + 1, ..claim };
    if bucket.is_set() {
        claim.take(&bucket).await.map_err(failed)?;
    }
    directory.found()?;
    Ok(Begun {
        last_ms,
        jobs: state.backlog().unended_jobs,
        interrupted,
        segments: state.segments().len(),
        awaited: founding.awaited.into_iter().map(|member| member.name).collect(),
        first: founding.first.name,
        ..begun
    })
}
