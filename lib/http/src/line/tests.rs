//! Requests to a server that falls silent, on a line with short limits.
#![allow(clippy::unwrap_used)]

use std::{
    io::{self, BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    thread,
};

use futures::future::join_all;
use reqwest::Method;

use super::*;

const LIMITS: Limits = Limits {
    outage: Duration::from_secs(3),
    stall: Duration::from_millis(500),
};
/// Far less than the five minutes for which one try of an upload may be silent.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);
const PART_BYTES: usize = 8 << 20;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Habit {
    NeverShakesHands,
    NeverReads,
    NeverAnswers,
    StopsInItsAnswer,
    /// Takes a body at once, and has the answer only after twice the limit.
    Buffers,
    /// As a proxy whose S3 is gone: it takes a body, and refuses other requests as busy.
    BuffersInVain,
}

/// Returns the connection, so that it stays open.
fn serve(mut stream: TcpStream, habit: Habit) -> io::Result<TcpStream> {
    if matches!(habit, Habit::NeverShakesHands | Habit::NeverReads) {
        return Ok(stream);
    }

    let mut reader = BufReader::new(&stream);
    let lines = reader.by_ref().lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let length = head
        .iter()
        .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let body_bytes = io::copy(&mut reader.take(length.unwrap_or(0)), &mut io::sink())?;

    let (status, length) = match habit {
        Habit::StopsInItsAnswer => (200, 100),
        Habit::Buffers if body_bytes == 0 => (403, 1),
        Habit::BuffersInVain if body_bytes == 0 => (502, 1),
        Habit::Buffers => {
            thread::sleep(2 * LIMITS.outage);
            (200, 1)
        }
        _ => return Ok(stream),
    };
    write!(
        stream,
        "HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {length}\r\n\r\nx"
    )?;
    Ok(stream)
}

fn server(habit: Habit) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let has_tls = habit == Habit::NeverShakesHands;
    let scheme = if has_tls { "https" } else { "http" };
    let url = format!("{scheme}://{}/bucket/key", listener.local_addr().unwrap());

    thread::spawn(move || {
        let mut served = Vec::new();
        for stream in listener.incoming().flatten() {
            served.push(thread::spawn(move || serve(stream, habit)));
        }
    });
    url
}

/// A line, and the stalls that it has reported.
fn line() -> (Line, Arc<Mutex<Vec<Stall>>>) {
    let stalls = Arc::new(Mutex::new(Vec::new()));
    let reported = Arc::clone(&stalls);
    let on_stall = Arc::new(move |stall| lock(&reported).push(stall));

    let line = Line::with_limits(LIMITS, None, Arc::new(|_| ()), on_stall);
    (line, stalls)
}

async fn send(line: &Line, url: &str, method: Method, bytes: usize) -> Result<u16, LineError> {
    let request = Request::builder().method(method).uri(url);
    let request = request.body(Bytes::from(vec![0; bytes])).unwrap();
    let manner = Manner {
        first_contact: MAX_OUTAGE,
        has_detour: false,
        reads_whole: true,
        carrier: None,
    };

    let sending = tokio::time::timeout(TEST_TIMEOUT, line.send_with(request, manner));
    Ok(sending.await.unwrap()?.status().as_u16())
}

#[tokio::test]
async fn every_request_reports_every_silence_once_and_gives_up() {
    let requests = [
        (Method::GET, 0),
        (Method::DELETE, 0),
        (Method::POST, 0),
        (Method::POST, 200),
        (Method::PUT, 10),
        (Method::PUT, PART_BYTES),
    ];
    let habits = [
        Habit::NeverShakesHands,
        Habit::NeverReads,
        Habit::NeverAnswers,
        Habit::StopsInItsAnswer,
    ];

    let check = async |habit: Habit, (method, bytes): (Method, usize)| {
        let case = format!("{habit:?}, {method} of {bytes} bytes");
        let (line, stalls) = line();

        let error = send(&line, &server(habit), method, bytes).await;
        let message = error.unwrap_err().to_string();
        assert!(message.contains("hasn't answered"), "{case}: {message}");
        assert_eq!(lock(&stalls).len(), 1, "{case}");
    };
    let cases = habits.map(|habit| requests.clone().map(|request| check(habit, request)));
    join_all(cases.into_iter().flatten()).await;
}

#[tokio::test]
async fn an_upload_outlasts_the_limit_while_s3_answers_through_the_proxy() {
    let (line, stalls) = line();
    let url = server(Habit::Buffers);

    let status = send(&line, &url, Method::PUT, 1 << 20).await;
    assert_eq!(status.unwrap(), 200);
    assert_eq!(*lock(&stalls), [Stall::UnconfirmedUpload]);
}

#[tokio::test]
async fn a_proxy_without_s3_is_given_up_and_later_requests_do_not_wait_again() {
    let (line, _) = line();

    let first = send(&line, &server(Habit::BuffersInVain), Method::PUT, 1 << 20).await;
    assert!(matches!(first, Err(LineError::Lost(_))), "{first:?}");

    let later = send(&line, &server(Habit::Buffers), Method::GET, 0).await;
    assert!(matches!(later, Err(LineError::Lost(_))), "{later:?}");
}

#[tokio::test]
async fn a_server_that_accepts_connections_gets_the_whole_limit_for_its_first_answer() {
    let limits = Limits {
        outage: Pool::first().silence() + Duration::from_secs(1),
        ..LIMITS
    };
    let error = async |habit: Habit, has_detour: bool| {
        let line = Line::with_limits(limits, None, Arc::new(|_| ()), Arc::new(|_| ()));
        let request = Request::get(server(habit)).body(Bytes::new()).unwrap();
        let manner = Manner {
            first_contact: Duration::ZERO,
            has_detour,
            reads_whole: false,
            carrier: None,
        };
        line.send_with(request, manner).await.err().unwrap()
    };

    let (slow, unconnected, avoidable) = futures::join!(
        error(Habit::NeverAnswers, false),
        error(Habit::NeverShakesHands, false),
        error(Habit::NeverAnswers, true),
    );
    assert!(matches!(slow, LineError::Lost(_)), "{slow:?}");
    assert!(
        matches!(unconnected, LineError::Unreached(_)),
        "{unconnected:?}"
    );
    assert!(
        matches!(avoidable, LineError::Unreached(_)),
        "{avoidable:?}"
    );
}
