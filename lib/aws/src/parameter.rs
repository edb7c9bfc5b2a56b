//! A signed request to AWS Systems Manager for the value of one parameter.

use crate::{
    caller::NotProven,
    client::{Access, load},
    service::{Service, SignedRequest},
};

const OPERATION: &str = "AmazonSSM.GetParameter";
const CONTENT_TYPE: &str = "application/x-amz-json-1.1";

/// Signs a request for a parameter's decrypted value with this program's credentials. A name is made of letters,
/// digits, `/`, `_`, `.` and `-` alone. Without a region it is that of the environment, the profile or the machine.
pub async fn ask_parameter(region: Option<String>, name: &str) -> Result<SignedRequest, NotProven> {
    let shared = load(Access { region, ..Access::default() }).await;
    let body = format!("{{\"Name\":\"{name}\",\"WithDecryption\":true}}");
    let headers = [("content-type", CONTENT_TYPE), ("x-amz-target", OPERATION)];
    Service::new(shared, "ssm", "AWS_ENDPOINT_URL_SSM")?.sign(&headers, body).await
}
