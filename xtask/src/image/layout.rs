//! Writes the OCI image layout of one image. Layers are uncompressed, since a push to a registry compresses them.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::Context;
use serde_json::{Value, json};

use crate::process::{self, Interrupt};

const LAYER: &str = "application/vnd.oci.image.layer.v1.tar";
const CONFIG: &str = "application/vnd.oci.image.config.v1+json";
const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";

/// A layout that is being written.
pub struct Layout<'a> {
    /// A directory that doesn't exist yet. Temporary files and the archive go beside it.
    pub directory: PathBuf,
    /// Ends the programs that write it.
    pub interrupt: &'a Interrupt,
}

impl Layout<'_> {
    /// Packs an image with a layer for each of `trees`, and returns the archive. The same files give the same bytes.
    pub fn archive(
        &self,
        name: &str,
        architecture: &str,
        process: &Value,
        trees: &[&Path],
    ) -> anyhow::Result<PathBuf> {
        fs::create_dir_all(self.directory.join("blobs/sha256"))?;
        let layers: Vec<Value> = trees
            .iter()
            .map(|tree| self.add(LAYER, &self.tar(tree)?))
            .collect::<Result<_, _>>()?;
        let digests: Vec<&Value> = layers.iter().map(|layer| &layer["digest"]).collect();
        let config = json!({
            "os": "linux",
            "architecture": architecture,
            "config": process,
            "rootfs": { "type": "layers", "diff_ids": digests },
            "history": vec![json!({ "created": "1970-01-01T00:00:00Z", "created_by": "cargo xtask image" }); layers.len()],
            "created": "1970-01-01T00:00:00Z",
        });
        let config = self.add_json(CONFIG, &config)?;
        let manifest = json!({ "schemaVersion": 2, "mediaType": MANIFEST, "config": config, "layers": layers });
        let mut manifest = self.add_json(MANIFEST, &manifest)?;
        manifest["annotations"] =
            json!({ "org.opencontainers.image.ref.name": name, "io.containerd.image.name": name });
        let files: Vec<String> = layers.iter().map(blob_path).collect();
        for (file, content) in [
            ("oci-layout", json!({ "imageLayoutVersion": "1.0.0" })),
            (
                "index.json",
                json!({ "schemaVersion": 2, "manifests": [manifest] }),
            ),
            // Docker's own archive format has this in place of the index.
            (
                "manifest.json",
                json!([{ "Config": blob_path(&config), "RepoTags": [name], "Layers": files }]),
            ),
        ] {
            fs::write(self.directory.join(file), content.to_string())?;
        }
        self.tar(&self.directory)
    }

    fn tar(&self, tree: &Path) -> anyhow::Result<PathBuf> {
        let archive = self.directory.with_extension("tar");
        let mut tar = Command::new("tar");
        tar.args([
            "--sort=name",
            "--mtime=@0",
            "--owner=0",
            "--group=0",
            "--numeric-owner",
            "-cf",
        ])
        .arg(&archive);
        process::output(tar.arg(".").current_dir(tree), self.interrupt).map(|_| archive)
    }

    fn add_json(&self, media_type: &str, content: &Value) -> anyhow::Result<Value> {
        let file = self.directory.with_extension("json");
        fs::write(&file, content.to_string())?;
        self.add(media_type, &file)
    }

    /// Moves a file among the blobs, and returns its descriptor.
    fn add(&self, media_type: &str, file: &Path) -> anyhow::Result<Value> {
        let sum = process::output(
            Command::new("sha256sum").arg("--zero").arg(file),
            self.interrupt,
        )?;
        let digest = format!(
            "sha256:{}",
            sum.get(..64).context("`sha256sum` printed no checksum")?
        );
        let descriptor =
            json!({ "mediaType": media_type, "digest": digest, "size": fs::metadata(file)?.len() });
        fs::rename(file, self.directory.join(blob_path(&descriptor)))?;
        Ok(descriptor)
    }
}

fn blob_path(descriptor: &Value) -> String {
    format!(
        "blobs/{}",
        descriptor["digest"]
            .as_str()
            .unwrap_or_default()
            .replace(':', "/")
    )
}
