//! A minimal HTTP server for the stand-ins of AWS's services.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    thread,
};

/// Serves on a free port until the test's process ends, and returns the URL. `answer` turns a request's head and body into a
/// status and a body. A connection carries one request.
pub fn serve(answer: impl Fn(&str, &str) -> (u16, String) + Clone + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let answer = answer.clone();
            thread::spawn(move || {
                let Some((status, text)) = read(&stream).map(|(head, body)| answer(&head, &body)) else { return };
                let head = format!("HTTP/1.1 {status} \r\ncontent-length: {}\r\nconnection: close", text.len());
                let _ = write!(stream, "{head}\r\n\r\n{text}");
            });
        }
    });
    url
}

/// Head and body; `None` without a whole body, since a caller may be killed in the middle of its request.
fn read(stream: &TcpStream) -> Option<(String, String)> {
    let (mut reader, mut head) = (BufReader::new(stream), String::new());
    while reader.read_line(&mut head).ok()? > 2 {}
    let length: usize =
        head.to_lowercase().lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok())?;
    let mut body = vec![0; length];
    reader.read_exact(&mut body).ok()?;
    Some((head, String::from_utf8(body).unwrap()))
}
