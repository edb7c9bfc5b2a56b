//! The bytes of an image, from a registry or from an OCI image layout on S3 or disk.

use std::{
    fs::File,
    io,
    os::fd::AsRawFd,
    path::{Path, PathBuf},
    time::Duration,
};

use aws_sdk_s3::primitives::ByteStream;
use bytes::{Bytes, BytesMut};
use millgrid_http::download::Download;
use proto::image::Digest;
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat2};
use tokio::{io::AsyncReadExt, time::timeout};
use worker_keeper::protocol::Sandbox;

use super::{ImageError, registry::Registry};
use crate::{
    files::shares,
    isolation::{sandbox::shows, task_user::Rights},
    stage::{Stage, StageFailure},
};

/// The size of a manifest that the distribution specification asks clients to accept.
const DOCUMENT_BYTES: usize = 4 << 20;
const READ_BYTES: usize = 1 << 20;
/// The timeout between two chunks of an S3 object.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

pub enum Source<'a> {
    Registry(Registry<'a>),
    /// A layout, read with the rights of the job's owner.
    S3 {
        folder: &'a str,
        stage: Stage,
        grid_prefix: &'a str,
    },
    /// A layout, read with the rights of the task's user, as far as the sandbox of a task without an image shows it.
    Disk {
        folder: &'a str,
        user: u32,
        sandbox: Option<&'a Sandbox>,
    },
}

/// A file on its way; nothing of it is verified.
pub enum Body {
    Http(Download),
    S3(ByteStream),
    File(tokio::fs::File),
}

impl Source<'_> {
    /// Content by its digest. A registry keeps `manifests` and `blobs` apart, and a layout doesn't.
    pub async fn content(&self, kind: &str, digest: Digest) -> Result<Body, ImageError> {
        match self {
            Self::Registry(_) => self.open(&format!("{kind}/{digest}")).await,
            Self::S3 { .. } | Self::Disk { .. } => {
                self.open(&format!("blobs/sha256/{}", digest.hex())).await
            }
        }
    }

    /// A path below the repository or the layout.
    pub async fn open(&self, path: &str) -> Result<Body, ImageError> {
        match self {
            Self::Registry(registry) => registry.get(path).await,
            Self::S3 {
                folder,
                stage,
                grid_prefix,
            } => Ok(Body::S3(
                stage
                    .read_object(&format!("{folder}/{path}"), grid_prefix)
                    .await?,
            )),
            Self::Disk {
                folder,
                user,
                sandbox,
            } => {
                let name = path.to_owned();
                let path = PathBuf::from(folder).join(path);
                let user = *user;
                let sandbox = sandbox.cloned();
                let file = shares::detached(path.clone(), move || {
                    open_as(user, sandbox.as_ref(), &path)
                        .map_err(|error| ImageError::Layout { name, error })
                });
                Ok(Body::File(file.await??.into()))
            }
        }
    }
}

fn open_as(user: u32, sandbox: Option<&Sandbox>, path: &Path) -> io::Result<File> {
    // A hidden file is reported as missing, as it would be to the task.
    let visible = |path: &Path| match sandbox {
        Some(sandbox) if !shows(sandbox, path) => Err(io::Error::from_raw_os_error(libc::ENOENT)),
        _ => Ok(()),
    };
    visible(path)?;
    let rights = Rights::of(user)?;
    let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK | OFlags::NOCTTY;
    // The links in /proc would lead into the sandboxes of other tasks.
    let file = File::from(openat2(
        CWD,
        path,
        flags,
        Mode::empty(),
        ResolveFlags::NO_MAGICLINKS,
    )?);
    drop(rights);
    // The open file tells where links have led, even if they were changed meanwhile.
    visible(&std::fs::read_link(format!(
        "/proc/self/fd/{}",
        file.as_raw_fd()
    ))?)?;
    if file.metadata()?.is_file() {
        Ok(file)
    } else {
        Err(io::Error::other("not a regular file"))
    }
}

impl Body {
    /// The next bytes; `None` at the end.
    pub async fn more(&mut self) -> Result<Option<Bytes>, ImageError> {
        match self {
            Self::Http(download) => Ok(download.more().await?),
            Self::S3(stream) => {
                let more = timeout(READ_TIMEOUT, stream.try_next())
                    .await
                    .map_err(|_| StageFailure::of_silence("its layout"))?;
                Ok(more.map_err(|error| StageFailure::of_body("its layout", &error))?)
            }
            Self::File(file) => {
                let mut bytes = BytesMut::with_capacity(READ_BYTES);
                Ok((file.read_buf(&mut bytes).await? > 0).then(|| bytes.freeze()))
            }
        }
    }

    /// All of a small file.
    pub async fn document(mut self) -> Result<Vec<u8>, ImageError> {
        let mut content = Vec::new();
        while let Some(bytes) = self.more().await? {
            if content.len() + bytes.len() > DOCUMENT_BYTES {
                return Err(ImageError::Invalid {
                    why: "its index, manifest or configuration has more than 4 MiB",
                });
            }
            content.extend_from_slice(&bytes);
        }
        Ok(content)
    }
}
