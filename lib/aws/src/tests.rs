//! The standard AWS configuration, and errors, against stand-ins on loopback. Each setting is tried in a child process,
//! because the environment decides.
#![allow(clippy::unwrap_used)]

use std::{
    env, fs,
    io::{BufRead, BufReader, Read, Write},
    net::TcpListener,
    path::Path,
    process::Command,
    sync::mpsc,
    thread,
    time::Duration,
};

use aws_sdk_s3::presigning::PresigningConfig;

use crate::{
    Access, CallError, Role,
    caller::{credentials_of, sts_endpoint},
    connect,
    direct::{Direct, Request},
    is_absent, load,
};

const KEYS: [(&str, &str); 2] = [
    ("AWS_ACCESS_KEY_ID", "own"),
    ("AWS_SECRET_ACCESS_KEY", "secret"),
];

/// A server's URL, and the heads of its requests. `answer` makes the status with any headers, and the body.
fn serve(answer: fn(&str) -> (&'static str, &'static str)) -> (String, mpsc::Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (sender, heads) = mpsc::channel();
    thread::spawn(move || {
        for stream in listener.incoming().map(Result::unwrap) {
            let mut reader = BufReader::new(&stream);
            let mut head = String::new();
            while reader.read_line(&mut head).unwrap() > 2 {}
            let length = head
                .lines()
                .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            reader
                .read_exact(&mut vec![0; length.unwrap_or(0)])
                .unwrap();
            let (status, body) = answer(&head);
            let _ = sender.send(head);
            let length = body.len();
            let _ = write!(
                &stream,
                "HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}"
            );
        }
    });
    (url, heads)
}

fn access(endpoint: &str) -> Access {
    let endpoint = Some(endpoint.to_owned());
    let region = Some("eu-west-1".to_owned());
    Access {
        endpoint,
        region,
        credentials: Some(("own".to_owned(), "secret".to_owned())),
        ..Access::default()
    }
}

async fn get_directly(access: Access, client: &aws_sdk_s3::Client) -> bool {
    let request = Request {
        method: "GET",
        bucket: "lab",
        key: "k",
        ..Request::default()
    };
    Direct::new(access, client.clone())
        .await
        .send(request)
        .await
        .is_some()
}

/// The answer to a question, from a process that has only these variables.
fn ask(question: &str, home: &Path, variables: &[(&str, &str)]) -> String {
    let output = Command::new(env::current_exe().unwrap())
        .args(["--exact", "tests::child", "--ignored", "--nocapture"])
        .env_clear()
        .env("HOME", home)
        .envs([
            ("QUESTION", question),
            ("AWS_REGION", "us-east-2"),
            ("AWS_EC2_METADATA_DISABLED", "true"),
        ])
        .envs(variables.iter().copied())
        .output()
        .unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let answer = text.lines().find_map(|line| line.strip_prefix("answer: "));
    answer
        .unwrap_or_else(|| panic!("{text}{}", String::from_utf8_lossy(&output.stderr)))
        .to_owned()
}

/// The child process of [`ask`]. Without a question it does nothing.
#[tokio::test]
#[ignore = "helper process"]
async fn child() {
    let Ok(question) = env::var("QUESTION") else {
        return;
    };
    let access = Access {
        attempts: 1,
        ..Access::default()
    };
    let client = connect(access.clone()).await;
    let answer = match question.as_str() {
        "key" => credentials_of(&load(access).await)
            .await
            .unwrap()
            .access_key_id()
            .to_owned(),
        "endpoints" => {
            let life = PresigningConfig::expires_in(Duration::from_secs(60)).unwrap();
            let object = client
                .get_object()
                .bucket("lab")
                .key("k")
                .presigned(life)
                .await
                .unwrap();
            format!(
                "{} {:?}",
                object.uri().split('?').next().unwrap(),
                sts_endpoint("us-east-2").await.unwrap()
            )
        }
        _ => {
            let by_sdk = client
                .get_object()
                .bucket("lab")
                .key("k")
                .send()
                .await
                .is_ok();
            format!("{by_sdk} {}", get_directly(access, &client).await)
        }
    };
    println!("\nanswer: {answer}");
}

fn home_with(files: &[(&str, &str)]) -> tempfile::TempDir {
    let home = tempfile::tempdir().unwrap();
    for (name, text) in files {
        let path = home.path().join(".aws").join(name);
        fs::create_dir_all(path.parent().unwrap())
            .and_then(|()| fs::write(&path, text))
            .unwrap();
    }
    home
}

#[test]
#[cfg(feature = "aws")]
fn profiles_with_a_process_single_sign_on_or_a_login_have_credentials() {
    let (portal, _) = serve(|_| {
        let body = r#"{"roleCredentials":
            {"accessKeyId": "by-sso", "secretAccessKey": "s", "sessionToken": "t", "expiration": 4070908800000}}"#;
        ("200 OK", body)
    });
    let config = "[profile process]\ncredential_process = /bin/cat $HOME/.aws/process.json\n\
        [profile login]\nlogin_session = ann\n\
        [profile sso]\nsso_start_url = https://sso.invalid/start\nsso_region = us-east-2\n\
        sso_account_id = 123456789012\nsso_role_name = lab\n";
    let login = r#"{"accessToken": {"accessKeyId": "by-login", "secretAccessKey": "s", "sessionToken": "t",
        "accountId": "123456789012", "expiresAt": "2099-01-01T00:00:00Z"},
        "tokenType": "aws_sigv4", "refreshToken": "r", "idToken": "i", "clientId": "c", "dpopKey": "k"}"#;
    // The caches are named after the SHA-1 of the start URL and the SHA-256 of the session.
    let home = home_with(&[
        ("config", config),
        (
            "process.json",
            r#"{"Version": 1, "AccessKeyId": "by-process", "SecretAccessKey": "s"}"#,
        ),
        (
            "sso/cache/24259bbb4f9566835fa614515705228e45bf6f67.json",
            r#"{"accessToken": "t", "expiresAt": "2099-01-01T00:00:00Z"}"#,
        ),
        (
            "login/cache/49915e0d7d4b402e3017d010bc1c0e83cac6c797d6c16e66340fe3268693a6a1.json",
            login,
        ),
    ]);
    for profile in ["process", "sso", "login"] {
        let variables = [
            ("AWS_PROFILE", profile),
            ("AWS_ENDPOINT_URL_SSO", &portal),
            ("AWS_ENDPOINT_URL_SIGNIN", &portal),
            ("PATH", "/bin"),
        ];
        assert_eq!(ask("key", home.path(), &variables), format!("by-{profile}"));
    }
}

#[test]
fn endpoints_follow_the_environment_and_the_profile() {
    let config =
        "[profile lab]\nservices = own\n[services own]\ns3 =\n  endpoint_url = http://s3.invalid\n";
    let home = home_with(&[("config", config)]);
    for (variable, expected) in [
        (
            ("AWS_USE_FIPS_ENDPOINT", "true"),
            r#"https://lab.s3-fips.us-east-2.amazonaws.com/k Variant("sts-fips.us-east-2.amazonaws.com")"#,
        ),
        (
            ("AWS_USE_DUALSTACK_ENDPOINT", "true"),
            r#"https://lab.s3.dualstack.us-east-2.amazonaws.com/k Variant("sts.us-east-2.api.aws")"#,
        ),
        (
            ("AWS_ENDPOINT_URL", "https://all.invalid"),
            r#"https://all.invalid/lab/k Configured("https://all.invalid")"#,
        ),
        (("AWS_PROFILE", "lab"), "http://s3.invalid/lab/k Standard"),
    ] {
        assert_eq!(
            ask("endpoints", home.path(), &[KEYS[0], KEYS[1], variable]),
            expected
        );
    }
}

#[test]
fn the_proxy_gets_requests_to_s3_but_none_to_loopback_or_the_metadata_service() {
    let (proxy, proxied) = serve(|_| ("200 OK", ""));
    let home = home_with(&[]);
    let (local, _) = serve(|head| match head.split(' ').nth(1).unwrap() {
        "/latest/api/token" => (
            "200 OK\r\nx-aws-ec2-metadata-token-ttl-seconds: 600",
            "token",
        ),
        "/latest/meta-data/iam/security-credentials/" => ("200 OK", "role"),
        _ => (
            "200 OK",
            r#"{"AccessKeyId": "k", "SecretAccessKey": "s", "Token": "t", "Expiration": "2099-01-01T00:00:00Z"}"#,
        ),
    });
    let get_from = |s3: &str| {
        let variables = [
            ("ALL_PROXY", proxy.as_str()),
            ("AWS_ENDPOINT_URL_S3", s3),
            ("AWS_EC2_METADATA_DISABLED", "false"),
            ("AWS_EC2_METADATA_SERVICE_ENDPOINT", &local),
        ];
        (
            ask("get", home.path(), &variables),
            proxied.try_iter().collect::<Vec<_>>(),
        )
    };
    assert_eq!(get_from(&local), ("true true".to_owned(), Vec::new()));
    let (answer, heads) = get_from("http://s3.invalid");
    assert_eq!((answer.as_str(), heads.len()), ("true true", 2));
    assert!(
        heads
            .iter()
            .all(|head| head.starts_with("GET http://s3.invalid/lab/k")),
        "{heads:?}"
    );
    let (_, heads) = get_from("https://s3.invalid");
    assert!(heads.len() == 2, "{heads:?}");
    assert!(
        heads
            .iter()
            .all(|head| head.starts_with("CONNECT s3.invalid:443 ")),
        "{heads:?}"
    );
}

#[tokio::test]
async fn with_a_skewed_clock_the_fast_path_steps_aside_and_the_sdk_corrects_it() {
    let (url, _) = serve(|head| match head.contains("x-amz-date: 209901") {
        true => ("200 OK", ""),
        false => (
            "403 Forbidden\r\ndate: Thu, 15 Jan 2099 12:00:00 GMT",
            "<Error><Code>RequestTimeTooSkewed</Code></Error>",
        ),
    });
    let client = connect(access(&url)).await;
    assert!(!get_directly(access(&url), &client).await);
    client
        .get_object()
        .bucket("lab")
        .key("k")
        .send()
        .await
        .unwrap();
}

#[tokio::test]
async fn only_a_listing_without_the_key_proves_that_an_object_is_absent() {
    let (url, _) = serve(|head| match head {
        _ if head.contains("prefix=denied") => ("403 Forbidden", ""),
        _ if head.contains("prefix=lead") => (
            "200 OK",
            "<ListBucketResult><Contents><Key>leads</Key></Contents></ListBucketResult>",
        ),
        _ => ("200 OK", "<ListBucketResult></ListBucketResult>"),
    });
    let client = connect(access(&url)).await;
    for (key, expected) in [
        ("cluster", true),
        ("lead", true),
        ("leads", false),
        ("denied", false),
    ] {
        assert_eq!(is_absent(&client, "lab", key).await, expected, "{key}");
    }
}

#[tokio::test]
async fn throttling_and_outages_are_transient_and_denials_are_not() {
    let assume = async |answer: fn(&str) -> (&'static str, &'static str)| -> CallError {
        let role = Role::new(
            "arn".to_owned(),
            Access {
                attempts: 1,
                ..access(&serve(answer).0)
            },
        )
        .await;
        role.assume("session", "{}").await.unwrap_err()
    };
    let denied = assume(|_| {
        (
            "403 No",
            "<ErrorResponse><Error><Code>AccessDenied</Code><Message>not you</Message></Error></ErrorResponse>",
        )
    });
    let denied = denied.await;
    assert_eq!(
        (denied.to_string().as_str(), denied.is_transient),
        ("AccessDenied: not you", false)
    );
    let throttled = assume(|_| {
        (
            "400 No",
            "<ErrorResponse><Error><Code>Throttling</Code></Error></ErrorResponse>",
        )
    });
    assert!(throttled.await.is_transient);
    assert!(assume(|_| ("503 No", "")).await.is_transient);
    assert!(assume(|_| ("no status", "")).await.is_transient);
}
