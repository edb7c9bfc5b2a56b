//! The paths and URLs at which programs are looked for.

use std::{
    env, fmt, fs,
    path::{Path, PathBuf},
};

use cli_base::{failure::Failure, local::files};
use millgrid_http::{
    Service,
    download::{DownloadError, Downloader, Options, Origin, Proxy},
};
use serde_json::Value;
use url::Url;

use super::{HINT, VERSION, unusable};

/// A file or a directory, on this machine or on a web server.
#[derive(Debug, Clone)]
pub enum Location {
    /// On this machine.
    Path(PathBuf),
    /// On a web server.
    Url(Url),
}

impl Location {
    /// Parses a value of `--programs`.
    pub fn parse(given: &Path) -> Result<Self, Failure> {
        let Some(text) = given.to_str().filter(|text| text.contains("://")) else {
            return Ok(Self::Path(given.to_owned()));
        };
        let is_refused = matches!(Service::at(text), Err(millgrid_http::Failure::Address(_)));
        let url = Url::parse(text)
            .ok()
            .filter(|url| !is_refused && url.query().is_none());
        url.map(Self::Url).ok_or_else(|| {
            Failure::usage(
                "programs",
                "expected a path, or an https:// URL without credentials or a query",
            )
            .hint("download the release yourself, and pass its path")
        })
    }

    /// The directories of the releases that the program at this path came from: its wheel's, and the published one.
    pub fn releases_of(program: &Path) -> impl Iterator<Item = Self> {
        let wheel = program.ancestors().nth(2).and_then(installed_wheel);
        let published =
            option_env!("MILLGRID_RELEASE_URL").and_then(|url| Self::parse(Path::new(url)).ok());
        wheel
            .map(|wheel| wheel.parent())
            .into_iter()
            .chain(published)
    }

    /// The last part of the path.
    pub fn name(&self) -> &str {
        match self {
            Self::Path(path) => path
                .file_name()
                .and_then(|name| name.to_str())
                .unwrap_or_default(),
            Self::Url(url) => url.path().rsplit('/').next().unwrap_or_default(),
        }
    }

    /// The directory of this file.
    pub fn parent(&self) -> Self {
        match self {
            Self::Path(path) => Self::Path(path.with_file_name("")),
            Self::Url(url) => Self::Url(url.join(".").expect("an HTTP URL has a path")),
        }
    }

    /// A file in this directory.
    pub fn join(&self, name: &str) -> Self {
        let mut file = self.clone();
        match &mut file {
            Self::Path(path) => path.push(name),
            Self::Url(url) => {
                _ = url
                    .path_segments_mut()
                    .expect("an HTTP URL has a path")
                    .pop_if_empty()
                    .push(name)
            }
        }
        file
    }

    /// The file's content; `None` if there is no such file.
    pub async fn read(&self, max_bytes: usize) -> Result<Option<Vec<u8>>, Failure> {
        let too_large = || unusable(self, &format!("is larger than {} MiB", max_bytes >> 20));
        let failed = |why: String| {
            Failure::unavailable(format!("can't download `{self}`: {why}")).hint(HINT)
        };
        match self {
            Self::Path(path) if !path.is_file() => Ok(None),
            Self::Path(path) => match files::read_bounded(Some(path), max_bytes) {
                Ok(content) if content.len() > max_bytes => Err(too_large()),
                Ok(content) => Ok(Some(content)),
                Err(error) => Err(Failure::file("read", path, &error)),
            },
            Self::Url(url) => match Box::pin(download(url, max_bytes)).await {
                Ok(content) => Ok(Some(content)),
                Err(DownloadError::Status(status)) if status == 404 => Ok(None),
                Err(DownloadError::Long(_)) => Err(too_large()),
                Err(DownloadError::NotPublic(host)) => {
                    Err(failed(format!("it redirects to the private host {host}")))
                }
                Err(error) => Err(failed(error.to_string())),
            },
        }
    }
}

/// The wheel from which pip or uv installed this version below the prefix, as PEP 610 records it.
fn installed_wheel(prefix: &Path) -> Option<Location> {
    let libraries = ["lib", "lib64"]
        .into_iter()
        .flat_map(|name| fs::read_dir(prefix.join(name)))
        .flatten()
        .flatten();
    let sites = libraries
        .flat_map(|python| ["site-packages", "dist-packages"].map(|name| python.path().join(name)));
    let record = format!("millgrid_bin-{VERSION}.dist-info/direct_url.json");
    // `pip install --target` puts packages into the prefix itself.
    let record = sites
        .chain([prefix.to_owned()])
        .find_map(|site| fs::read(site.join(&record)).ok())?;
    let url = Url::parse(serde_json::from_slice::<Value>(&record).ok()?["url"].as_str()?).ok()?;
    let wheel = match url.scheme() {
        "file" => Location::Path(url.to_file_path().ok()?),
        "https" => Location::parse(Path::new(url.as_str())).ok()?,
        _ => return None,
    };
    wheel.name().ends_with(".whl").then_some(wheel)
}

async fn download(url: &Url, max_bytes: usize) -> Result<Vec<u8>, DownloadError> {
    // The user chose this server, so it may be in their own network.
    let server = Origin::parse(&url.origin().ascii_serialization());
    let proxy = ["HTTPS_PROXY", "https_proxy"]
        .into_iter()
        .find_map(|name| Proxy::parse(&env::var(name).ok()?));
    let downloader = Downloader::new(Vec::from_iter(server), proxy);
    let mut download = downloader
        .get(url.as_str(), max_bytes as u64, Options::default())
        .await?;
    let mut content = Vec::new();
    while let Some(bytes) = download.more().await? {
        content.extend_from_slice(&bytes);
    }
    Ok(content)
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Path(path) => write!(f, "{}", path.display()),
            Self::Url(url) => f.write_str(url.as_str()),
        }
    }
}
