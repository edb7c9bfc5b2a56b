//! Resolves a reference to layers and a configuration. The documents are those of the OCI image specification; Docker's
//! schema 2 has the same fields.

use std::collections::BTreeMap;

use oci_spec::image::{ANNOTATION_REF_NAME, Descriptor};
use proto::image::{Digest, Reference};
use serde::{Deserialize, de};
use sha2::{Digest as _, Sha256};

use super::{ImageError, source::Source};

/// Docker's own bound is 125.
const MAX_LAYERS: usize = 256;
const MAX_NESTED_INDEXES: usize = 3;
/// The most variables and arguments of a configuration, and their total bytes.
const MAX_WORDS: usize = 1_024;
const MAX_WORD_BYTES: usize = 128 << 10;

/// An image for this machine.
#[derive(Debug)]
pub struct Resolved {
    /// The digest of the manifest or index that the reference names.
    pub digest: Digest,
    /// The layers, lowest first, each with its size in bytes.
    pub layers: Vec<(Digest, u64)>,
    pub config: Config,
}

/// The image's settings for its process.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Config {
    pub entrypoint: Option<Vec<String>>,
    pub cmd: Option<Vec<String>>,
    pub env: Option<Vec<String>>,
    user: Option<String>,
    working_dir: Option<String>,
    pub stop_signal: Option<String>,
    volumes: Option<BTreeMap<String, de::IgnoredAny>>,
}

/// A manifest or, without `config`, an index. Registries don't always say which of the two they send.
#[derive(Deserialize)]
struct Manifest {
    manifests: Option<Vec<Descriptor>>,
    config: Option<Descriptor>,
    layers: Option<Vec<Descriptor>>,
}

#[derive(Deserialize)]
struct Configuration {
    os: String,
    architecture: String,
    config: Option<Config>,
}

/// Reads the documents of an image, and verifies each against the digest that led to it.
pub async fn resolve(source: &Source<'_>, reference: &Reference) -> Result<Resolved, ImageError> {
    let tag = reference.tag.as_deref();
    let mut content = match (reference.digest, source) {
        (Some(digest), _) => verified(source, "manifests", digest).await?,
        (None, Source::Registry(_)) => {
            source
                .open(&format!("manifests/{}", tag.unwrap_or("latest")))
                .await?
                .document()
                .await?
        }
        (None, _) => {
            let index: Manifest = parse(
                "index.json",
                &source.open("index.json").await?.document().await?,
            )?;
            let digest = for_this_machine(&tagged(index.manifests.unwrap_or_default(), tag)?)?;
            verified(source, "manifests", digest).await?
        }
    };
    let digest = Digest(Sha256::digest(&content).into());
    for _ in 0..=MAX_NESTED_INDEXES {
        match parse("manifest", &content)? {
            Manifest {
                config: Some(config),
                layers,
                ..
            } => {
                let layers = layers
                    .iter()
                    .flatten()
                    .map(|layer| Ok((digest_of(layer)?, layer.size())));
                let layers = layers.collect::<Result<Vec<_>, ImageError>>()?;
                if layers.len() > MAX_LAYERS {
                    return Err(ImageError::Invalid {
                        why: "it has more than 256 layers",
                    });
                }
                let config = Config::read(&verified(source, "blobs", digest_of(&config)?).await?)?;
                return Ok(Resolved {
                    digest,
                    layers,
                    config,
                });
            }
            Manifest {
                manifests: Some(listed),
                ..
            } => {
                content = verified(source, "manifests", for_this_machine(&listed)?).await?;
            }
            Manifest { .. } => break,
        }
    }
    Err(ImageError::Invalid {
        why: "it has no OCI or Docker schema 2 manifest; push it with a newer tool",
    })
}

async fn verified(source: &Source<'_>, kind: &str, digest: Digest) -> Result<Vec<u8>, ImageError> {
    let content = source.content(kind, digest).await?.document().await?;
    if Digest(Sha256::digest(&content).into()) == digest {
        Ok(content)
    } else {
        Err(ImageError::Corrupt(digest))
    }
}

/// The entries of a layout's index with this tag. A layout with a single tag, or none, needs none in the reference.
fn tagged(mut listed: Vec<Descriptor>, tag: Option<&str>) -> Result<Vec<Descriptor>, ImageError> {
    if tag.is_none() && listed.iter().all(|one| tag_of(one) == tag_of(&listed[0])) {
        return Ok(listed);
    }
    let tag = tag.unwrap_or("latest");
    let found = listed
        .iter()
        .filter_map(tag_of)
        .collect::<Vec<_>>()
        .join(", ");
    listed.retain(|one| tag_of(one) == Some(tag));
    if listed.is_empty() {
        Err(ImageError::NoMatch {
            wanted: format!("the tag `{tag}`"),
            found,
        })
    } else {
        Ok(listed)
    }
}

fn for_this_machine(listed: &[Descriptor]) -> Result<Digest, ImageError> {
    let wanted = this_machine();
    let platform = |one: &Descriptor| {
        one.platform()
            .as_ref()
            .map(|its| format!("{}/{}", its.os(), its.architecture()))
    };
    match listed
        .iter()
        .find(|one| platform(one).is_none_or(|name| name == wanted))
    {
        Some(one) => digest_of(one),
        None => Err(ImageError::NoMatch {
            wanted,
            found: listed
                .iter()
                .filter_map(platform)
                .collect::<Vec<_>>()
                .join(", "),
        }),
    }
}

/// The sandbox exists for these two architectures.
fn this_machine() -> String {
    if cfg!(target_arch = "aarch64") {
        "linux/arm64"
    } else {
        "linux/amd64"
    }
    .to_owned()
}

/// Some tools write the whole reference into the annotation.
fn tag_of(descriptor: &Descriptor) -> Option<&str> {
    descriptor
        .annotations()
        .as_ref()?
        .get(ANNOTATION_REF_NAME)?
        .rsplit(':')
        .next()
}

fn digest_of(descriptor: &Descriptor) -> Result<Digest, ImageError> {
    Digest::parse(descriptor.digest().as_ref()).ok_or(ImageError::Invalid {
        why: "it has a digest that is not a SHA-256",
    })
}

impl Config {
    fn read(content: &[u8]) -> Result<Self, ImageError> {
        let Configuration {
            os,
            architecture,
            config,
        } = parse("configuration", content)?;
        let wanted = this_machine();
        let found = format!("{os}/{architecture}");
        if found != wanted {
            return Err(ImageError::NoMatch { wanted, found });
        }
        let config = config.unwrap_or_default();
        let lists = [&config.entrypoint, &config.cmd, &config.env]
            .into_iter()
            .flatten()
            .flatten();
        let words = lists
            .chain(&config.user)
            .chain(&config.working_dir)
            .chain(&config.stop_signal)
            .chain(config.volumes.iter().flat_map(BTreeMap::keys));
        if words.clone().count() > MAX_WORDS
            || words.map(String::len).sum::<usize>() > MAX_WORD_BYTES
        {
            return Err(ImageError::Invalid {
                why: "its command, environment and volumes have more than 1024 entries or 128 KiB",
            });
        }
        Ok(config)
    }

    /// The value that the image gives a variable.
    pub fn variable(&self, name: &str) -> Option<&str> {
        self.env
            .iter()
            .flatten()
            .rev()
            .find_map(|entry| entry.strip_prefix(name)?.strip_prefix('='))
    }

    /// The image's `PATH`, or else Docker's default.
    pub fn search_path(&self) -> &str {
        self.variable("PATH")
            .unwrap_or("/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")
    }

    /// The image's user; empty when the image names none.
    pub fn user(&self) -> &str {
        self.user.as_deref().unwrap_or_default()
    }

    /// The paths of the image's volumes.
    pub fn volumes(&self) -> impl Iterator<Item = &str> {
        self.volumes.iter().flatten().map(|(path, _)| path.as_str())
    }

    /// The working directory, relative to the root. Empty when the image names none; builders write `/` for that.
    pub fn directory(&self) -> &str {
        self.working_dir
            .as_deref()
            .unwrap_or_default()
            .trim_start_matches('/')
    }
}

pub fn parse<T: de::DeserializeOwned>(what: &'static str, content: &[u8]) -> Result<T, ImageError> {
    serde_json::from_slice(content).map_err(|error| ImageError::Document {
        what,
        line: error.line(),
        column: error.column(),
    })
}
