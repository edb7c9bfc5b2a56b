//! Calls that tasks make through their worker: handed on with the attempt's name, as long as it runs.

use crate::grid::{Grid, REFUSED_ONCE, TIMEOUT, await_true, command, key, read};
use proto::inside::{ATTEMPT_HEADER, TOKEN_HEADER};
use proto::v1::{
    AttemptKey, FetchBlobRequest, Instructions, Kill, WorkerMessage,
    coordinator_message::Message as Down,
    worker_session_service_client::WorkerSessionServiceClient,
};
use tokio::time::timeout;
use tonic::{
    Code, Request, Status,
    transport::{Channel, Endpoint},
};

/// The values in a task's environment: the socket and its secret.
fn told(grid: &Grid, key: AttemptKey) -> (String, String) {
    let spool = grid.directory(key).join("stdout");
    await_true(|| std::fs::read_to_string(&spool).is_ok_and(|text| text.ends_with('\n')));
    let text = read(&spool);
    let (endpoint, token) = text.trim().split_once(' ').unwrap();
    (endpoint.to_owned(), token.to_owned())
}

async fn connect(endpoint: &str) -> WorkerSessionServiceClient<Channel> {
    WorkerSessionServiceClient::new(
        Endpoint::from_shared(endpoint.to_owned())
            .unwrap()
            .connect()
            .await
            .unwrap(),
    )
}

fn with<T>(token: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request
        .metadata_mut()
        .insert(TOKEN_HEADER, token.parse().unwrap());
    // The worker must ignore an attempt header that the task sets itself.
    request
        .metadata_mut()
        .insert(ATTEMPT_HEADER, "7.7.7".parse().unwrap());
    request
}

async fn whose(
    client: &mut WorkerSessionServiceClient<Channel>,
    token: &str,
) -> Result<String, Status> {
    let answer = client
        .fetch_blob(with(token, FetchBlobRequest::default()))
        .await?;
    Ok(String::from_utf8(answer.into_inner().data.to_vec()).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tasks_calls_are_handed_on_until_it_ends() {
    let mut grid = Grid::start().await;
    let agent = grid.start_worker("");
    let session = grid.session().await;
    let script = "echo $MILLGRID_ENDPOINT $MILLGRID_TASK_TOKEN; exec sleep 600";
    session.grant(1, command(&["sh", "-c", script]), &[key(1, 0), key(1, 1)]);
    let (endpoint, token) = told(&grid, key(1, 0));
    let (_, other) = told(&grid, key(1, 1));
    assert!(!grid.log().contains(&token), "secrets are in no log");
    let mut client = connect(&endpoint).await;
    assert_eq!(whose(&mut client, &token).await.unwrap(), "1.0.1");
    assert_eq!(whose(&mut client, &other).await.unwrap(), "1.1.1");
    for wrong in ["", "1.0.1", &token.replacen("1.0.1", "1.1.1", 1)] {
        assert_eq!(
            whose(&mut client, wrong).await.unwrap_err().code(),
            Code::Unauthenticated,
            "{wrong}"
        );
    }

    // A restarted agent accepts the same secrets on the same socket.
    agent.kill();
    let _agent = grid.start_worker("");
    let (session, open) = grid.connection().await;
    session.open(1, open.resume.unwrap().connection, 0);
    await_true(|| {
        std::os::unix::net::UnixStream::connect(endpoint.trim_start_matches("unix:")).is_ok()
    });
    let mut client = connect(&endpoint).await;
    assert_eq!(whose(&mut client, &token).await.unwrap(), "1.0.1");

    // A stream is open when its task ends.
    let (_messages, stream) = tokio::sync::mpsc::channel::<WorkerMessage>(1);
    let stream = tokio_stream::wrappers::ReceiverStream::new(stream);
    let mut answers = client
        .session(with(&token, stream))
        .await
        .unwrap()
        .into_inner();
    let kill = Kill {
        attempt: Some(key(1, 0)),
        ..Kill::default()
    };
    session.send(Down::Instructions(Instructions {
        index: 2,
        kills: vec![kill],
        ..Default::default()
    }));
    let ended = timeout(TIMEOUT, answers.message())
        .await
        .unwrap()
        .unwrap_err();
    assert_eq!(ended.code(), Code::PermissionDenied, "{ended}");
    assert_eq!(
        whose(&mut client, &token).await.unwrap_err().code(),
        Code::PermissionDenied
    );
    assert_eq!(
        whose(&mut client, &other).await.unwrap(),
        "1.1.1",
        "others go on"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_may_call_again_when_a_coordinator_refuses_its_workers_certificate() {
    let mut grid = Grid::start().await;
    let _agent = grid.start_worker("");
    let session = grid.session().await;
    let script = "echo $MILLGRID_ENDPOINT $MILLGRID_TASK_TOKEN; exec sleep 600";
    let attempt = key(REFUSED_ONCE, 0);
    session.grant(REFUSED_ONCE, command(&["sh", "-c", script]), &[attempt]);
    let (endpoint, token) = told(&grid, attempt);
    let mut client = connect(&endpoint).await;

    let refusal = whose(&mut client, &token).await.unwrap_err();
    assert_eq!(refusal.code(), Code::Unavailable, "{refusal}");
    assert!(refusal.message().contains("out of date"), "{refusal}");

    let caller = whose(&mut client, &token).await.unwrap();
    assert_eq!(caller, format!("{REFUSED_ONCE}.0.1"));
}
