//! A coordinator's metrics, read from `/metrics`.

use std::{
    io::{Read, Write},
    net::TcpStream,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, ensure};
use rustls::{ClientConfig, ClientConnection, StreamOwned, pki_types::ServerName};

/// The numbers of one coordinator, asked for with a client's certificate.
pub fn fetch(address: &str, mut config: ClientConfig) -> anyhow::Result<String> {
    // This request is HTTP/1.1.
    config.alpn_protocols.clear();
    let stream = TcpStream::connect(address).context("no connection to the metrics")?;
    stream.set_read_timeout(Some(Duration::from_secs(10)))?;
    let connection = ClientConnection::new(Arc::new(config), ServerName::try_from("127.0.0.1")?)?;
    let mut tls = StreamOwned::new(connection, stream);
    write!(
        tls,
        "GET /metrics HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n"
    )?;
    let mut answer = Vec::new();
    match tls.read_to_end(&mut answer) {
        // The server closes without a TLS goodbye.
        Err(error) if error.kind() != std::io::ErrorKind::UnexpectedEof => return Err(error.into()),
        _ => {}
    }
    let answer = String::from_utf8(answer)?;
    let (head, body) = answer.split_once("\r\n\r\n").context("no HTTP answer")?;
    ensure!(head.contains("200 OK"), "no metrics: {head}");
    Ok(body.to_owned())
}

/// The value of a line that begins with this name.
pub fn value(text: &str, name: &str) -> anyhow::Result<f64> {
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.and_then(|number| number.trim().parse().ok())
        .with_context(|| format!("no metric `{name}`"))
}
