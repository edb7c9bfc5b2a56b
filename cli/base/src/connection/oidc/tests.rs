use std::{
    env,
    io::{BufRead, BufReader},
    net::TcpListener,
    process::{Child, Command, Stdio},
    thread,
};

use test_needs::Need;

use super::*;

#[test]
fn the_browser_is_that_of_the_machine_somebody_sits_at() {
    let here = |program: &str| Browser::Here(program.into());
    let table: [(bool, &[&str], Browser); 8] = [
        (false, &[], Browser::Elsewhere),
        (false, &["DISPLAY"], here("xdg-open")),
        (false, &["WAYLAND_DISPLAY"], here("xdg-open")),
        (false, &["BROWSER"], here("set")),
        (true, &[], here("open")),
        (true, &["BROWSER"], here("set")),
        (true, &["SSH_CONNECTION"], Browser::Elsewhere),
        (
            false,
            &["DISPLAY", "BROWSER", "SSH_TTY"],
            Browser::Elsewhere,
        ),
    ];
    for (is_mac, set, expected) in table {
        let found = Browser::choose(is_mac, |name| set.contains(&name).then(|| "set".into()));
        assert_eq!(found, expected, "{set:?}");
    }
}

#[test]
fn only_the_answer_to_our_question_is_heard() {
    let expected = code::ExpectedRedirect {
        state: "s1".to_owned(),
        issuer: "https://a.org".to_owned(),
    };
    let problem = |error: &str, more: &str| OAuthError {
        error: error.to_owned(),
        error_description: more.to_owned(),
    };
    let table = [
        ("code=c%2B1&state=s1", Some(Ok("c+1".to_owned()))),
        (
            "state=s1&code=c&iss=https%3A%2F%2Fa.org",
            Some(Ok("c".to_owned())),
        ),
        ("code=c&state=s1&iss=https%3A%2F%2Fb.org", None),
        ("code=c&state=s1#", Some(Ok("c".to_owned()))),
        ("code=c&state=s2", None),
        ("code=c&state=s2&state=s1", None),
        ("code=c", None),
        ("state=s1", None),
        ("", None),
        (
            "error=access_denied&state=s1",
            Some(Err(problem("access_denied", ""))),
        ),
        (
            "error=a&code=c&error_description=no+way&state=s1",
            Some(Err(problem("a", "no way"))),
        ),
        ("error=access_denied&state=s2", None),
    ];
    for (query, answer) in table {
        assert_eq!(expected.read(query), answer, "{query}");
    }
}

#[tokio::test]
async fn people_sign_in_at_a_certified_provider() {
    let Some(provider) = Certified::start() else {
        return;
    };
    let of = |client_id: &str| IdentityProvider {
        issuer: provider.issuer.clone(),
        client_id: client_id.to_owned(),
        ..IdentityProvider::default()
    };
    let quiet: Prompt<'_> = &|_| ();
    let browser = Browser::Here(BROWSER.into());
    let token = sign_in(&of("millgrid"), "5f2d", browser.clone(), quiet)
        .await
        .unwrap();
    assert!(has_nonce(&token, "5f2d"));
    assert!(!has_nonce(&token, "5f2e"));

    // The simulated user opens the printed address on another device.
    let telephone: Prompt<'_> = &|line| {
        if let Some((_, url)) = line.split_once(": http").filter(|_| line.contains('?')) {
            let url = format!("http{url}");
            thread::spawn(|| Command::new(BROWSER).arg(url).output().unwrap());
        }
    };
    for client in ["millgrid", "forgetful"] {
        let token = sign_in(&of(client), "5f2d", Browser::Elsewhere, telephone)
            .await
            .unwrap();
        assert!(has_nonce(&token, "5f2d"), "{client}: {token}");
    }

    // This client needs a secret and has no device flow, as at Google.
    let refused = sign_in(&of("desktop"), "5f2d", browser.clone(), quiet)
        .await
        .unwrap_err();
    assert!(refused.exit_code() == 4, "{refused}");
    assert!(refused.to_string().contains("invalid_client"), "{refused}");
    let desktop = IdentityProvider {
        client_secret: "not confidential".to_owned(),
        ..of("desktop")
    };
    assert!(has_nonce(
        &sign_in(&desktop, "5f2d", Browser::Elsewhere, telephone)
            .await
            .unwrap(),
        "5f2d"
    ));

    // Only registered ports are used, as Okta requires.
    let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let ports = listeners
        .each_ref()
        .map(|listener| u32::from(listener.local_addr().unwrap().port()));
    let fixed = IdentityProvider {
        redirect_ports: ports.to_vec(),
        ..of("millgrid")
    };
    let refused = sign_in(&fixed, "5f2d", browser.clone(), quiet)
        .await
        .unwrap_err();
    assert!(
        refused
            .to_string()
            .contains(&format!("{}, {}", ports[0], ports[1])),
        "{refused}"
    );
    let [_taken, freed] = listeners;
    drop(freed);
    let shown: Prompt<'_> = &|line| {
        assert!(
            line.contains(&format!("127.0.0.1%3A{}%2Fcallback", ports[1])),
            "{line}"
        )
    };
    sign_in(&fixed, "5f2d", browser.clone(), shown)
        .await
        .unwrap();

    let other = IdentityProvider {
        issuer: format!("{}/", provider.issuer),
        ..of("millgrid")
    };
    let refused = sign_in(&other, "5f2d", browser, quiet).await.unwrap_err();
    assert!(
        refused.to_string().contains("reports its issuer as"),
        "{refused}"
    );
}

const BROWSER: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../tests/e2e/oidc/browser.mjs"
);

/// The provider of `tests/e2e/oidc`, which ends with its input.
struct Certified {
    process: Child,
    issuer: String,
}

impl Certified {
    /// Starts the provider; `None` where it cannot run.
    fn start() -> Option<Self> {
        if !test_needs::are_met(&[Need::Downloads, Need::Program("node")]) {
            return None;
        }

        let script = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../tests/e2e/oidc/provider.mjs"
        );
        // npm's packages are kept in cargo's target folder; this program is `release/deps/cli-...`.
        let program = env::current_exe().unwrap();
        let mut node = Command::new("node");
        node.arg(script)
            .arg(program.ancestors().nth(2).unwrap())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut process = node.spawn().unwrap();
        let mut issuer = String::new();
        BufReader::new(process.stdout.take().unwrap())
            .read_line(&mut issuer)
            .unwrap();
        if issuer.is_empty() {
            let ended = process.wait().unwrap();
            test_needs::skip(
                "`oidc-provider` of the npm registry",
                format!("node ended with {ended}"),
            );
            return None;
        }
        Some(Self {
            process,
            issuer: issuer.trim().to_owned(),
        })
    }
}

impl Drop for Certified {
    fn drop(&mut self) {
        drop(self.process.stdin.take());
        let _ = self.process.wait();
    }
}
