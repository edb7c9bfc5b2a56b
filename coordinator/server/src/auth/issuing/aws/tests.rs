//! Tests of authentication by AWS, against a fake STS that verifies signatures.
#![allow(clippy::unwrap_used)]

use aws_sdk_s3::config::Credentials;
use millgrid_aws::caller::{CallerProof, sign_caller};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

use self::fake::{Key, REGION};
use super::*;

mod fake;
mod forgeries;

const BINDING: &str = "00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff";
/// The binding of another key, or of another grid.
const OTHER: &str = "ff112233445566778899aabbccddeeff00112233445566778899aabbccddeeff";
const WORKER: &str = "arn:aws:sts::123456789012:assumed-role/worker/i-0123456789abcdef0";

fn key(arn: &str) -> Key {
    let account = arn.split(':').nth(4).unwrap().to_owned();
    Key {
        id: "ASIAEXAMPLE",
        secret: "its/secret+key",
        token: "its//session+token==",
        account,
        arn: arn.to_owned(),
    }
}

fn settings(endpoint: String) -> Settings {
    Settings {
        region: REGION.to_owned(),
        endpoint: Some(endpoint),
        roles: vec![AwsRole {
            arn: "arn:aws:iam::123456789012:role/millgrid/worker".to_owned(),
            pool: "cpu".to_owned(),
            labels: [("team".to_owned(), "ml".to_owned())].into(),
        }],
        accounts: vec!["123456789012".to_owned()],
    }
}

/// The proof of the holder of `key`, signed as workers and people do.
fn proof(key: &Key) -> AwsProof {
    proof_for_host(key, "")
}

fn proof_for_host(key: &Key, host: &str) -> AwsProof {
    let credentials =
        Credentials::new(key.id, key.secret, Some(key.token.to_owned()), None, "test");
    let CallerProof {
        date,
        authorization,
        session_token,
        host,
    } = sign_caller(credentials, REGION, host, BINDING, SystemTime::now()).unwrap();
    AwsProof {
        date,
        authorization,
        session_token,
        host,
    }
}

/// A service that gives this answer to whatever it is asked, or none.
async fn stranger(answer: Option<String>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut request = Vec::new();
            let asked = |request: &[u8]| request.ends_with(millgrid_aws::caller::BODY.as_bytes());
            while !asked(&request) && stream.read_buf(&mut request).await.unwrap() > 0 {}
            match &answer {
                // The client may stop reading before the end.
                Some(answer) => drop(stream.write_all(answer.as_bytes()).await),
                None => std::future::pending().await,
            }
        }
    });
    url
}

fn response(status: &str, body: &str) -> Option<String> {
    Some(format!(
        "HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    ))
}

#[tokio::test]
async fn the_grid_knows_callers_by_what_aws_says() {
    let check = async |arn: &str, expected: &str| {
        let key = key(arn);
        let sts = Sts::new(settings(fake::start(key.clone()).await));
        let found = match sts.verify(&proof(&key), BINDING).await {
            Ok(proven) if proven.role == proto::v1::Role::Worker => {
                assert_eq!(proven.labels["team"], "ml");
                format!("worker {} of {}", proven.name, proven.pool)
            }
            Ok(proven) => format!("client {}{}", proven.name, proven.pool),
            Err(refused) => refused.message,
        };
        assert_eq!(found, expected, "{arn}");
    };
    check(WORKER, "worker i-0123456789abcdef0 of cpu").await;
    check(
        "arn:aws:sts::123456789012:assumed-role/worker/i-01234567",
        "worker i-01234567 of cpu",
    )
    .await;
    // The same role: IAM has no two that differ in case alone.
    check(
        "arn:aws:sts::123456789012:assumed-role/Worker/i-01234567",
        "worker i-01234567 of cpu",
    )
    .await;
    check(
        "arn:aws:sts::123456789012:assumed-role/ci/i-01234567",
        "client aws:123456789012/ci",
    )
    .await;
    check(
        "arn:aws:iam::123456789012:user/people/alice",
        "client aws:123456789012/user/alice",
    )
    .await;
    // Roles that resemble a worker's make no workers.
    for role in ["millgrid-worker", "worker-2", "workers", "millgrid"] {
        let arn = format!("arn:aws:sts::123456789012:assumed-role/{role}/i-0123456789abcdef0");
        check(&arn, &format!("client aws:123456789012/{role}")).await;
    }
    for container in [
        "0123456789abcdef0123456789abcdef",
        "eks-lab-burst-3-0b2f6c1e-5d7a-4e39-8c41-9a6f3e2d7b10",
    ] {
        let arn = format!("arn:aws:sts::123456789012:assumed-role/worker/{container}");
        check(&arn, &format!("worker {container} of cpu")).await;
    }
    // Session names that are not those of machines.
    let sessions = [
        "alice",
        "eks-",
        "0123456789abcdef",
        "i-",
        "i-0123456",
        "i-0123456789ABCDEF0",
        "i-0123456789abcdef01",
        "i-0123456789abcdefg",
        "I-01234567",
    ];
    for session in sessions {
        let arn = format!("arn:aws:sts::123456789012:assumed-role/worker/{session}");
        check(
            &arn,
            &format!("the role `worker` is for workers, and `{session}` is not an EC2 instance, ECS task or EKS pod"),
        )
        .await;
    }
    for arn in [
        "arn:aws:sts::210987654321:assumed-role/worker/i-01234567",
        "arn:aws:iam::210987654321:user/alice",
    ] {
        check(
            arn,
            "neither the AWS account 210987654321 nor this role of it is let in",
        )
        .await;
    }
    for resource in [
        "iam::123456789012:root",
        "sts::123456789012:federated-user/i-01234567",
    ] {
        check(
            &format!("arn:aws:{resource}"),
            "AWS knows the caller neither as a role nor as a user",
        )
        .await;
    }
}

#[tokio::test]
async fn a_proof_is_good_for_one_key() {
    let key = key(WORKER);
    let sts = Sts::new(settings(fake::start(key.clone()).await));
    let proof = proof(&key);
    let first = sts.verify(&proof, BINDING).await.unwrap();
    assert_eq!(
        sts.verify(&proof, BINDING).await,
        Ok(first),
        "whoever didn't hear the answer asks again"
    );
    let refused = sts.verify(&proof, OTHER).await.unwrap_err();
    assert_eq!(
        refused.message,
        "AWS STS doesn't accept the signature (SignatureDoesNotMatch)"
    );
    // An emulator in its place takes any signature.
    let lax = Sts::new(settings(
        stranger(response("200 OK", &fake::identity(&key.account, WORKER))).await,
    ));
    lax.verify(&proof, BINDING).await.unwrap();
    assert_eq!(
        lax.verify(&proof, OTHER).await.unwrap_err().message,
        "the AWS proof was used for another key"
    );
}

#[tokio::test]
async fn a_proof_is_signed_for_the_standard_host_or_for_the_coordinators_fips_host() {
    let key = key(WORKER);
    let fips = "sts-fips.eu-central-1.amazonaws.com";
    let settings = settings(fake::start(key.clone()).await);
    let (host, uri) = settings.place().unwrap();
    let mut sts = Sts::new(settings);
    sts.service = OnceCell::from(Ok(
        Service::new(host, uri, STS_TIMEOUT).with_variant(fips.to_owned())
    ));
    assert_eq!(sts.variant_host().await, fips);
    for (host, is_accepted) in [("", true), (fips, true), ("sts.example", false)] {
        assert_eq!(
            sts.verify(&proof_for_host(&key, host), BINDING)
                .await
                .is_ok(),
            is_accepted,
            "{host}"
        );
    }
}

#[tokio::test]
async fn nothing_but_an_identity_lets_anybody_in() {
    let check = async |url: String, expected: &str| {
        let settings = settings(url);
        let (host, uri) = settings.place().unwrap();
        let mut sts = Sts::new(settings);
        if expected.contains("within") {
            sts.service = OnceCell::from(Ok(Service::new(host, uri, Duration::from_millis(500))));
        }
        let message = sts
            .verify(&proof(&key(WORKER)), BINDING)
            .await
            .unwrap_err()
            .message;
        assert!(
            message.contains(expected),
            "{message}, expected: {expected}"
        );
    };
    let identity = fake::identity("123456789012", WORKER);
    let believed = stranger(response("200 OK", &identity)).await;
    let moved = format!(
        "HTTP/1.1 307 Temporary Redirect\r\nlocation: {believed}\r\ncontent-length: 0\r\n\r\n"
    );
    check(stranger(Some(moved)).await, "it answers with 307").await;
    check(
        stranger(response("500 Internal Server Error", &identity)).await,
        "it answers with 500",
    )
    .await;
    check(
        stranger(response("400 Bad Request", &fake::failure("Throttling"))).await,
        "it answers with 400",
    )
    .await;
    check(
        stranger(response("403 Forbidden", &fake::failure("ExpiredToken"))).await,
        "(ExpiredToken)",
    )
    .await;
    check(
        stranger(response("200 OK", "<html>Welcome</html>")).await,
        "something other than",
    )
    .await;
    let long = identity.clone() + &" ".repeat(256 << 10);
    check(
        stranger(response("200 OK", &long)).await,
        "more than 262144 bytes",
    )
    .await;
    check(stranger(None).await, "within 0.5 s").await;
    let other = fake::identity("210987654321", WORKER);
    check(
        stranger(response("200 OK", &other)).await,
        "neither as a role nor as a user",
    )
    .await;
    let nobody = TcpListener::bind("127.0.0.1:0")
        .await
        .unwrap()
        .local_addr()
        .unwrap();
    check(format!("http://{nobody}"), "AWS STS can't be reached: ").await;
}

#[test]
fn settings_that_would_let_in_others_are_refused() {
    let check = |change: fn(&mut Settings), expected: &str| {
        let mut settings = settings("http://127.0.0.1:1".to_owned());
        change(&mut settings);
        let found = settings
            .check()
            .map_or_else(|error| error.to_string(), |()| "good".to_owned());
        assert!(found.starts_with(expected), "{found}, expected: {expected}");
    };
    fn also(settings: &mut Settings, arn: &str) {
        settings.roles.push(AwsRole {
            arn: arn.to_owned(),
            pool: "gpu".to_owned(),
            labels: Default::default(),
        });
    }
    check(|_| (), "good");
    check(|settings| settings.endpoint = None, "good");
    check(
        |settings| {
            settings.endpoint = Some("https://vpce-1.sts.eu-central-1.vpce.amazonaws.com".into())
        },
        "good",
    );
    check(
        |settings| also(settings, "arn:aws:iam::123456789012:role/millgrid/worker-2"),
        "good",
    );
    check(
        |settings| also(settings, "arn:aws:iam::210987654321:role/millgrid/worker"),
        "good",
    );
    check(
        |settings| settings.region = "evil.example/".into(),
        "`evil.example/` isn't an AWS region",
    );
    for url in [
        "http://example.org",
        "http://127.0.0.1@example.org",
        "https://example.org/path",
        "ftp://a",
        "a",
        "",
    ] {
        let mut settings = settings(url.to_owned());
        assert_eq!(
            settings.check(),
            Err(SettingsError::Endpoint(url.to_owned()))
        );
        settings.endpoint = None;
        assert_eq!(settings.check(), Ok(()));
    }
    let same = "`arn:aws:iam::123456789012:role/other/Worker` is the role of another pool";
    check(
        |settings| also(settings, "arn:aws:iam::123456789012:role/other/Worker"),
        same,
    );
    check(
        |settings| also(settings, "arn:aws:iam::1:role/a"),
        "`arn:aws:iam::1:role/a` isn't the ARN of a role",
    );
    check(
        |settings| also(settings, "arn:aws:iam::123456789012:user/a"),
        "`arn:aws:iam::123456789012:user/a` isn't",
    );
    check(
        |settings| also(settings, "arn:aws:iam::123456789012:role/"),
        "`arn:aws:iam::123456789012:role/` isn't",
    );
    check(
        |settings| settings.accounts.push("12".into()),
        "`12` isn't an AWS account",
    );
}

#[test]
fn a_grant_lasts_while_a_role_gives_its_pool_and_labels() {
    for (pool, team, expected) in [
        ("cpu", Some("ml"), true),
        ("cpu", None, true),
        ("cpu", Some("hr"), false),
        ("gpu", None, false),
    ] {
        let labels = team
            .map(|team| ("team".to_owned(), team.to_owned()))
            .into_iter()
            .collect();
        let grant = Grant {
            pool: pool.to_owned(),
            labels,
            ..Grant::default()
        };
        assert_eq!(settings(String::new()).gives(&grant), expected, "{grant:?}");
    }
}
