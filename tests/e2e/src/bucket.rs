//! A view of a grid's bucket that depends neither on the store's files nor on Millgrid's own S3 client.

use std::process::{Command, Stdio};

use crate::{
    grid::Grid,
    output::{Finished, Running},
};

/// The bucket `dev`, through `curl`. Keys and prefixes must need no escaping, apart from `/`.
pub struct Bucket {
    url: String,
    region: String,
    key_pair: String,
}

impl Bucket {
    /// The bucket of this grid, on whichever store it runs.
    pub fn of(grid: &Grid) -> Self {
        let access_key = grid.variable("AWS_ACCESS_KEY_ID");
        let secret_key = grid.variable("AWS_SECRET_ACCESS_KEY");

        Self {
            url: format!("{}/dev", grid.variable("AWS_ENDPOINT_URL_S3")),
            region: grid.variable("AWS_REGION"),
            key_pair: format!("{access_key}:{secret_key}"),
        }
    }

    /// Creates the bucket if it is missing; returns whether it can store an object.
    pub(crate) fn create(&self) -> bool {
        self.request("", &["--request", "PUT"]);

        let put = ["--request", "PUT", "--data-binary", "ready"];
        self.request("/ready", &put).code == 0
    }

    /// The content of an object, which must exist.
    #[track_caller]
    pub fn get(&self, key: &str) -> String {
        self.request(&format!("/{key}"), &[]).ok().stdout
    }

    /// The first 1,000 keys that start with this prefix.
    #[track_caller]
    pub fn keys(&self, prefix: &str) -> Vec<String> {
        let query = format!("?list-type=2&prefix={}", escaped(prefix));
        elements(&self.request(&query, &[]).ok().stdout, "Key")
    }

    /// The number of open multipart uploads to one key. MinIO doesn't list them by a prefix.
    #[track_caller]
    pub fn open_uploads(&self, key: &str) -> usize {
        let query = format!("?prefix={}&uploads=", escaped(key));
        elements(&self.request(&query, &[]).ok().stdout, "UploadId").len()
    }

    /// Older versions of curl sign a query as it is written, so its parameters must be sorted and escaped.
    fn request(&self, path: &str, options: &[&str]) -> Finished {
        let mut curl = Command::new("curl");
        curl.args(["--disable", "--silent", "--show-error", "--fail-with-body"])
            .args(["--noproxy", "*", "--max-time", "60"])
            .args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"])
            .arg("--aws-sigv4")
            .arg(format!("aws:amz:{}:s3", self.region))
            .arg("--user")
            .arg(&self.key_pair)
            .args(options)
            .arg(format!("{}{path}", self.url))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());

        Running::start(&mut curl).output()
    }
}

fn escaped(key: &str) -> String {
    key.replace('/', "%2F")
}

/// The text of each element with this name.
fn elements(xml: &str, name: &str) -> Vec<String> {
    let start = format!("<{name}>");
    xml.split(start.as_str())
        .skip(1)
        .filter_map(|rest| rest.split_once('<'))
        .map(|(text, _)| text.to_owned())
        .collect()
}
