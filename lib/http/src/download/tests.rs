//! Downloads from a server on 127.0.0.1, which stands for the public internet here.
#![allow(clippy::unwrap_used)]

use std::{net::IpAddr, sync::LazyLock};

use rustls::{
    ClientConfig, RootCertStore, ServerConfig, crypto::ring, pki_types::PrivatePkcs8KeyDer,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt, copy_bidirectional},
    net::{TcpListener, TcpStream},
    sync::mpsc,
};

use super::{route::is_public, *};

static IDENTITY: LazyLock<rcgen::CertifiedKey<rcgen::KeyPair>> = LazyLock::new(|| {
    rcgen::generate_simple_self_signed(["localhost".to_owned(), "127.0.0.1".to_owned()]).unwrap()
});

/// The response to the server's request of this number, counted from 0.
fn answer(request: &str, number: u32) -> &'static str {
    match request.split(' ').nth(1).unwrap() {
        "/a/file" => "200 OK\r\ncontent-length: 6\r\n\r\nabcdef",
        "/moved" => "302 Found\r\nlocation: /a/near\r\n\r\n",
        "/a/near" => "302 Found\r\nlocation: file\r\n\r\n",
        "/breaks" if request.contains("bytes=3-") => {
            "206 Partial\r\ncontent-range: bytes 3-5/6\r\n\r\ndef"
        }
        "/breaks" | "/knows-no-ranges" => "200 OK\r\ncontent-length: 6\r\n\r\nabc",
        "/busy" | "/replaced" if number == 0 => {
            "200 OK\r\netag: \"1\"\r\ncontent-length: 6\r\n\r\nabc"
        }
        "/busy" if number == 1 => "503 Unavailable\r\n\r\n",
        "/replaced" if request.contains("if-range: \"1\"") => {
            "200 OK\r\ncontent-length: 6\r\n\r\nABCdef"
        }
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
        "/inward-as-a-number" => "302 Found\r\nlocation: https://0x7f000002/\r\n\r\n",
        "/clear" => "302 Found\r\nlocation: http://127.0.0.1/\r\n\r\n",
        "/endless" => "200 OK\r\n\r\nmore than ten bytes",
        "/limited" => "429 Too Many Requests\r\nretry-after: 7\r\n\r\n",
        _ => "404 Not Found\r\n\r\n",
    }
}

async fn head_of(stream: &mut (impl AsyncRead + Unpin)) -> String {
    let mut request = String::new();
    while !request.ends_with("\r\n\r\n") {
        request.push(stream.read_u8().await.unwrap().into());
    }
    request
}

/// Starts a server with TLS, and returns its port.
async fn start_server() -> u16 {
    let key = PrivatePkcs8KeyDer::from(IDENTITY.signing_key.serialize_der());
    let server = ServerConfig::builder_with_provider(ring::default_provider().into())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![IDENTITY.cert.der().clone()], key.into());
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(server.unwrap()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        for number in 0.. {
            let mut stream = acceptor
                .accept(listener.accept().await.unwrap().0)
                .await
                .unwrap();
            let request = head_of(&mut stream).await;
            stream
                .write_all(format!("HTTP/1.1 {}", answer(&request, number)).as_bytes())
                .await
                .unwrap();
            let _ = stream.shutdown().await;
        }
    });
    port
}

fn trusting_the_server() -> io::Result<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots
        .add(IDENTITY.cert.der().clone())
        .map_err(io::Error::other)?;
    Ok(transport::tls_with(roots))
}

async fn fetch(
    mut routes: Routes,
    url: &str,
    is_public: fn(IpAddr) -> bool,
) -> Result<Vec<u8>, DownloadError> {
    routes.is_public = is_public;
    routes.load_tls = trusting_the_server;
    let mut download = Downloader {
        routes: Arc::new(routes),
    }
    .get(url, 10, Options::default())
    .await?;
    let mut content = Vec::new();
    while let Some(bytes) = download.more().await? {
        content.extend(bytes);
    }
    Ok(content)
}

async fn get(path: &str, is_public: fn(IpAddr) -> bool) -> Result<Vec<u8>, DownloadError> {
    fetch(
        Routes::default(),
        &format!("https://localhost:{}{path}", start_server().await),
        is_public,
    )
    .await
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
        assert!(
            get(path, the_server).await.unwrap_err().may_pass(),
            "{path}"
        );
    }
}

#[tokio::test]
async fn a_server_leads_neither_inward_nor_on_for_ever() {
    let cases = [
        ("/inward", "public"),
        ("/inward-as-a-number", "public"),
        ("/clear", "https://"),
        ("/circle", "5 redirects"),
        ("/endless", "room"),
        ("/x", "404"),
    ];
    for (path, word) in cases {
        let failure = get(path, the_server).await.unwrap_err();
        assert!(!failure.may_pass(), "{path}: {failure}");
        assert!(failure.to_string().contains(word), "{path}: {failure}");
    }
    assert!(matches!(
        get("/a/file", is_public).await,
        Err(DownloadError::NotPublic(_))
    ));
}

#[tokio::test]
async fn a_post_follows_no_redirect_and_its_errors_hide_the_url() {
    let port = start_server().await;
    let post = async |scheme: &str, path: &str, is_public: fn(IpAddr) -> bool| {
        let mut routes = Routes::new(Vec::new(), None);
        routes.is_public = is_public;
        routes.load_tls = trusting_the_server;
        let url = format!("{scheme}://localhost:{port}{path}");
        Downloader {
            routes: Arc::new(routes),
        }
        .post_json(&url, Bytes::new(), READ_TIMEOUT)
        .await
    };
    post("https", "/a/file", the_server).await.unwrap();
    let limited = post("https", "/limited", the_server).await.unwrap_err();
    assert!(limited.is_transient());
    assert!(
        matches!(limited, PostError::Status { retry_after: Some(pause), .. } if pause.as_secs() == 7)
    );
    for (result, word) in [
        (post("https", "/moved", the_server).await, "302"),
        (post("http", "/a/file", the_server).await, "https://"),
        (post("https", "/a/file", is_public).await, "public"),
    ] {
        let error = result.unwrap_err();
        let text = error.to_string();
        assert!(!error.is_transient(), "{text}");
        assert!(text.contains(word), "{text}");
        assert!(!text.contains("localhost"), "{text}");
    }
}

#[tokio::test]
async fn a_proxy_is_asked_for_public_servers_only() {
    let port = start_server().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = Proxy::parse(&format!("http://{}", listener.local_addr().unwrap()));
    let (sender, mut tunnels) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        loop {
            let (mut client, _) = listener.accept().await.unwrap();
            sender.send(head_of(&mut client).await).unwrap();
            client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
            let mut server = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
            tokio::spawn(async move { copy_bidirectional(&mut client, &mut server).await });
        }
    });
    let by_address = format!("https://127.0.0.1:{port}");
    let by_name = format!("https://localhost:{port}");
    let routes = |private| Routes::new(private, proxy.clone());

    let redirected = fetch(
        routes(Vec::new()),
        &format!("{by_address}/inward"),
        the_server,
    )
    .await;
    assert!(matches!(redirected, Err(DownloadError::NotPublic(_))));
    assert!(
        tunnels
            .try_recv()
            .unwrap()
            .starts_with(&format!("CONNECT 127.0.0.1:{port} "))
    );
    for server in [by_address, by_name] {
        let url = format!("{server}/a/file");
        assert!(
            matches!(
                fetch(routes(Vec::new()), &url, is_public).await,
                Err(DownloadError::NotPublic(_))
            ),
            "{url}"
        );
        let listed = routes(vec![Origin::parse(&server).unwrap()]);
        assert_eq!(fetch(listed, &url, is_public).await.unwrap(), b"abcdef");
    }
    assert!(tunnels.try_recv().is_err());
    assert!(
        Proxy::parse("proxy:3128")
            .or(Proxy::parse("socks5://proxy"))
            .is_none()
    );
}

#[test]
fn no_form_of_an_inner_address_is_public() {
    let inner = "0.0.0.0 127.9.9.9 10.0.0.1 172.31.0.1 192.168.1.1 169.254.169.254 100.100.100.200 255.255.255.255 \
        :: ::1 fd00:ec2::254 fe80::1 ::ffff:127.0.0.1 64:ff9b::a9fe:a9fe 2002:7f00:1:: 2001::1";
    for (addresses, expected) in [
        (inner, false),
        ("1.1.1.1 172.32.0.1 2001:4860::1 2a00::1", true),
    ] {
        for address in addresses.split(' ') {
            assert_eq!(is_public(address.parse().unwrap()), expected, "{address}");
        }
    }
}

#[test]
fn an_origin_covers_one_server() {
    let covers = |origin, url| Origin::parse(origin).unwrap().covers(url);
    assert!(covers("https://lab", "https://LAB:443/v2"));
    assert!(covers("http://lab:*", "http://lab:5000/v2"));
    for url in [
        "http://lab/",
        "https://lab:444/",
        "https://lab.example/",
        "https://lab@other/",
    ] {
        assert!(!covers("https://lab", url), "{url}");
    }
    assert!(
        Origin::parse("lab:5000")
            .or(Origin::parse("https://lab/team"))
            .is_none()
    );
}
