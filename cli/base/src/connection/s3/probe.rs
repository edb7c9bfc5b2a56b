//! The checks of `doctor --s3`: the requests that workers and coordinators send, with the same fallbacks.

mod requests;

use std::collections::BTreeSet;

use bytes::Bytes;

use self::requests::{Condition, ProbeError, Upload};
use super::{Location, Store};
use crate::view::finding::Finding;

/// The content of the small objects.
const CONTENT: &[u8] = b"0123456789";
/// S3's smallest size of a part other than the last.
const MIN_PART_BYTES: usize = 5 << 20;
/// An ETag that none of the objects has.
const STALE_ETAG: &str = "\"00000000000000000000000000000000\"";
/// The name of the object that [`Probe::sample`] returns.
const SAMPLE: &str = "sample";

/// Tries a store below a prefix of its own. Call [`Self::clean_up`] afterwards.
pub struct Probe<'a> {
    store: &'a Store,
    prefix: Location,
    /// The keys that may have been written.
    keys: BTreeSet<String>,
    open_uploads: Vec<Upload>,
}

impl<'a> Probe<'a> {
    /// A probe that writes only below a new prefix inside `parent`.
    pub fn new(store: &'a Store, parent: &Location) -> Self {
        Self {
            store,
            prefix: parent.join(&format!("millgrid-doctor-{}/", client::request_id())),
            keys: BTreeSet::new(),
            open_uploads: Vec::new(),
        }
    }

    /// Runs all checks. A check that needs what an earlier one has found missing is left out.
    pub async fn findings(&mut self) -> Vec<Finding> {
        let outputs = self.outputs().await;
        let has_outputs = outputs.is_ok();
        let lost = "jobs can't publish outputs";
        let mut findings = vec![required("S3 outputs", outputs, lost)];

        let empty = self.empty_output().await;
        findings.push(required(
            "S3 empty outputs",
            empty,
            "a job with an empty output fails",
        ));

        if has_outputs {
            findings.push(self.checksums().await);

            let copies = self.copies().await;
            let lost = "`--reuse` can't copy outputs, and `retry` can't keep earlier ones";
            findings.push(required("S3 copies", copies, lost));
        }

        findings.push(self.reads().await);
        let listing = self.listing().await;
        findings.push(required(
            "S3 listing",
            listing,
            "shipping, backups and inputs from a prefix fail",
        ));
        findings.push(self.conditional_writes().await);
        findings
    }

    /// A small object that exists once [`Self::findings`] has found nothing wrong.
    pub fn sample(&self) -> Location {
        self.prefix.join(SAMPLE)
    }

    /// The location for an object with this name. [`Self::clean_up`] deletes the object, even if a worker wrote it.
    pub fn reserve(&mut self, name: &str) -> Location {
        let location = self.prefix.join(name);
        self.keys.insert(location.key.clone());
        location
    }

    /// Aborts the open uploads and deletes the objects. Returns a finding only if something is left.
    pub async fn clean_up(self) -> Option<Finding> {
        let aborts = self.open_uploads.iter().map(|upload| self.abort(upload));
        let aborted = futures::future::join_all(aborts).await;
        let deletions = self.keys.iter().map(|key| self.delete(key));
        let deleted = futures::future::join_all(deletions).await;

        let error = aborted.into_iter().chain(deleted).find_map(Result::err)?;
        let advice = format!(
            "delete the objects and unfinished uploads below {}",
            self.prefix
        );
        Some(Finding::doubtful("S3 clean-up", error.to_string(), advice))
    }

    async fn outputs(&mut self) -> Result<&'static str, ProbeError> {
        let parts = [
            Bytes::from(vec![b'x'; MIN_PART_BYTES]),
            Bytes::from_static(CONTENT),
        ];
        self.publish("output", &parts).await?;

        self.check_read("output", None, None, &parts.concat())
            .await?;
        self.check_metadata("output").await?;
        Ok("an upload in two parts with CRC32C checksums was published and read")
    }

    async fn empty_output(&mut self) -> Result<&'static str, ProbeError> {
        let detail = match self.publish("empty", &[Bytes::new()]).await {
            Ok(()) => "an empty part was published",
            Err(error) if error.is_refusal() => {
                self.put("empty", b"", Condition::None).await?;
                "the store refuses an empty part, so workers use an empty PUT"
            }
            Err(error) => return Err(error),
        };

        self.check_read("empty", None, None, b"").await?;
        Ok(detail)
    }

    async fn checksums(&mut self) -> Finding {
        let name = "S3 checksums";
        let upload = match self.begin("damaged").await {
            Ok(upload) => upload,
            Err(error) => return failed(name, &error, "jobs can't publish outputs"),
        };

        let wrong_checksum = !crc32c::crc32c(CONTENT);
        let bytes = Bytes::from_static(CONTENT);
        match self.send_part(&upload, 1, &bytes, wrong_checksum).await {
            Ok(_) => Finding::doubtful(
                name,
                "the store ignores checksums, so it would keep an output that was damaged on the way",
                "reach the store over HTTPS, which detects such damage",
            ),
            Err(error) if error.is_refusal() => Finding::good(name, "a damaged part was refused"),
            Err(error) => failed(name, &error, "jobs can't publish outputs"),
        }
    }

    async fn copies(&mut self) -> Result<&'static str, ProbeError> {
        let parts = [Bytes::from_static(CONTENT)];
        self.publish("original", &parts).await?;
        let etag = self.check_read("original", None, None, CONTENT).await?;

        match self.copy("original", &etag, "copy", CONTENT).await {
            Ok(()) => {
                self.check_read("copy", None, None, CONTENT).await?;
                Ok("the store copies an output by itself")
            }
            Err(error) if error.is_refusal() => {
                self.check_read("original", None, Some(&etag), CONTENT)
                    .await?;
                Ok("the store refuses a conditional copy, so copies pass through the worker")
            }
            Err(error) => Err(error),
        }
    }

    async fn reads(&mut self) -> Finding {
        let name = "S3 reads";
        let lost = "inputs and stored logs can't be read";
        if let Err(error) = self.read_ranges().await {
            return failed(name, &error, lost);
        }

        match self
            .check_read(SAMPLE, None, Some(STALE_ETAG), CONTENT)
            .await
        {
            Ok(_) => Finding::doubtful(
                name,
                "the store ignores If-Match, so a task may get a mix of two versions of an input",
                "don't overwrite an object while jobs read it",
            ),
            Err(error) if error.is_failed_condition() => {
                Finding::good(name, "ranges and conditional reads work")
            }
            Err(error) => failed(name, &error, lost),
        }
    }

    async fn read_ranges(&mut self) -> Result<(), ProbeError> {
        let etag = self.put(SAMPLE, CONTENT, Condition::None).await?;
        self.check_read(SAMPLE, Some("bytes=2-4"), Some(&etag), &CONTENT[2..=4])
            .await?;

        // A bundle of logs is read from its end, without knowing its size.
        self.check_read(SAMPLE, Some("bytes=-4"), None, &CONTENT[6..])
            .await?;
        self.check_read(SAMPLE, Some("bytes=-65536"), None, CONTENT)
            .await?;
        Ok(())
    }

    async fn listing(&mut self) -> Result<&'static str, ProbeError> {
        self.put("listed", CONTENT, Condition::None).await?;
        self.check_listed("listed").await?;
        Ok("a new object is listed at once")
    }

    async fn conditional_writes(&mut self) -> Finding {
        let name = "S3 conditional writes";
        match self.enforces_conditions().await {
            Ok(true) => Finding::good(name, "a write with a false condition was refused"),
            Ok(false) => Finding::doubtful(
                name,
                "the store ignores conditional writes, so two clusters that start or are restored at once \
                 can both accept jobs for some seconds, and one then loses them",
                "give each grid its own `grid_prefix`, and run one `restore` or `recover` at a time",
            ),
            Err(error) => failed(name, &error, "coordinators can't claim `grid_prefix`"),
        }
    }

    /// Whether the store refuses writes whose condition is false. Fails if it refuses one whose condition is true.
    async fn enforces_conditions(&mut self) -> Result<bool, ProbeError> {
        let etag = self.put("lock", CONTENT, Condition::IfAbsent).await?;
        self.put("lock", CONTENT, Condition::IfMatch(&etag)).await?;

        for condition in [Condition::IfAbsent, Condition::IfMatch(STALE_ETAG)] {
            match self.put("lock", CONTENT, condition).await {
                Ok(_) => return Ok(false),
                Err(error) if error.is_failed_condition() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }
}

/// The finding of a check that jobs depend on. `lost` says what doesn't work if it has failed.
fn required(name: &str, result: Result<&str, ProbeError>, lost: &str) -> Finding {
    match result {
        Ok(detail) => Finding::good(name, detail),
        Err(error) => failed(name, &error, lost),
    }
}

fn failed(name: &str, error: &ProbeError, lost: &str) -> Finding {
    // Workers and coordinators have other credentials than this machine.
    if error.is_denial() {
        let advice = "run this check with credentials that may send this request";
        return Finding::doubtful(name, format!("not checked: {error}"), advice);
    }

    let advice = "check the store's log and any proxy before it; if it lacks this request, use another store";
    Finding::wrong(name, format!("{lost}: {error}"), advice)
}
