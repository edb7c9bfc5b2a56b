//! Requests to EC2 of which only the outcome matters, such as dry runs. They spare a program EC2's SDK, which takes minutes
//! to compile.

use std::time::{Duration, SystemTime};

use aws_config::SdkConfig;
use aws_sdk_s3::{
    config::{Credentials, http::HttpRequest},
    primitives::ByteStream,
};
use aws_sigv4::{
    http_request::{SignableBody, SignableRequest, SigningSettings, sign},
    sign::v4,
};
use aws_smithy_runtime_api::client::http::{HttpConnector, HttpConnectorSettings};

use crate::{
    caller::{CONTENT_TYPE, credentials_of, host_of},
    configured_endpoint, denial,
    network::connector,
};

const API_VERSION: &str = "2016-11-15";
const TIMEOUT: Duration = Duration::from_secs(15);

/// An error of EC2. A dry run that would have succeeded has the code `DryRunOperation`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ec2Error {
    /// The code, such as `UnauthorizedOperation`.
    pub code: String,
    /// The message, on one line.
    pub message: String,
}

/// Sends a request once, and returns EC2's error. `None` means that the request succeeded, or that EC2 gave no answer.
pub async fn error_of(
    shared: &SdkConfig,
    action: &str,
    parameters: &[(&str, &str)],
) -> Option<Ec2Error> {
    let body = form_urlencoded::Serializer::new(String::new())
        .append_pair("Action", action)
        .append_pair("Version", API_VERSION)
        .extend_pairs(parameters)
        .finish();

    let answer = tokio::time::timeout(TIMEOUT, send(shared, body)).await;
    read_error(&answer.ok()??)
}

/// The body of the response.
async fn send(shared: &SdkConfig, body: String) -> Option<String> {
    let credentials = credentials_of(shared).await.ok()?;
    let request = signed_request(shared, credentials, body)?;

    let connector = connector(&HttpConnectorSettings::builder().build());
    let response = connector.call(request).await.ok()?;
    let bytes = ByteStream::new(response.into_body()).collect().await.ok()?;
    String::from_utf8(bytes.to_vec()).ok()
}

fn signed_request(
    shared: &SdkConfig,
    credentials: Credentials,
    body: String,
) -> Option<HttpRequest> {
    let region = shared.region()?.to_string();
    let url = endpoint(shared, &region)?;
    let headers = [("content-type", CONTENT_TYPE)];

    let identity = credentials.into();
    let parameters = v4::SigningParams::builder()
        .identity(&identity)
        .region(&region)
        .name("ec2")
        .time(SystemTime::now())
        .settings(SigningSettings::default())
        .build()
        .ok()?;
    let payload = SignableBody::Bytes(body.as_bytes());
    let signable = SignableRequest::new("POST", &url, headers.into_iter(), payload).ok()?;
    let (signature, _) = sign(signable, &parameters.into()).ok()?.into_parts();

    let length = body.len().to_string();
    let mut request = HttpRequest::new(body.into());
    request.set_method("POST").ok()?;
    request.set_uri(url).ok()?;
    request.headers_mut().insert("content-length", length);
    request.headers_mut().insert("content-type", CONTENT_TYPE);
    for (name, value) in signature.headers() {
        request
            .headers_mut()
            .try_insert(name.to_owned(), value.to_owned())
            .ok()?;
    }
    Some(request)
}

fn endpoint(shared: &SdkConfig, region: &str) -> Option<String> {
    if let Some(url) = configured_endpoint(shared, "EC2") {
        return Some(format!("{}/", url.trim_end_matches('/')));
    }

    // GovCloud's standard endpoints are its FIPS ones.
    let has_fips_host = shared.use_fips() == Some(true) && !region.contains("-gov-");
    let service = if has_fips_host { "ec2-fips" } else { "ec2" };
    Some(format!("https://{}/", host_of(service, region)?))
}

fn read_error(xml: &str) -> Option<Ec2Error> {
    let errors = element(xml, "Errors")?;
    let message = element(errors, "Message")
        .unwrap_or_default()
        .replace("&apos;", "'")
        .replace("&quot;", "\"");

    Some(Ec2Error {
        code: element(errors, "Code")?.to_owned(),
        message: denial::readable(&message),
    })
}

/// The content of the first element with this name.
fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = xml.split_once(&format!("<{name}>"))?;
    let (content, _) = rest.split_once(&format!("</{name}>"))?;
    Some(content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_error_of_ec2_has_a_code() {
        let xml = "<Response><Errors><Error><Code>Blocked</Code><Message>It&apos;s blocked.</Message></Error></Errors>\
                   <RequestID>1</RequestID></Response>";
        let expected = Ec2Error {
            code: "Blocked".to_owned(),
            message: "It's blocked.".to_owned(),
        };

        assert_eq!(read_error(xml), Some(expected));
        assert_eq!(read_error("<html>a proxy's page</html>"), None);
    }
}
