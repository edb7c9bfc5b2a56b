//! Downloads from a server on 127.0.0.1, which stands for the public internet here.
#![allow(clippy::unwrap_used)]

use rustls::{RootCertStore, ServerConfig, pki_types::PrivatePkcs8KeyDer};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

use super::*;

/// The response to the server's request of this number, counted from 0.
fn answer(request: &str, number: u32) -> &'static str {
    match request.split(' ').nth(1).unwrap() {
        "/a/file" => "200 OK\r\ncontent-length: 6\r\n\r\nabcdef",
        "/moved" => "302 Found\r\nlocation: /a/near\r\n\r\n",
        "/a/near" => "302 Found\r\nlocation: file\r\n\r\n",
        "/breaks" if request.contains("bytes=3-") => "206 Partial\r\ncontent-range: bytes 3-5/6\r\n\r\ndef",
        "/breaks" | "/knows-no-ranges" => "200 OK\r\ncontent-length: 6\r\n\r\nabc",
        "/busy" | "/replaced" if number == 0 => "200 OK\r\netag: \"1\"\r\ncontent-length: 6\r\n\r\nabc",
        "/busy" if number == 1 => "503 Unavailable\r\n\r\n",
        "/replaced" if request.contains("if-range: \"1\"") => "200 OK\r\ncontent-length: 6\r\n\r\nABCdef",
        "/busy" | "/replaced" => "206 Partial\r\ncontent-range: bytes 3-5/6\r\n\r\ndef",
        "/crumbs" => match number {
            0 => "200 OK\r\ncontent-length: 6\r\n\r\na",
            1 => "206 Partial\r\ncontent-range: bytes 1-5/6\r\ncontent-length: 5\r\n\r\nb",
            2 => "206 Partial\r\ncontent-range: bytes 2-5/6\r\ncontent-length: 4\r\n\r\nc",
            3 => "206 Partial\r\ncontent-range: bytes 3-5/6\r\ncontent-length: 3\r\n\r\nd",
            4 => "206 Partial\r\ncontent-range: bytes 4-5/6\r\ncontent-length: 2\r\n\r\ne",
            _ => "206 Partial\r\ncontent-range: bytes 5-5/6\r\ncontent-length: 1\r\n\r\nf",
        },
        "/circle" => "302 Found\r\nlocation: /circle\r\n\r\n",
        "/inward" => "302 Found\r\nlocation: https://127.0.0.2/\r\n\r\n",
        "/clear" => "302 Found\r\nlocation: http://127.0.0.1/\r\n\r\n",
        "/endless" => "200 OK\r\n\r\nmore than ten bytes",
        _ => "404 Not Found\r\n\r\n",
    }
}

async fn get(path: &str, admits: fn(IpAddr) -> bool) -> Result<Vec<u8>, Failure> {
    let key = rcgen::KeyPair::generate().unwrap();
    let certificate = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap().self_signed(&key).unwrap();
    let server = ServerConfig::builder_with_provider(ring::default_provider().into())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], PrivatePkcs8KeyDer::from(key.serialize_der()).into());
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(server.unwrap()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://localhost:{}{path}", listener.local_addr().unwrap().port());
    tokio::spawn(async move {
        for number in 0.. {
            let mut stream = acceptor.accept(listener.accept().await.unwrap().0).await.unwrap();
            let mut request = String::new();
            while !request.ends_with("\r\n\r\n") {
                request.push(stream.read_u8().await.unwrap().into());
            }
            stream.write_all(format!("HTTP/1.1 {}", answer(&request, number)).as_bytes()).await.unwrap();
            let _ = stream.shutdown().await;
        }
    });
    let mut roots = RootCertStore::empty();
    roots.add(certificate.der().clone()).unwrap();
    let client = ClientConfig::builder_with_provider(ring::default_provider().into());
    let client = client.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
    let tls = Some(Arc::new(client.with_no_client_auth()).into());
    let mut download = Download::by(Way { url, options: Options::default(), tls, admits }, 10).await?;
    let mut content = Vec::new();
    while let Some(bytes) = download.more().await? {
        content.extend(bytes);
    }
    Ok(content)
}

fn the_server(address: IpAddr) -> bool {
    address == IpAddr::from([127, 0, 0, 1])
}

#[tokio::test]
async fn a_file_arrives_through_redirects_and_breaks() {
    for path in ["/a/file", "/moved", "/breaks", "/busy", "/crumbs"] {
        assert_eq!(get(path, the_server).await.unwrap(), b"abcdef", "{path}");
    }
    for path in ["/knows-no-ranges", "/replaced"] {
        assert!(get(path, the_server).await.unwrap_err().may_pass(), "{path}");
    }
}

#[tokio::test]
async fn a_server_leads_neither_inward_nor_on_for_ever() {
    let cases = [
        ("/inward", "public"),
        ("/clear", "https://"),
        ("/circle", "5 redirects"),
        ("/endless", "room"),
        ("/x", "404"),
    ];
    for (path, word) in cases {
        let failure = get(path, the_server).await.unwrap_err();
        assert!(!failure.may_pass() && failure.to_string().contains(word), "{path}: {failure}");
    }
    assert!(matches!(get("/a/file", is_public).await, Err(Failure::NotPublic(_))));
}

#[test]
fn no_form_of_an_inner_address_is_public() {
    let inner = "0.0.0.0 127.9.9.9 10.0.0.1 172.31.0.1 192.168.1.1 169.254.169.254 100.100.100.200 255.255.255.255 \
        :: ::1 fd00:ec2::254 fe80::1 ::ffff:127.0.0.1 64:ff9b::a9fe:a9fe 2002:7f00:1:: 2001::1";
    for (addresses, expected) in [(inner, false), ("1.1.1.1 172.32.0.1 2001:4860::1 2a00::1", true)] {
        for address in addresses.split(' ') {
            assert_eq!(is_public(address.parse().unwrap()), expected, "{address}");
        }
    }
}

#[test]
fn an_origin_covers_one_server() {
    let covers = |origin, url| Origin::parse(origin).unwrap().covers(url);
    assert!(covers("https://lab", "https://LAB:443/v2") && covers("http://lab:*", "http://lab:5000/v2"));
    for url in ["http://lab/", "https://lab:444/", "https://lab.example/", "https://lab@other/"] {
        assert!(!covers("https://lab", url), "{url}");
    }
    assert!(Origin::parse("lab:5000").or(Origin::parse("https://lab/team")).is_none());
}
