#![allow(clippy::unwrap_used)]

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

use super::*;

/// Asks a service that answers with these bytes and then `stays` silent, or hangs up.
async fn answer_of(bytes: Vec<u8>, stays: bool) -> Result<Answer, Failure> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/there", listener.local_addr().unwrap());
    let served = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut request = Vec::new();
        while !request.ends_with(b"%26d") && stream.read_buf(&mut request).await.unwrap() > 0 {}
        // The client stops reading an oversized response, so this write may fail.
        let _ = stream.write_all(&bytes).await;
        if stays {
            std::future::pending::<()>().await;
        }
        request
    });
    let answer = Service::at(&url)
        .unwrap()
        .send(&url, &[], "a+b=c%26d".into(), DEADLINE)
        .await;
    if !stays {
        let request = String::from_utf8(served.await.unwrap()).unwrap();
        assert!(request.starts_with("POST /there HTTP/1.1\r\n"), "{request}");
        assert!(request.ends_with("\r\n\r\na+b=c%26d"), "{request}");
    }
    answer
}

fn response(status: &str, headers: &str, body: &str) -> Vec<u8> {
    format!(
        "HTTP/1.1 {status}\r\n{headers}content-length: {}\r\n\r\n{body}",
        body.len()
    )
    .into_bytes()
}

#[tokio::test]
async fn an_answer_comes_with_its_status() {
    let answer = answer_of(
        response("400 Bad Request", "", r#"{"error":"slow_down"}"#),
        false,
    )
    .await
    .unwrap();
    assert_eq!(
        answer.json::<serde_json::Value>().unwrap()["error"],
        "slow_down"
    );
    assert!(matches!(
        answer.succeeded(),
        Err(Failure::Status {
            status: StatusCode::BAD_REQUEST,
            ..
        })
    ));
}

#[tokio::test]
async fn nobody_is_sent_elsewhere() {
    let answer = answer_of(
        response("302 Found", "location: http://127.0.0.1:1/\r\n", ""),
        false,
    )
    .await
    .unwrap();
    assert_eq!(answer.status, StatusCode::FOUND);
}

#[tokio::test]
async fn what_is_too_long_is_not_read_to_its_end() {
    let long = response("200 OK", "", &" ".repeat(MAX_BYTES + 1));
    assert!(matches!(
        answer_of(long, false).await,
        Err(Failure::Long(_))
    ));
    let endless = [
        b"HTTP/1.1 200 OK\r\n\r\n".to_vec(),
        vec![b' '; MAX_BYTES + 1],
    ]
    .concat();
    assert!(matches!(
        answer_of(endless, true).await,
        Err(Failure::Long(_))
    ));
}

#[tokio::test]
async fn who_says_nothing_is_given_up() {
    assert!(matches!(
        answer_of(
            b"HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\n".to_vec(),
            true
        )
        .await,
        Err(Failure::Slow { .. })
    ));
}

#[tokio::test]
async fn a_connection_is_reused_and_replaced_when_the_server_closes_it() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    tokio::spawn(async move {
        for connection in 0.. {
            let (mut stream, _) = listener.accept().await.unwrap();
            // The third request of a connection gets no response.
            for number in 0..3 {
                let mut request = Vec::new();
                while !request.ends_with(b"\r\n\r\n")
                    && stream.read_buf(&mut request).await.unwrap() > 0
                {}
                if number < 2 {
                    let _ = stream
                        .write_all(&response("200 OK", "", &connection.to_string()))
                        .await;
                }
            }
        }
    });
    let service = Service::at(&url).unwrap();
    for connection in ["0", "0", "1"] {
        assert_eq!(service.get(&url).await.unwrap().body, connection);
    }
}

#[test]
fn only_this_machine_is_asked_in_the_clear() {
    for url in ["http://127.0.0.1:80/a", "http://[::1]/", "http://localhost"] {
        assert!(Service::at(url).is_ok_and(|service| service.local), "{url}");
    }
    let refused = [
        "http://example.org/",
        "http://127.0.0.1@example.org/",
        "file:///etc/passwd",
        "/a",
        "",
        "http://127.0.0.1.org",
    ];
    for url in refused {
        assert!(
            matches!(Service::at(url), Err(Failure::Address(_))),
            "{url}"
        );
    }
    let local = Service::at("http://localhost").unwrap();
    assert!(local.admits("https://example.org/").is_ok());
    assert!(local.admits("http://example.org/").is_err());
    let distant = Service {
        local: false,
        near: false,
        ..local.clone()
    };
    let near = "127.0.0.1 0x7f.1 2130706433 LocalHost. 0.0.0.0 169.254.169.254 [::1] [::ffff:127.0.0.1] [fe80::1]";
    for host in near.split(' ') {
        let url = format!("https://{host}/");
        assert!(local.admits(&url).is_ok(), "{url}");
        assert!(
            matches!(distant.admits(&url), Err(Failure::Inward(_))),
            "{url}"
        );
    }
    assert!(distant.admits("https://example.org/").is_ok());
    assert!(distant.admits("http://127.0.0.1/").is_err());
}
