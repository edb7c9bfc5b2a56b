//! RDS's root certificates, which no operating system trusts. Terraform passes them to the coordinators.
//!
//! `up` downloads them once into the user data, so that a coordinator's boot depends on no further service.

use std::{fs, path::Path};

use cli_base::failure::Failure;
use millgrid_http::Service;

use crate::state;

/// The bundle's name at AWS, and in the root module's directory.
pub fn file_name(region: &str) -> String {
    format!("{region}-bundle.pem")
}

/// Downloads the region's bundle unless `root` has it. An empty file is enough for a plan that is only shown.
pub async fn ensure(root: &Path, region: &str, is_only_plan: bool) -> Result<(), Failure> {
    let path = root.join(file_name(region));
    let url = url(region);
    if fs::read(&path).is_ok_and(|pem| client::certificate_validity(&pem).is_some()) {
        return Ok(());
    }
    if is_only_plan {
        return state::write(&path, b"");
    }
    let download = async { Service::at(&url)?.get(&url).await?.succeeded() };
    let problem = match download.await {
        Ok(answer) if client::certificate_validity(&answer.body).is_some() => {
            return state::write(&path, &answer.body);
        }
        Ok(_) => "the response has no certificate".to_owned(),
        Err(error) => error.to_string(),
    };
    Err(Failure::unavailable(format!(
        "can't download RDS's root certificates from {url}: {problem}"
    ))
    .hint(format!(
        "try again, or save the region's bundle as `{}`",
        path.display()
    )))
}

fn url(region: &str) -> String {
    let host = if region.starts_with("cn-") {
        "rds-truststore.s3.cn-north-1.amazonaws.com.cn"
    } else if region.starts_with("us-gov-") {
        "truststore.pki.us-gov-west-1.rds.amazonaws.com"
    } else {
        "truststore.pki.rds.amazonaws.com"
    };
    format!("https://{host}/{region}/{}", file_name(region))
}
