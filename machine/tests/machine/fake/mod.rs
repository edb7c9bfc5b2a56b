//! A fake of AWS on loopback: a machine's metadata service, and the few calls of EC2 and Systems Manager that it makes
//! for its volumes and secrets. As there, what was asked for takes a while: each look finds it one state further.
//!
//! The fake is shared by the tests inside of the program and by those that run it.
#![allow(
    clippy::unwrap_used,
    dead_code,
    reason = "each of those who share it uses a part"
)]

mod metadata;
mod volumes;

use std::{
    collections::BTreeMap,
    io::{BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    sync::{Arc, Mutex, MutexGuard},
    thread,
};

pub use volumes::FakeVolume;

/// This machine.
pub const ME: &str = "i-me";
/// The machine's zone.
pub const ZONE: &str = "eu-central-1a";

/// All fake services, behind one address.
pub struct Aws {
    /// `http://127.0.0.1:PORT`.
    pub url: String,
    state: Arc<Mutex<State>>,
}

/// The fake's resources, and the calls that it has received.
#[derive(Default)]
pub struct State {
    /// The instance metadata, by path below `/latest/`.
    pub metadata: BTreeMap<String, String>,
    /// Volumes of EBS.
    pub volumes: Vec<FakeVolume>,
    /// States of instances.
    pub instances: BTreeMap<String, String>,
    /// Parameters of Systems Manager.
    pub parameters: BTreeMap<String, String>,
    /// The actions that were carried out, except read-only ones.
    pub calls: Vec<String>,
    /// The number of further EC2 calls that succeed; later ones fail.
    pub calls_left: Option<usize>,
    /// The number of further EC2 calls that are throttled.
    pub throttled: usize,
    tokens: BTreeMap<String, String>,
}

/// A request.
struct Request {
    line: String,
    headers: Vec<(String, String)>,
    body: String,
}

/// Status and body.
type Answer = (u16, String);

impl Aws {
    /// Begins to answer.
    pub fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let state = State {
            metadata: metadata::usual(),
            ..State::default()
        };
        let state = Arc::new(Mutex::new(state));
        let shared = Arc::clone(&state);
        thread::spawn(move || {
            for stream in listener.incoming() {
                let state = Arc::clone(&shared);
                thread::spawn(move || serve(stream.unwrap(), &state));
            }
        });
        Self { url, state }
    }

    /// Locks the fake's state.
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// The environment variables that point a program at the fake services.
    pub fn variables(&self) -> [(&'static str, &str); 2] {
        ["AWS_EC2_METADATA_SERVICE_ENDPOINT", "AWS_ENDPOINT_URL"]
            .map(|name| (name, self.url.as_str()))
    }
}

impl Request {
    fn read(stream: &TcpStream) -> Option<Self> {
        let mut reader = BufReader::new(stream);
        let mut line = String::new();
        reader.read_line(&mut line).ok()?;
        let mut headers = Vec::new();
        loop {
            let mut header = String::new();
            reader.read_line(&mut header).ok()?;
            let Some((name, value)) = header.trim().split_once(':') else {
                break;
            };
            headers.push((name.to_lowercase(), value.trim().to_owned()));
        }
        let mut request = Self {
            line: line.trim().strip_suffix(" HTTP/1.1")?.to_owned(),
            headers,
            body: String::new(),
        };
        let length = request
            .header("content-length")
            .and_then(|length| length.parse().ok())
            .unwrap_or(0);
        reader.take(length).read_to_string(&mut request.body).ok()?;
        Some(request)
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.headers
            .iter()
            .find(|(known, _)| known == name)
            .map(|(_, value)| value.as_str())
    }

    /// Whether the role that the metadata service names has signed the request for this service.
    fn is_signed_for(&self, service: &str) -> bool {
        let scope = format!("/eu-central-1/{service}/aws4_request");
        self.header("authorization")
            .is_some_and(|signed| signed.contains("of-the-role/") && signed.contains(&scope))
    }
}

fn serve(mut stream: TcpStream, state: &Mutex<State>) {
    let Some(request) = Request::read(&stream) else {
        return;
    };
    let (status, body) = answer(&request, &mut state.lock().unwrap());
    let ttl = request
        .header("x-aws-ec2-metadata-token-ttl-seconds")
        .unwrap_or("0");
    let head = format!(
        "HTTP/1.1 {status} X\r\ncontent-length: {}\r\nconnection: close\r\nx-aws-ec2-metadata-token-ttl-seconds: {ttl}\r\n\r\n",
        body.len()
    );
    let _ = stream.write_all((head + &body).as_bytes());
}

fn answer(request: &Request, state: &mut State) -> Answer {
    if request.line != "POST /" {
        return metadata::answer(request, state);
    }
    if request.header("x-amz-target") == Some("AmazonSSM.GetParameter") {
        let body: serde_json::Value = serde_json::from_str(&request.body).unwrap();
        let name = body["Name"].as_str().unwrap();
        return match state.parameters.get(name) {
            _ if !request.is_signed_for("ssm") => {
                (400, r#"{"__type": "IncompleteSignature"}"#.to_owned())
            }
            Some(value) => (
                200,
                format!(r#"{{"Parameter": {{"Name": "{name}", "Value": "{value}"}}}}"#),
            ),
            None => (400, r#"{"__type": "ParameterNotFound"}"#.to_owned()),
        };
    }
    let fields: BTreeMap<String, String> = form_urlencoded::parse(request.body.as_bytes())
        .map(|(key, value)| (key.into_owned(), value.into_owned()))
        .collect();
    match fields["Version"].as_str() {
        "2016-11-15" if request.is_signed_for("ec2") => volumes::answer(&fields, state),
        _ => volumes::refuse("AuthFailure"),
    }
}
