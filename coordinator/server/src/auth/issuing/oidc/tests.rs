//! Tokens of our own making, against a provider on this machine. A provider that others have made and certified is in
//! `coordinator/program/tests/coordinator/oidc.rs`.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use coordinator_auth::id_token::MAX_TOKEN_BYTES;
use jsonwebtoken::get_current_timestamp;
use serde_json::{Value, json};

use super::*;
use provider::{FakeProvider, Key};

mod provider;

const BINDING: &str = "5f2d";

/// Settings for a provider, of which a test may change some.
fn settings(stand: &FakeProvider) -> Settings {
    Settings {
        alias: "corp".to_owned(),
        issuer: stand.issuer.clone(),
        client_id: "millgrid".to_owned(),
        audience: Some("grid-7".to_owned()),
        groups_claim: Settings::GROUPS_CLAIM.to_owned(),
        algorithms: Settings::ALGORITHMS.to_vec(),
    }
}

/// The key `k1`, a provider that publishes it, and the verifier of its tokens.
async fn trusted() -> (Key, FakeProvider, Provider) {
    let key = Key::new("k1");
    let stand = FakeProvider::start(&[&key]).await;
    let provider = Provider::new(settings(&stand)).unwrap();
    (key, stand, provider)
}

fn now() -> i64 {
    get_current_timestamp() as i64
}

/// A good token of a person, with some claims changed; `null` takes one away.
fn person(issuer: &str, changes: Value) -> Value {
    let claims = json!({
        "iss": issuer, "sub": "ada", "aud": "millgrid", "nonce": BINDING, "iat": now(), "exp": now() + 600,
        "groups": ["staff"],
    });
    changed(claims, changes)
}

/// A good CI token, with some claims changed.
fn machine(issuer: &str, changes: Value) -> Value {
    changed(
        json!({ "iss": issuer, "sub": "repo:a/b:ref:main", "aud": "grid-7", "iat": now(), "exp": now() + 600 }),
        changes,
    )
}

fn changed(mut claims: Value, changes: Value) -> Value {
    for (name, value) in changes.as_object().unwrap() {
        claims[name] = value.clone();
    }
    claims
        .as_object_mut()
        .unwrap()
        .retain(|_, value| !value.is_null());
    claims
}

#[tokio::test]
async fn who_shows_a_good_token_is_known_by_provider_and_subject() {
    let (key, stand, provider) = trusted().await;
    let ada = provider
        .verify(&key.sign(&person(&stand.issuer, json!({}))), BINDING)
        .await
        .unwrap();
    let expected = Proven {
        role: proto::v1::Role::Client,
        name: "oidc:corp/ada".to_owned(),
        groups: vec!["staff".to_owned()],
        pool: String::new(),
        labels: Default::default(),
    };
    assert_eq!(ada, expected);
    let ci = provider
        .verify(&key.sign(&machine(&stand.issuer, json!({}))), BINDING)
        .await
        .unwrap();
    assert_eq!(
        (ci.name.as_str(), ci.groups.len()),
        ("oidc:corp/repo:a/b:ref:main", 0)
    );
    assert_eq!(stand.asked(), 1, "keys are kept");
}

#[tokio::test]
async fn each_of_several_issuers_speaks_only_for_its_own_names_and_groups() {
    let company_key = Key::new("k1");
    let ci_key = Key::new("k1");
    let company = FakeProvider::start(&[&company_key]).await;
    let ci = FakeProvider::start(&[&ci_key]).await;
    let trusted = |settings, prefixes_groups| Trusted {
        settings,
        client_secret: Secret(String::new()),
        redirect_ports: Vec::new(),
        prefixes_groups,
    };
    let of_ci = Settings {
        alias: "ci".to_owned(),
        client_id: String::new(),
        ..settings(&ci)
    };
    let providers =
        Providers::new(&[trusted(of_ci, true), trusted(settings(&company), false)]).unwrap();
    assert_eq!(
        providers.default_login(),
        (company.issuer.clone(), "millgrid".to_owned())
    );
    assert_eq!(providers.for_people().len(), 1);

    let ada = providers
        .verify(
            &company_key.sign(&person(&company.issuer, json!({}))),
            BINDING,
        )
        .await
        .unwrap();
    assert_eq!(
        (ada.name.as_str(), ada.groups),
        ("oidc:corp/ada", vec!["staff".to_owned()])
    );
    let claims = machine(&ci.issuer, json!({ "sub": "ada", "groups": ["staff"] }));
    let job = providers
        .verify(&ci_key.sign(&claims), BINDING)
        .await
        .unwrap();
    assert_eq!(
        (job.name.as_str(), job.groups),
        ("oidc:ci/ada", vec!["ci/staff".to_owned()])
    );
    for (token, expected) in [
        (
            ci_key.sign(&person(&company.issuer, json!({}))),
            "isn't signed by",
        ),
        (
            ci_key.sign(&machine("https://example.org", json!({}))),
            "issued by `https://example.org`",
        ),
        ("a.b.c".to_owned(), "can't be read"),
    ] {
        let refused = providers.verify(&token, BINDING).await.unwrap_err();
        assert!(refused.message.contains(expected), "{refused}");
    }
}

#[tokio::test]
async fn each_claim_that_is_wrong_is_refused_by_its_name() {
    let (key, stand, provider) = trusted().await;
    let people = [
        (
            json!({ "iss": "https://example.org" }),
            "issued by `https://example.org`",
        ),
        (json!({ "iss": [&stand.issuer] }), "can't be read"),
        (json!({ "aud": "other" }), "for another program"),
        (
            json!({ "aud": ["millgrid", "other"] }),
            "for another program",
        ),
        (
            json!({ "aud": ["millgrid", "other"], "azp": "other" }),
            "for another program",
        ),
        (json!({ "azp": "other" }), "for another program"),
        (json!({ "aud": "grid-7" }), "for another program"),
        (json!({ "aud": null }), "can't be read"),
        (json!({ "nonce": "" }), "nonce differs"),
        (json!({ "nonce": "5f2e" }), "nonce differs"),
        (json!({ "nonce": null }), "a person's, and has no nonce"),
        (json!({ "exp": now() - 70 }), "has expired"),
        (json!({ "exp": null }), "no `exp`"),
        (json!({ "exp": "never" }), "no `exp`"),
        (json!({ "nbf": now() + 100 }), "isn't valid yet"),
        (json!({ "nbf": "soon" }), "can't be read"),
        (json!({ "iat": now() + 100 }), "in the future"),
        (json!({ "iat": now() - 3_700 }), "more than an hour ago"),
        (json!({ "iat": null }), "can't be read"),
        (json!({ "sub": "" }), "the subject"),
        (json!({ "sub": "a b" }), "the subject"),
        (json!({ "sub": "ad\u{e4}" }), "the subject"),
        (json!({ "sub": "a".repeat(119) }), "1 to 118 printable"),
        (json!({ "sub": null }), "can't be read"),
    ];
    let machines = [
        (json!({ "aud": "grid-8" }), "wasn't made for this grid"),
        (json!({ "aud": [] }), "wasn't made for this grid"),
        (json!({ "aud": ["grid-7", "millgrid"] }), "a person's"),
        (json!({ "azp": "millgrid" }), "a person's"),
        (json!({ "nonce": BINDING }), "for another program"),
        (json!({ "exp": now() - 70 }), "has expired"),
    ];
    let people = people
        .into_iter()
        .map(|(changes, problem)| (person(&stand.issuer, changes), problem));
    let machines = machines
        .into_iter()
        .map(|(changes, problem)| (machine(&stand.issuer, changes), problem));
    for (claims, problem) in people.chain(machines) {
        let refused = provider
            .verify(&key.sign(&claims), BINDING)
            .await
            .expect_err(problem);
        assert!(
            refused.message.contains(problem),
            "{claims}: {refused}, not {problem}"
        );
        assert!(
            !refused.hint.is_empty(),
            "{claims}: {refused}, not {problem}"
        );
    }
}

#[tokio::test]
async fn what_is_allowed_at_the_edges() {
    let (key, stand, provider) = trusted().await;
    let allowed = [
        person(&stand.issuer, json!({ "exp": now() - 50 })),
        person(
            &stand.issuer,
            json!({ "iat": now() + 50, "nbf": now() + 50 }),
        ),
        person(&stand.issuer, json!({ "iat": now() as f64 - 3_500.5 })),
        person(
            &stand.issuer,
            json!({ "aud": ["other", "millgrid"], "azp": "millgrid" }),
        ),
        person(&stand.issuer, json!({ "sub": "a".repeat(118) })),
        // CI may have waited for a machine.
        machine(
            &stand.issuer,
            json!({ "iat": now() - 7_200, "aud": ["other", "grid-7"] }),
        ),
    ];
    for claims in allowed {
        let proven = provider.verify(&key.sign(&claims), BINDING).await;
        assert!(proven.is_ok(), "{claims}: {proven:?}");
    }
}

#[tokio::test]
async fn groups_that_nobody_could_name_are_left_out() {
    let key = Key::new("k1");
    let stand = FakeProvider::start(&[&key]).await;
    let provider = Provider::new(Settings {
        groups_claim: "teams".to_owned(),
        ..settings(&stand)
    })
    .unwrap();
    let many: Vec<String> = (0..100).map(|number| number.to_string()).collect();
    let table = [
        (
            json!(["a", "", 7, "b c", "d\n", "e".repeat(101), { "f": 1 }]),
            vec!["a", "b c"],
        ),
        (json!("only"), vec!["only"]),
        (json!({ "a": "b" }), vec![]),
        (json!(many), many[..64].iter().map(String::as_str).collect()),
    ];
    for (claim, expected) in table {
        let token = key.sign(&person(&stand.issuer, json!({ "teams": claim })));
        assert_eq!(
            provider.verify(&token, BINDING).await.unwrap().groups,
            expected
        );
    }
}

#[tokio::test]
async fn only_the_providers_signature_counts() {
    let (key, stand, provider) = trusted().await;
    let other = Key::new("k1");
    let claims = person(&stand.issuer, json!({}));
    let good = key.sign(&claims);
    assert!(provider.verify(&good, BINDING).await.is_ok());
    let parts: Vec<&str> = good.split('.').collect();
    let with_header =
        |header: Value| format!("{}.{}.{}", provider::encode(&header), parts[1], parts[2]);
    let eve = provider::encode(&changed(claims.clone(), json!({ "sub": "eve" })));
    let table = [
        (other.sign(&claims), "isn't signed by"),
        (
            format!("{}.{eve}.{}", parts[0], parts[2]),
            "isn't signed by",
        ),
        (format!("{}.{}.", parts[0], parts[1]), "isn't signed by"),
        (with_header(json!({ "alg": "none" })), "can't be read"),
        (
            with_header(json!({ "alg": "HS256", "kid": "k1" })),
            "in a way that isn't allowed",
        ),
        (
            with_header(json!({ "alg": "ES384", "kid": "k1" })),
            "in a way that isn't allowed",
        ),
        // The key is of a curve, not of RSA.
        (
            with_header(json!({ "alg": "RS256", "kid": "k1" })),
            "doesn't publish",
        ),
        (
            with_header(json!({ "alg": "ES256", "kid": "k1", "crit": ["x"], "x": 1 })),
            "can't be read",
        ),
        (format!("{}.{}", parts[0], parts[1]), "can't be read"),
        (format!("{good}.{good}"), "can't be read"),
        (String::new(), "can't be read"),
        ("a".repeat(MAX_TOKEN_BYTES + 1), "16385 bytes"),
    ];
    for (token, problem) in table {
        let refused = provider.verify(&token, BINDING).await.expect_err(problem);
        assert!(
            refused.message.contains(problem),
            "{token}: {refused}, not {problem}"
        );
    }
}

#[tokio::test]
async fn a_new_key_is_asked_for_at_most_once_a_minute() {
    let (old, stand, provider) = trusted().await;
    let new = Key::new("k2");
    let token = |key: &Key| key.sign(&person(&stand.issuer, json!({})));
    assert!(provider.verify(&token(&old), BINDING).await.is_ok());
    stand.publish(&[&old, &new]);
    let refused = provider.verify(&token(&new), BINDING).await.unwrap_err();
    assert!(refused.message.contains("doesn't publish"), "{refused}");
    provider.keys.grow_older(Duration::from_secs(60));
    let first = token(&new);
    let second = token(&new);
    let both = tokio::join!(
        provider.verify(&first, BINDING),
        provider.verify(&second, BINDING)
    );
    assert!(
        both.0.is_ok(),
        "whoever comes while it is asked waits for the answer"
    );
    assert!(
        both.1.is_ok(),
        "whoever comes while it is asked waits for the answer"
    );
    assert_eq!(stand.asked(), 2);
}

#[tokio::test]
async fn a_key_that_was_withdrawn_counts_for_an_hour_unless_the_provider_is_away() {
    let (old, stand, provider) = trusted().await;
    let new = Key::new("k2");
    let token = old.sign(&person(&stand.issuer, json!({})));
    assert!(provider.verify(&token, BINDING).await.is_ok());
    stand.break_down();
    provider.keys.grow_older(Duration::from_secs(3_600));
    assert!(
        provider.verify(&token, BINDING).await.is_ok(),
        "the provider is away"
    );
    assert_eq!(stand.asked(), 2);
    stand.publish(&[&new]);
    provider.keys.grow_older(Duration::from_secs(60));
    assert!(
        provider.verify(&token, BINDING).await.is_err(),
        "the key was withdrawn"
    );
}

#[tokio::test]
async fn a_provider_that_cannot_be_trusted_has_no_keys() {
    let key = Key::new("k1");
    let token = |stand: &FakeProvider| key.sign(&person(&stand.issuer, json!({})));
    let stand = FakeProvider::start(&[&key]).await;
    let provider = Provider::new(settings(&stand)).unwrap();
    let table = [
        (
            json!({ "issuer": "https://example.org", "jwks_uri": "https://example.org" }),
            "it calls itself",
        ),
        (
            json!({ "issuer": &stand.issuer, "jwks_uri": "http://example.org/keys" }),
            "must begin with https://",
        ),
        (json!({ "issuer": &stand.issuer }), "jwks_uri"),
    ];
    for (metadata, problem) in table {
        stand.describe(metadata);
        provider.keys.grow_older(Duration::from_secs(5));
        let refused = provider
            .verify(&token(&stand), BINDING)
            .await
            .expect_err(problem);
        assert!(
            refused.message.contains(problem),
            "{refused}, not {problem}"
        );
    }
    let asked = stand.asked();
    assert!(provider.verify(&token(&stand), BINDING).await.is_err());
    assert_eq!(stand.asked(), asked, "it isn't asked for every token");
}

#[tokio::test]
async fn a_provider_may_have_ci_alone() {
    let key = Key::new("k1");
    let stand = FakeProvider::start(&[&key]).await;
    let provider = Provider::new(Settings {
        client_id: String::new(),
        ..settings(&stand)
    })
    .unwrap();
    let ci = key.sign(&machine(&stand.issuer, json!({})));
    assert!(provider.verify(&ci, BINDING).await.is_ok());
    for changes in [
        json!({}),
        json!({ "aud": "" }),
        json!({ "aud": "", "azp": "" }),
    ] {
        let refused = provider
            .verify(&key.sign(&person(&stand.issuer, changes)), BINDING)
            .await
            .unwrap_err();
        assert!(
            refused
                .message
                .contains("user logins through this provider"),
            "{refused}"
        );
    }
    let people = Provider::new(Settings {
        audience: None,
        ..settings(&stand)
    })
    .unwrap();
    let refused = people.verify(&ci, BINDING).await.unwrap_err();
    assert!(refused.message.contains("has no nonce"), "{refused}");
}

#[tokio::test]
async fn settings_that_would_let_anybody_in_are_refused() {
    let stand = FakeProvider::start(&[]).await;
    let good = settings(&stand);
    let table = [
        (
            Settings {
                alias: "a/b".to_owned(),
                ..good.clone()
            },
            "alias",
        ),
        (
            Settings {
                alias: String::new(),
                ..good.clone()
            },
            "alias",
        ),
        (
            Settings {
                client_id: String::new(),
                audience: None,
                ..good.clone()
            },
            "client_id",
        ),
        (
            Settings {
                audience: Some("millgrid".to_owned()),
                ..good.clone()
            },
            "audience",
        ),
        (
            Settings {
                algorithms: vec![Algorithm::RS256, Algorithm::HS256],
                ..good.clone()
            },
            "algorithms",
        ),
        (
            Settings {
                algorithms: Vec::new(),
                ..good.clone()
            },
            "algorithms",
        ),
        (
            Settings {
                issuer: "http://example.org".to_owned(),
                ..good.clone()
            },
            "issuer",
        ),
    ];
    for (settings, field) in table {
        assert_eq!(Provider::new(settings).expect_err(field).field, field);
    }
    assert_eq!(
        (algorithm("PS256"), algorithm("HS256"), algorithm("none")),
        (Some(Algorithm::PS256), None, None)
    );
}
