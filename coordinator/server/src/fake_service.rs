//! An HTTP server on the loopback interface that stands in for a service of AWS in tests.

#![allow(clippy::unwrap_used)]

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::TcpListener,
    thread,
};

use millgrid_aws::Access;

/// Answers each request, given its head, with a status and a body. Header lines may follow the status, as in
/// `"200 OK\r\netag: x"`. Returns the settings of a client.
pub fn serve(mut answer: impl FnMut(&str) -> (&'static str, String) + Send + 'static) -> Access {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());

    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let head = read_request(BufReader::new(&stream));
            let (status, body) = answer(&head);

            let length = body.len();
            let response = format!(
                "HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}"
            );
            stream.write_all(response.as_bytes()).unwrap();
        }
    });

    Access {
        endpoint: Some(endpoint),
        region: Some("us-east-1".to_owned()),
        credentials: Some(("key".to_owned(), "secret".to_owned())),
        attempts: 1,
        ..Access::default()
    }
}

/// Reads a whole request, and returns its head.
fn read_request(mut reader: BufReader<impl Read>) -> String {
    let mut head = String::new();
    while reader.read_line(&mut head).unwrap() > "\r\n".len() {}

    let length = head
        .lines()
        .find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
    reader.read_exact(&mut body).unwrap();
    head
}
