//! The notice that this machine is about to be taken back.
//!
//! The notice is a file, `STATE_DIR/spot-notice.json`, in the words in which EC2's instance metadata announces a
//! reclaim (docs.aws.amazon.com/AWSEC2/latest/UserGuide/spot-instance-termination-notices.html,
//! `spot/instance-action`): `{"action": "terminate", "time": "2026-11-22T18:40:00Z"}`. Whoever learns of it puts it
//! there, under another name first, and an agent that is restarted meanwhile finds it.
//!
//! Once the worker has nothing left it says so in `STATE_DIR/spot-notice.done`: a machine that may wait needn't do so any
//! longer.

use std::{fs, io, path::Path, thread, time::SystemTime};

use aws_smithy_types::{DateTime, date_time::Format};
use rustix::fs::inotify;
use serde::Deserialize;

use crate::files;

const FILE: &str = "spot-notice.json";
const DONE: &str = "spot-notice.done";
/// The buffer size for inotify events, whose content is ignored.
const CHANGES: usize = 4 << 10;

/// The content of the notice file. All of AWS's actions (`hibernate`, `stop`, `terminate`) end what runs.
#[derive(Debug, Deserialize)]
struct InstanceAction {
    time: String,
}

/// Tells the core loop of a notice that is there, and of each that comes. The thread sleeps until a file in the
/// directory itself has changed, which is seldom; it ends with the core loop, or with the process.
/// `notify` gets the machine's termination time, and returns whether the loop still listens.
pub fn watch(state_dir: &Path, notify: impl Fn(i64) -> bool + Send + 'static) -> io::Result<()> {
    let watch = inotify::init(inotify::CreateFlags::CLOEXEC)?;
    inotify::add_watch(
        &watch,
        state_dir,
        inotify::WatchFlags::MOVED_TO | inotify::WatchFlags::CLOSE_WRITE,
    )?;
    let path = state_dir.join(FILE);
    thread::Builder::new()
        .name("spot".to_owned())
        .spawn(move || {
            let mut changes = [0; CHANGES];
            // The file is read at once and after every change: none is missed.
            loop {
                if let Some(gone_ms) = read(&path)
                    && !notify(gone_ms)
                {
                    return;
                }
                match rustix::io::retry_on_intr(|| rustix::io::read(&watch, &mut changes)) {
                    Ok(_) => {}
                    Err(error) => {
                        return tracing::error!("can't watch {}: {error}", path.display());
                    }
                }
            }
        })?;
    Ok(())
}

/// The time when the machine is gone, in milliseconds since the Unix epoch.
fn read(path: &Path) -> Option<i64> {
    let text = match files::read(path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
        Err(error) => {
            tracing::error!("can't read {}: {error}", path.display());
            return None;
        }
    };
    let time = serde_json::from_slice::<InstanceAction>(&text)
        .map_err(|error| error.to_string())
        .and_then(|action| {
            let time = DateTime::from_str(&action.time, Format::DateTimeWithOffset)
                .map_err(|error| error.to_string())?;
            time.to_millis().map_err(|error| error.to_string())
        });
    match time {
        Ok(time) => Some(time),
        Err(problem) => {
            tracing::error!(
                "{} is not a valid Spot interruption notice ({problem}); write {{\"action\": \"terminate\", \"time\": \"2026-11-22T18:40:00Z\"}}",
                path.display()
            );
            None
        }
    }
}

/// Writes the notice that this machine is gone at `time`.
pub fn announce(state_dir: &Path, time: SystemTime) -> io::Result<()> {
    let time = humantime::format_rfc3339_millis(time);
    files::replace(
        &state_dir.join(FILE),
        format!(r#"{{"action": "terminate", "time": "{time}"}}"#).as_bytes(),
    )
}

/// Says that nothing is left that the machine has to wait for.
pub fn report_done(state_dir: &Path) {
    let path = state_dir.join(DONE);
    if let Err(error) = files::replace(&path, b"") {
        tracing::warn!("can't write {}: {error}", path.display());
    }
}

/// Removes the done file of an earlier notice.
pub fn remove_done(state_dir: &Path) {
    delete(&state_dir.join(DONE));
}

/// Removes a notice that is over, or that was of a machine before this one.
pub fn remove(state_dir: &Path) {
    delete(&state_dir.join(FILE));
    remove_done(state_dir);
}

fn delete(path: &Path) {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!("can't delete {}: {error}", path.display());
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test]
    async fn a_notice_is_heard_whether_it_was_there_or_comes() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(FILE);
        let new = folder.path().join("new");
        fs::write(
            &path,
            r#"{"action": "terminate", "time": "2026-11-22T18:40:00Z"}"#,
        )
        .unwrap();
        let (events, mut heard) = tokio::sync::mpsc::unbounded_channel();
        watch(folder.path(), move |gone_ms| events.send(gone_ms).is_ok()).unwrap();
        assert_eq!(heard.recv().await.unwrap(), 1_795_372_800_000);
        remove(folder.path());
        remove(folder.path());
        // An unreadable notice is skipped.
        fs::write(&new, "{").unwrap();
        fs::rename(&new, &path).unwrap();
        fs::write(
            &new,
            r#"{"action": "stop", "time": "2026-11-22T18:40:00.5+00:00", "more": 1}"#,
        )
        .unwrap();
        fs::rename(&new, &path).unwrap();
        assert_eq!(heard.recv().await.unwrap(), 1_795_372_800_500);
    }
}
