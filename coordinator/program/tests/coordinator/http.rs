//! Health and metrics.

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::{
    cluster::submitted,
    support::{Authority, Node, eventually, secured, three},
};

/// Head and body of an answer.
async fn get(authority: &Authority, node: &Node, path: &str) -> String {
    let mut stream = secured(authority, node.addresses.http.port()).await;
    let request = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    let _ = stream.read_to_string(&mut answer).await;
    answer
}

#[tokio::test]
async fn health_and_metrics_say_what_is_missing() {
    let authority = Authority::new();
    let node = Node::new(&authority, "c1");
    for (path, expected) in [
        ("/livez", "200 OK"),
        ("/readyz", "millgrid cluster bootstrap"),
        ("/leaderz", "503 Service Unavailable"),
        ("/metrics", "millgrid_log_sync_seconds_count 0"),
        ("/metrics", "millgrid_disk_low 0"),
        ("/metrics", "millgrid_s3_errors_total 0"),
        ("/metrics", "millgrid_oldest_wait_seconds 0"),
        ("/metrics", "millgrid_backup_failures_total 0"),
        // The certificates of these tests end with the year 4095.
        (
            "/metrics",
            r#"millgrid_certificate_expiry_timestamp_seconds{certificate="coordinator"} 67090118400"#,
        ),
        (
            "/metrics",
            r#"millgrid_certificate_expiry_timestamp_seconds{certificate="root"} 67090118400"#,
        ),
        ("/nothing", "404 Not Found"),
    ] {
        let answer = get(&authority, &node, path).await;
        assert!(answer.contains(expected), "{path}: {answer}");
    }
    node.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn every_member_tells_how_much_there_is_to_do() {
    let authority = Authority::new();
    let nodes = three(&authority).await;
    submitted(&authority, &nodes[0], "one").await;
    for node in &nodes {
        eventually("it is told", || async {
            let answer = get(&authority, node, "/metrics").await;
            [
                "jobs_unended 1",
                "tasks_queued 1",
                "tasks_leased 0",
                "outputs_unpublished 0",
                "voters_reachable 3",
            ]
            .iter()
            .chain(&[r#"attempts_failed_total{cause="out_of_memory"} 0"#])
            .all(|line| answer.contains(&format!("\nmillgrid_{line}\n")))
            .then_some(())
        })
        .await;
    }
    let mut nodes = nodes.into_iter();
    let survivor = nodes.next().unwrap();
    nodes.for_each(|node| drop(node.stop()));
    eventually("the lost voters are missed", || async {
        let answer = get(&authority, &survivor, "/metrics").await;
        (answer.contains("\nmillgrid_voters_reachable 1\n")
            && answer.contains("\nmillgrid_voters 3\n"))
        .then_some(())
    })
    .await;
    survivor.stop();
}
