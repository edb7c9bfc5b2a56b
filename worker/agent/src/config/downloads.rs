//! Checks the keys of images, their mounts and `https://` inputs.

use std::collections::BTreeSet;

use millgrid_http::download::{Downloader, Origin, Proxy};

use super::{EcrRule, ImageSettings, Mirror, MountRule, check::Problem, keys::Keys};

/// The most distinct names and paths in a worker's `mounts`, taken together. Each becomes a label.
const MAX_MOUNT_LABELS: usize = 16;

/// The settings of images.
pub fn images(keys: &Keys, store_mib: Option<u64>) -> Result<ImageSettings, Problem> {
    let mut private = each("image_registries", &keys.image_registries, origin)?;
    let mirrors = each("image_mirrors", &keys.image_mirrors, Mirror::parse)?;
    let ecr_rules = each("ecr_repositories", &keys.ecr_repositories, |text| {
        EcrRule::parse(text, &private)
    })?;
    // The operator names these servers too, and ECR has private addresses behind a VPC endpoint.
    private.extend(
        mirrors
            .iter()
            .map(Mirror::origin)
            .chain(ecr_rules.iter().map(EcrRule::origin)),
    );
    Ok(ImageSettings {
        store_mib,
        downloader: Downloader::new(private, proxy(keys)?),
        mirrors,
        ecr_rules,
        mounts: mounts(keys)?,
    })
}

fn mounts(keys: &Keys) -> Result<Vec<MountRule>, Problem> {
    let rules = each("mounts", &keys.mounts, MountRule::parse)?;
    if rules
        .iter()
        .flat_map(MountRule::labels)
        .collect::<BTreeSet<_>>()
        .len()
        > MAX_MOUNT_LABELS
    {
        let problem = format!(
            "it has more than {MAX_MOUNT_LABELS} names and paths together; list a common parent"
        );
        return Err(Problem::Value {
            key: "mounts",
            problem,
        });
    }
    Ok(rules)
}

/// The downloader of `https://` inputs.
pub fn inputs(keys: &Keys) -> Result<Downloader, Problem> {
    Ok(Downloader::new(
        each("input_servers", &keys.input_servers, origin)?,
        proxy(keys)?,
    ))
}

fn each<T>(
    key: &'static str,
    texts: &Option<Vec<String>>,
    parse: impl Fn(&str) -> Result<T, &'static str>,
) -> Result<Vec<T>, Problem> {
    let parse = |text: &String| {
        parse(text).map_err(|why| Problem::Value {
            key,
            problem: format!("`{text}` {why}"),
        })
    };
    texts.iter().flatten().map(parse).collect()
}

fn origin(text: &str) -> Result<Origin, &'static str> {
    Origin::parse(text)
        .ok_or("is not a server's URL; write `https://HOST[:PORT]` or `http://HOST[:PORT]`")
}

/// The message doesn't quote the value, which may contain a password.
fn proxy(keys: &Keys) -> Result<Option<Proxy>, Problem> {
    let invalid = || Problem::Value {
        key: "download_proxy",
        problem: "it is not a proxy's URL; write `http://[USER:PASSWORD@]HOST:PORT`".to_owned(),
    };
    let text = keys
        .download_proxy
        .as_deref()
        .filter(|text| !text.is_empty());
    text.map(|text| Proxy::parse(text).ok_or_else(invalid))
        .transpose()
}
