//! An id token of the certified provider in `tests/e2e/oidc`, got as `millgrid login` does, and checked as coordinators do.

use std::{
    env,
    io::{BufRead, BufReader},
    process::{Child, Command, Stdio},
};

use coordinator::auth::issuing::oidc::{Provider, Settings};
use millgrid_http::Service;
use serde_json::Value;
use test_needs::Need;

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/e2e/oidc");

/// RFC 7636, appendix B.
const VERIFIER: &str = "dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk";
const CHALLENGE: &str = "E9Melhoa2OwvFrEMTJguCHaoeK1t8URWbuGJSstw-cM";

/// The redirect URL has no listener: the browser stops there, with the code.
const REDIRECT: &str = "http://127.0.0.1:1/callback";

#[tokio::test]
async fn who_signs_in_at_a_certified_provider_is_known() {
    let Some(certified) = Certified::start() else {
        return;
    };
    let issuer = certified.issuer.as_str();
    let token = certified.sign_in("5f2d").await;
    let settings = Settings {
        alias: "corp".to_owned(),
        issuer: issuer.to_owned(),
        client_id: "millgrid".to_owned(),
        audience: None,
        groups_claim: Settings::GROUPS_CLAIM.to_owned(),
        algorithms: Settings::ALGORITHMS.to_vec(),
    };
    let provider = Provider::new(settings.clone()).unwrap();
    let ada = provider.verify(&token, "5f2d").await.unwrap();
    assert_eq!(
        (ada.name.as_str(), ada.groups),
        ("oidc:corp/ada", vec!["staff".to_owned()])
    );
    let refused = provider.verify(&token, "5f2e").await.unwrap_err();
    assert!(refused.message.contains("nonce"), "{refused}");
    // A truncated token has no valid signature.
    assert!(
        provider
            .verify(&token[..token.len() - 4], "5f2d")
            .await
            .is_err()
    );
    let other = Provider::new(Settings {
        client_id: "other".to_owned(),
        ..settings
    })
    .unwrap();
    let refused = other.verify(&token, "5f2d").await.unwrap_err();
    assert!(refused.message.contains("another program"), "{refused}");
}

/// The provider's process, which exits when its standard input is closed.
struct Certified {
    process: Child,
    issuer: String,
}

impl Certified {
    /// Starts the provider. Prints a notice and returns `None` if it can't run here.
    fn start() -> Option<Self> {
        if !test_needs::are_met(&[Need::Downloads, Need::Program("node")]) {
            return None;
        }

        // npm's packages are kept beside cargo's output; this program is in `release/deps/`.
        let program = env::current_exe().unwrap();
        let mut node = Command::new("node");
        node.arg(format!("{FOLDER}/provider.mjs"))
            .arg(program.ancestors().nth(2).unwrap());
        let mut process = node
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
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

    /// The authorization code flow with PKCE, by a browser without a window.
    async fn sign_in(&self, nonce: &str) -> String {
        let url = format!(
            "{}/auth?client_id=millgrid&response_type=code&scope=openid%20groups&redirect_uri={REDIRECT}&state=s\
             &nonce={nonce}&code_challenge={CHALLENGE}&code_challenge_method=S256",
            self.issuer
        );
        let browser = Command::new("node")
            .arg(format!("{FOLDER}/browser.mjs"))
            .arg(url)
            .output()
            .unwrap();
        let visited = String::from_utf8(browser.stdout).unwrap();
        let code = visited
            .lines()
            .last()
            .unwrap()
            .strip_prefix(&format!("{REDIRECT}?code="))
            .expect(&visited);
        let fields = [
            ("grant_type", "authorization_code"),
            ("client_id", "millgrid"),
            ("code", code.split('&').next().unwrap()),
            ("redirect_uri", REDIRECT),
            ("code_verifier", VERIFIER),
        ];
        let service = Service::at(&self.issuer).unwrap();
        let form = form_urlencoded::Serializer::new(String::new())
            .extend_pairs(fields)
            .finish();
        let headers = [("content-type", "application/x-www-form-urlencoded")];
        let url = format!("{}/token", self.issuer);
        let answer = service
            .send(&url, &headers, form.into(), millgrid_http::DEADLINE)
            .await
            .unwrap();
        answer.json::<Value>().unwrap()["id_token"]
            .as_str()
            .expect("there is an id token")
            .to_owned()
    }
}

impl Drop for Certified {
    fn drop(&mut self) {
        drop(self.process.stdin.take());
        let _ = self.process.wait();
    }
}
