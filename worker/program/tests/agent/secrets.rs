//! Secrets: a task has their values, and nothing else does.

use std::{fs, path::Path};

use proto::v1::{Cause, JobSpec};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

use crate::grid::{Grid, REFUSED_ONCE, WITHOUT_SECRETS, command, key, read, summary};

/// AWS Systems Manager with one parameter, for requests as it wants them. It drops its first two connections.
async fn start_parameters() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    tokio::spawn(async move {
        for _ in 0..2 {
            drop(listener.accept().await.unwrap());
        }
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            tokio::spawn(answer(stream));
        }
    });
    url
}

async fn answer(mut stream: TcpStream) {
    let mut asked = String::new();
    while !asked.ends_with('}') {
        let mut buffer = [0; 4096];
        let length = stream.read(&mut buffer).await.unwrap();
        asked.push_str(std::str::from_utf8(&buffer[..length]).unwrap());
    }
    let wanted = [
        "x-amz-target: AmazonSSM.GetParameter",
        "/us-east-1/ssm/aws4_request",
        "\"WithDecryption\":true",
    ];
    let signs_target = asked
        .lines()
        .any(|line| line.contains("SignedHeaders=") && line.contains("x-amz-target"));
    let (status, body) = match wanted.iter().all(|part| asked.contains(part)) && signs_target {
        false => ("400 Bad Request", r#"{"__type":"ValidationException"}"#),
        true if asked.contains(r#""Name":"/lab/db""#) => (
            "200 OK",
            r#"{"Parameter":{"Name":"/lab/db","Type":"SecureString","Value":"hunter=2 \"x\""}}"#,
        ),
        true => ("400 Bad Request", r#"{"__type":"ParameterNotFound"}"#),
    };
    let response = format!(
        "HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(response.as_bytes()).await.unwrap();
}

/// The files below a folder with a text in them, by name.
fn files_with(folder: &Path, text: &[u8]) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).unwrap().flatten() {
        let kind = entry.file_type().unwrap();
        if kind.is_dir() {
            found.extend(files_with(&entry.path(), text));
        } else if kind.is_file()
            && fs::read(entry.path())
                .unwrap()
                .windows(text.len())
                .any(|part| part == text)
        {
            found.push(entry.file_name().into_string().unwrap());
        }
    }
    found
}

fn with(secrets: &[(&str, &str)]) -> JobSpec {
    let secrets = secrets
        .iter()
        .map(|(name, source)| (name.to_string(), source.to_string()))
        .collect();
    JobSpec {
        secrets,
        ..command(&[
            "sh",
            "-c",
            "echo \"$KEY|$DB\" >&2; test \"$KEY$DB\"; exec env -u KEY -u DB",
        ])
    }
}

#[tokio::test]
async fn values_come_from_files_and_from_aws_and_stay_in_the_task() {
    let mut grid = Grid::start().await;
    let folder = grid.state_dir().parent().unwrap().to_owned();
    let vault = folder.join("vault");
    fs::create_dir(&vault).unwrap();
    fs::write(vault.join("key"), "s3same\n").unwrap();
    let url = start_parameters().await;
    let extra = format!("secrets_dir = '{}'\n", vault.display());
    let _agent = grid.start_worker_with(&extra, &[("AWS_ENDPOINT_URL_SSM", &url)]);
    let mut session = grid.session().await;
    session.grant(
        1,
        with(&[("KEY", "file:key"), ("DB", "ssm:/lab/db")]),
        &[key(1, 0)],
    );
    let (_, ended) = session.ended().await;
    assert_eq!(summary(&ended), (Cause::ExitCode, 0, 0), "{}", grid.log());
    assert_eq!(
        read(&grid.directory(key(1, 0)).join("stderr")),
        "s3same|hunter=2 \"x\"\n"
    );
    // The values appear in no file but the task's own output.
    fs::remove_file(vault.join("key")).unwrap();
    for value in ["s3same", "hunter=2"] {
        assert_eq!(files_with(&folder, value.as_bytes()), ["stderr"]);
    }
    for (job, secrets, expected) in [
        (
            WITHOUT_SECRETS,
            [("KEY", "file:key")],
            "nobody granted them",
        ),
        (2, [("KEY", "file:key")], "`file:key`"),
        (3, [("DB", "ssm:/lab/other")], "ParameterNotFound"),
    ] {
        session.grant(job, with(&secrets), &[key(job, 0)]);
        let (_, ended) = session.ended().await;
        assert_eq!(
            (ended.cause(), ended.retryable),
            (Cause::StageIn, false),
            "{ended:?}"
        );
        assert!(ended.detail.contains(expected), "{ended:?}");
    }
}

#[tokio::test]
async fn a_task_gets_its_secrets_although_one_connection_is_refused() {
    let mut grid = Grid::start().await;
    let vault = tempfile::tempdir().unwrap();
    fs::write(vault.path().join("key"), "s3same").unwrap();
    let extra = format!("secrets_dir = '{}'\n", vault.path().display());
    let _agent = grid.start_worker_with(&extra, &[]);
    let mut session = grid.session().await;

    let spec = JobSpec {
        secrets: [("KEY".to_owned(), "file:key".to_owned())].into(),
        ..command(&["sh", "-c", "test $KEY = s3same"])
    };
    session.grant(REFUSED_ONCE, spec, &[key(REFUSED_ONCE, 0)]);

    let (_, ended) = session.ended().await;
    assert_eq!(summary(&ended), (Cause::ExitCode, 0, 0), "{ended:?}");
}
