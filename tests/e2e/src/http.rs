//! A minimal HTTP server for the stand-ins of AWS's services.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    thread,
};

/// The response to one request.
#[derive(Debug)]
pub struct Reply {
    status: u16,
    headers: String,
    body: Vec<u8>,
}

impl Reply {
    /// A response without further headers.
    pub fn new(status: u16, body: impl Into<Vec<u8>>) -> Self {
        Self {
            status,
            headers: String::new(),
            body: body.into(),
        }
    }

    /// Adds a header.
    pub fn header(self, name: &str, value: &str) -> Self {
        Self {
            headers: format!("{}{name}: {value}\r\n", self.headers),
            ..self
        }
    }
}

/// Serves on a free port until the test's process ends, and returns the URL. `answer` turns a request's head and body into a
/// status and a body. A connection carries one request.
pub fn serve(answer: impl Fn(&str, &str) -> (u16, String) + Clone + Send + 'static) -> String {
    serve_bytes(move |head, body| {
        let (status, text) = answer(head, std::str::from_utf8(body).unwrap());
        Reply::new(status, text)
    })
}

/// Like [`serve`], for binary bodies and responses with headers.
pub fn serve_bytes(answer: impl Fn(&str, &[u8]) -> Reply + Clone + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let answer = answer.clone();
            thread::spawn(move || {
                let Some((asked, body)) = read(&stream) else {
                    return;
                };
                let Reply {
                    status,
                    headers,
                    body,
                } = answer(&asked, &body);
                let head = format!(
                    "HTTP/1.1 {status} \r\n{headers}content-length: {}\r\nconnection: close",
                    body.len()
                );
                let body = if asked.starts_with("HEAD ") {
                    &[][..]
                } else {
                    &body
                };
                let _ = stream.write_all(&[head.as_bytes(), b"\r\n\r\n", body].concat());
            });
        }
    });
    url
}

/// Head and body; `None` without a whole request, since a caller may be killed in the middle of it.
fn read(stream: &TcpStream) -> Option<(String, Vec<u8>)> {
    let mut reader = BufReader::new(stream);
    let mut head = String::new();
    while reader.read_line(&mut head).ok()? > 2 {}
    let length = head
        .to_lowercase()
        .lines()
        .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body).ok()?;
    head.ends_with("\r\n\r\n").then_some((head, body))
}
