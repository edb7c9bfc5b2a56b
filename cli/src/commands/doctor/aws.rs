//! Checks of this machine's access to AWS: the instance metadata service, an identity, and S3.
//!
//! Jobs can be submitted without any of them, so only a check that was asked for can be wrong.

use std::{env, error::Error, fs};

use aws_config::{imds, provider_config::ProviderConfig};
use aws_sdk_sts::config::ProvideCredentials;
use cli_base::{
    connection::{
        context::Context,
        s3::{Location, Store},
    },
    view::finding::{Finding, Judgement},
};
use millgrid_aws::{Access, CallError, configured_endpoint, root_cause};
use tokio::time::timeout;

use super::{CALL_TIMEOUT, store};

const IMDS_VARIABLE: &str = "AWS_EC2_METADATA_SERVICE_ENDPOINT";
const STS_VARIABLE: &str = "AWS_ENDPOINT_URL_STS";
const NOT_AWS: &str = "not asked, because the S3 endpoint isn't AWS";
const NETWORK_HINT: &str =
    "check the network path to AWS: NAT gateway or VPC endpoints, security groups, DNS";

/// One finding for each of the three. If an object below `prefix` can be written, read and deleted, those of [`store`] follow.
pub async fn findings(context: &Context, prefix: Option<Location>) -> Vec<Finding> {
    // Any region will do to read the endpoint, and with one the metadata service isn't asked.
    let shared = millgrid_aws::load(Access {
        region: Some("us-east-1".to_owned()),
        ..Access::default()
    })
    .await;
    // The keys of another service must not be shown to AWS.
    let is_aws = !context.config.dev
        && configured_endpoint(&shared, "S3").is_none_or(|url| url.contains(".amazonaws.com"));
    let applies = |variable| is_aws || env::var_os(variable).is_some();
    let (metadata, identity, s3) = tokio::join!(
        timeout(CALL_TIMEOUT * 3, metadata(applies(IMDS_VARIABLE))),
        timeout(CALL_TIMEOUT * 3, identity(applies(STS_VARIABLE))),
        timeout(CALL_TIMEOUT * 3, s3(context, prefix.as_ref())),
    );
    let silent = |name| Finding::doubtful(name, "no answer", NETWORK_HINT);
    let s3 = s3.unwrap_or_else(|_| {
        prefix.as_ref().map_or_else(
            || silent("S3"),
            |_| Finding::wrong("S3", "no answer", NETWORK_HINT),
        )
    });
    let is_writable = s3.judgement == Judgement::Good;
    let mut findings = vec![
        metadata.unwrap_or_else(|_| silent("IMDS")),
        identity.unwrap_or_else(|_| silent("IAM")),
        s3,
    ];

    if is_writable && let Some(prefix) = &prefix {
        findings.extend(Box::pin(store::findings(context, prefix)).await);
    }
    findings
}

async fn metadata(applies: bool) -> Finding {
    let name = "IMDS";
    if !applies {
        return Finding::good(name, NOT_AWS);
    }
    if is_metadata_disabled() {
        return Finding::good(name, "not asked, since AWS_EC2_METADATA_DISABLED is set");
    }

    let config = ProviderConfig::without_region().with_http_client(millgrid_aws::network());
    let client = imds::Client::builder()
        .configure(&config)
        .max_attempts(2)
        .operation_timeout(CALL_TIMEOUT)
        .build();
    let is_expected = env::var_os(IMDS_VARIABLE).is_some() || is_on_ec2();

    let instance = match client.get("/latest/meta-data/instance-id").await {
        Ok(instance) => String::from(instance),
        Err(_) if !is_expected => {
            return Finding::good(name, "not available: this machine isn't on EC2");
        }
        Err(error) => {
            let detail = format!("version 2 doesn't answer: {}", innermost(&error));
            let advice = "enable it in the launch template; containers need a hop limit of 2, tasks `tasks_use_role`";
            return Finding::doubtful(name, detail, advice);
        }
    };

    let role_path = "/latest/meta-data/iam/security-credentials/";
    let Ok(role) = client.get(role_path).await.map(String::from) else {
        let detail = format!("{instance:.64} has no role");
        return Finding::doubtful(name, detail, "give it an instance profile");
    };

    let detail = format!("this is {instance:.64}, with the role {:.64}", role.trim());
    Finding::good(name, detail)
}

fn is_metadata_disabled() -> bool {
    env::var("AWS_EC2_METADATA_DISABLED").is_ok_and(|value| value.eq_ignore_ascii_case("true"))
}

fn is_on_ec2() -> bool {
    let vendor = fs::read_to_string("/sys/class/dmi/id/sys_vendor");
    vendor.is_ok_and(|vendor| vendor.trim() == "Amazon EC2")
}

/// The message of the last error in a chain of sources.
fn innermost(mut error: &(dyn Error + 'static)) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

async fn identity(applies: bool) -> Finding {
    let name = "IAM";
    if !applies {
        return Finding::good(name, NOT_AWS);
    }

    let access = Access {
        attempts: 2,
        attempt_timeout: Some(CALL_TIMEOUT),
        ..Access::default()
    };
    let shared = millgrid_aws::load(access).await;
    if let Some(provider) = shared.credentials_provider()
        && let Err(error) = provider.provide_credentials().await
    {
        let advice = "`cp` and `login --aws` need some: set AWS_PROFILE and sign in, or give the instance a profile";
        return Finding::doubtful(name, describe_missing_credentials(&error), advice);
    }

    let sts = aws_sdk_sts::Client::new(&shared);
    let answer = sts.get_caller_identity().send().await;
    match answer.map_err(CallError::from) {
        Ok(caller) => {
            let arn = caller.arn().unwrap_or_default();
            Finding::good(name, format!("authenticated as {arn:.300}"))
        }
        Err(CallError {
            code: Some(code), ..
        }) => {
            let detail = format!("AWS refuses the credentials: {code:.300}");
            let advice = "get new credentials, and check this machine's clock";
            Finding::doubtful(name, detail, advice)
        }
        Err(error) => {
            let detail = format!("AWS STS can't be reached: {error}");
            Finding::doubtful(name, detail, NETWORK_HINT)
        }
    }
}

fn describe_missing_credentials(error: &(dyn Error + 'static)) -> String {
    let cause = root_cause(error);

    // Without any credentials, the SDK lists every source that it has tried.
    let summary = cause.split(". Attempted").next().unwrap_or_default();
    format!("there are no AWS credentials: {summary:.300}")
}

async fn s3(context: &Context, prefix: Option<&Location>) -> Finding {
    let store = context.s3().await;
    match prefix {
        Some(prefix) => s3_round_trip(&store, prefix).await,
        None => s3_greeting(&store).await,
    }
}

/// Whether S3 answers at all.
async fn s3_greeting(store: &Store) -> Finding {
    if let Err(failure) = store.greet().await {
        let advice = "`cp` needs it: check the credentials, AWS_REGION and AWS_ENDPOINT_URL_S3";
        return Finding::doubtful("S3", failure.to_string(), advice);
    }

    let detail = "it answers; `--s3 s3://BUCKET/PREFIX/` also tries what jobs need of it";
    Finding::good("S3", detail)
}

/// Whether an object below `prefix` can be written, read and deleted.
async fn s3_round_trip(store: &Store, prefix: &Location) -> Finding {
    let name = "S3";
    let id = client::request_id();
    let object = prefix.join(&format!("millgrid-doctor-{id}"));
    let access_advice = "check the bucket's name and region; allow s3:PutObject and s3:GetObject there, and its KMS key";

    if let Err(failure) = store.write(&object, id.clone().into()).await {
        return Finding::wrong(name, failure.to_string(), access_advice);
    }

    // The object is deleted even if it can't be read.
    let read = store.read(&object).await;
    let deleted = store.delete(&object).await;

    let content = match read {
        Ok(content) => content,
        Err(failure) => return Finding::wrong(name, failure.to_string(), access_advice),
    };
    if content != id.as_bytes() {
        let advice = "check for a proxy between this machine and S3";
        return Finding::wrong(name, format!("{object} came back changed"), advice);
    }
    if let Err(failure) = deleted {
        let advice = "this is expected on a worker; delete the object manually";
        return Finding::doubtful(name, format!("written and read, but {failure}"), advice);
    }

    let detail = format!("an object below {prefix} was written, read and deleted");
    Finding::good(name, detail)
}
