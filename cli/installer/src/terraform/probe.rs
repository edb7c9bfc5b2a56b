//! Asks AWS through Terraform's data sources, which spares this program the large SDKs of EC2 and others.

use std::{os::unix::fs::symlink, path::Path};

use cli_base::failure::Failure;
use serde_json::{Value, json};

use super::{PROVIDER_LOCK, Terraform};
use crate::state::write_json;

/// Why a data source has no result.
#[derive(Debug)]
pub enum ProbeError {
    /// Nothing matches.
    NotFound,
    /// The question wasn't answered.
    Failed(String),
}

impl Terraform {
    /// How many VPCs and Elastic IP addresses the region has, as far as they can be listed.
    pub async fn count_networks(&self, region: &str) -> Result<[Option<u32>; 2], Failure> {
        let queries = ["aws_vpcs", "aws_eips"].map(|source| (source, json!({})));
        let found = read(self, region, &queries).await?;
        let count =
            |at: usize, list: &str| Some(found[at].as_ref().ok()?[list].as_array()?.len() as u32);
        Ok([count(0, "ids"), count(1, "allocation_ids")])
    }

    /// The architecture of a machine image, as EC2 names it.
    pub async fn image_architecture(&self, region: &str, id: &str) -> Result<String, Failure> {
        let filter = json!([{ "name": "image-id", "values": [id] }]);
        let query = (
            "aws_ami",
            json!({ "filter": filter, "include_deprecated": true }),
        );
        match read(self, region, &[query]).await?.remove(0) {
            Ok(image) => Ok(image["architecture"]
                .as_str()
                .unwrap_or_default()
                .to_owned()),
            Err(ProbeError::NotFound) => Err(Failure::not_found(format!(
                "there is no image {id} in {region}"
            ))
            .hint("build it in this region, or leave `--image` out")),
            Err(ProbeError::Failed(problem)) => Err(Failure::local(format!(
                "can't look up the image {id}: {problem}"
            ))),
        }
    }
}

/// Reads each data source, given by its type and arguments. The root module must be initialized, as its provider is used.
pub async fn read(
    terraform: &Terraform,
    region: &str,
    queries: &[(&str, Value)],
) -> Result<Vec<Result<Value, ProbeError>>, Failure> {
    let directory = tempfile::Builder::new()
        .prefix("probe-")
        .tempdir_in(&terraform.root);
    let directory =
        directory.map_err(|error| Failure::file("write to", &terraform.root, &error))?;
    let directory = directory.path();
    let mut module = json!({ "provider": { "aws": { "region": region } } });
    for (at, (source, arguments)) in queries.iter().enumerate() {
        module["data"][*source][format!("query{at}")] = arguments.clone();
    }
    write_json(&directory.join("main.tf.json"), &module)?;
    for shared in [".terraform", PROVIDER_LOCK] {
        let link = directory.join(shared);
        symlink(Path::new("..").join(shared), &link)
            .map_err(|error| Failure::file("create", &link, &error))?;
    }
    // A plan is saved even if some of its data sources fail, and has the results of the others.
    let log = terraform.run_plan(directory, &[]).await?;
    let plan = terraform.show_plan(directory).await.unwrap_or_default();
    let read = plan["prior_state"]["values"]["root_module"]["resources"].as_array();
    let result = |(at, (source, _)): (usize, &(&str, Value))| {
        let address = format!("data.{source}.query{at}");
        match log.errors().find(|error| error.address == address) {
            Some(error) if error.is_not_found() => Err(ProbeError::NotFound),
            Some(error) => Err(ProbeError::Failed(error.text())),
            None => match read
                .into_iter()
                .flatten()
                .find(|resource| resource["address"] == address.as_str())
            {
                Some(resource) => Ok(resource["values"].clone()),
                None => Err(ProbeError::Failed(
                    log.errors()
                        .next()
                        .map(|error| error.text())
                        .unwrap_or_default(),
                )),
            },
        }
    };
    Ok(queries.iter().enumerate().map(result).collect())
}
