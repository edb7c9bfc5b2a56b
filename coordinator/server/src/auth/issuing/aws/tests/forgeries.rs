//! Forged and malformed proofs.

use super::{fake::Request, *};

/// A request in the making, with a key that AWS knows.
struct Forgery {
    key: Key,
    request: Request,
    /// The names of the signed headers.
    signed: &'static str,
    region: &'static str,
    service: &'static str,
}

impl Forgery {
    /// A request as the grid's clients sign it.
    fn honest() -> Self {
        let key = key(WORKER);
        let host = format!("sts.{REGION}.amazonaws.com");
        let date = fake::date(SystemTime::now());
        let headers = [
            ("content-type", "application/x-www-form-urlencoded"),
            ("host", &host),
            ("x-amz-date", &date),
            ("x-amz-security-token", key.token),
            ("x-millgrid-binding", BINDING),
        ];
        let request = Request {
            method: "POST".to_owned(),
            path: "/".to_owned(),
            query: String::new(),
            headers: headers
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .to_vec(),
            body: b"Action=GetCallerIdentity&Version=2011-06-15".to_vec(),
        };
        let signed = "content-type;host;x-amz-date;x-amz-security-token;x-millgrid-binding";
        Self {
            key,
            request,
            signed,
            region: REGION,
            service: "sts",
        }
    }

    fn header(mut self, name: &str, value: &str) -> Self {
        let header = self
            .request
            .headers
            .iter_mut()
            .find(|(header, _)| header == name);
        header.unwrap().1 = value.to_owned();
        self
    }

    fn proof(self) -> AwsProof {
        let date = self.request.header("x-amz-date").to_owned();
        let scope = format!(
            "{}/{}/{}/aws4_request",
            &date[..8],
            self.region,
            self.service
        );
        let signature = self.request.signature(self.signed, &scope, self.key.secret);
        let id = self.key.id;
        let signed = self.signed;
        let authorization = format!(
            "AWS4-HMAC-SHA256 Credential={id}/{scope}, SignedHeaders={signed}, Signature={signature}"
        );
        AwsProof {
            date,
            authorization,
            session_token: self.request.header("x-amz-security-token").to_owned(),
            host: String::new(),
        }
    }
}

/// The same proof with another authorization.
fn rewritten(from: &str, to: &str) -> AwsProof {
    let proof = Forgery::honest().proof();
    assert!(proof.authorization.contains(from), "{from}");
    AwsProof {
        authorization: proof.authorization.replace(from, to),
        ..proof
    }
}

fn signing(signed: &'static str) -> AwsProof {
    Forgery {
        signed,
        ..Forgery::honest()
    }
    .proof()
}

/// The refusal for forgeries that AWS detects, since the coordinator builds the request itself.
const BY_AWS: &str = "AWS STS doesn't accept the signature (SignatureDoesNotMatch)";
const HEADERS: &str =
    "the AWS proof can't be used: the headers signed aren't `content-type;host;x-amz-date;";
const SCOPE: &str = "the AWS proof can't be used: it isn't signed for `20";
const OLD: &str = "the AWS proof is dated 20";
const SIGNATURE: &str = "the AWS proof can't be used: its signature isn't 64 hexadecimal digits";

#[tokio::test]
async fn every_way_to_cheat_is_refused() {
    let sts = Sts::new(settings(fake::start(key(WORKER)).await));
    // The honest proof passes, so each refusal below is due to its own defect.
    sts.verify(&Forgery::honest().proof(), BINDING)
        .await
        .unwrap();
    let check = async |what: &str, proof: AwsProof, expected: &str| {
        let refused = sts.verify(&proof, BINDING).await.expect_err(what);
        assert!(
            refused.message.starts_with(expected),
            "{what}: {}, expected: {expected}",
            refused.message
        );
        assert!(!refused.hint.is_empty(), "{what}");
    };
    let honest = Forgery::honest;
    let changed = |change: fn(&mut Forgery)| {
        let mut forgery = honest();
        change(&mut forgery);
        forgery.proof()
    };

    check(
        "another host",
        honest().header("host", "sts.evil.example").proof(),
        BY_AWS,
    )
    .await;
    check(
        "another region's host",
        honest()
            .header("host", "sts.us-east-1.amazonaws.com")
            .proof(),
        BY_AWS,
    )
    .await;
    check(
        "another region",
        changed(|forgery| forgery.region = "us-east-1"),
        SCOPE,
    )
    .await;
    check(
        "another service",
        changed(|forgery| forgery.service = "s3"),
        SCOPE,
    )
    .await;
    check(
        "another method",
        changed(|forgery| forgery.request.method = "GET".into()),
        BY_AWS,
    )
    .await;
    check(
        "another path",
        changed(|forgery| forgery.request.path = "/evil".into()),
        BY_AWS,
    )
    .await;
    check(
        "another query",
        changed(|forgery| forgery.request.query = "Action=AssumeRole".into()),
        BY_AWS,
    )
    .await;
    check(
        "another body",
        changed(|forgery| forgery.request.body = b"Action=AssumeRole".into()),
        BY_AWS,
    )
    .await;

    check(
        "no binding signed",
        signing("content-type;host;x-amz-date;x-amz-security-token"),
        HEADERS,
    )
    .await;
    let signed = "content-type;x-amz-date;x-amz-security-token;x-millgrid-binding";
    check("no host signed", signing(signed), HEADERS).await;
    let signed = "content-type;host;x-amz-security-token;x-millgrid-binding";
    check("no date signed", signing(signed), HEADERS).await;
    check(
        "no token signed",
        signing("content-type;host;x-amz-date;x-millgrid-binding"),
        HEADERS,
    )
    .await;
    let signed = "accept;content-type;host;x-amz-date;x-amz-security-token;x-millgrid-binding";
    check("one header more", signing(signed), HEADERS).await;

    let minutes = |count: u64| Duration::from_secs(count * 60);
    let old = SystemTime::now() - minutes(6);
    let early = SystemTime::now() + minutes(6);
    check(
        "an old one",
        honest().header("x-amz-date", &fake::date(old)).proof(),
        OLD,
    )
    .await;
    check(
        "one of tomorrow",
        honest().header("x-amz-date", &fake::date(early)).proof(),
        OLD,
    )
    .await;
    let proof = honest().proof();
    // Another second of the same minute.
    let second = if proof.date.ends_with("0Z") {
        "1Z"
    } else {
        "0Z"
    };
    let date = format!("{}{second}", &proof.date[..14]);
    check(
        "another date than was signed",
        AwsProof { date, ..proof },
        BY_AWS,
    )
    .await;
    check(
        "one for another key",
        honest().header("x-millgrid-binding", OTHER).proof(),
        BY_AWS,
    )
    .await;

    check(
        "another secret",
        changed(|forgery| forgery.key.secret = "guessed"),
        BY_AWS,
    )
    .await;
    let unknown = "AWS STS doesn't accept the signature (InvalidClientTokenId)";
    check(
        "a key that nobody has",
        changed(|forgery| forgery.key.id = "ASIAOTHER"),
        unknown,
    )
    .await;
    check(
        "another session",
        honest().header("x-amz-security-token", "guessed").proof(),
        unknown,
    )
    .await;
    let algorithm = "the AWS proof can't be used: its algorithm isn't AWS4-HMAC-SHA256";
    check(
        "another algorithm",
        rewritten("AWS4-HMAC-SHA256", "AWS4-ECDSA-P256-SHA256"),
        algorithm,
    )
    .await;
    check(
        "no authorization",
        AwsProof {
            authorization: String::new(),
            ..honest().proof()
        },
        algorithm,
    )
    .await;
    check(
        "nothing",
        AwsProof::default(),
        "the AWS proof can't be used: its date",
    )
    .await;
}

#[tokio::test]
async fn no_field_reaches_beyond_its_header() {
    let sts = Sts::new(settings(
        stranger(response("200 OK", &fake::identity("123456789012", WORKER))).await,
    ));
    // This stand-in for STS accepts any signature.
    sts.verify(&Forgery::honest().proof(), BINDING)
        .await
        .unwrap();
    let check = async |proof: AwsProof, expected: &str| {
        let message = sts.verify(&proof, BINDING).await.unwrap_err().message;
        assert!(
            message.starts_with(expected),
            "{message}, expected: {expected}"
        );
    };
    let honest = || Forgery::honest().proof();
    let date = "the AWS proof can't be used: its date isn't one";
    for end in ["\r\nhost: a", " ", "\0", "é"] {
        check(
            AwsProof {
                date: honest().date + end,
                ..honest()
            },
            date,
        )
        .await;
        let token = "the AWS proof can't be used: its session token isn't one";
        check(
            AwsProof {
                session_token: honest().session_token + end,
                ..honest()
            },
            token,
        )
        .await;
        check(
            AwsProof {
                authorization: honest().authorization + end,
                ..honest()
            },
            SIGNATURE,
        )
        .await;
        let id = "the AWS proof can't be used: the id of its key isn't one";
        check(rewritten("ASIAEXAMPLE", &format!("ASIAEXAMPLE{end}")), id).await;
        check(
            rewritten("aws4_request", &format!("aws4_request{end}")),
            SCOPE,
        )
        .await;
        check(
            rewritten("x-millgrid-binding", &format!("x-millgrid-binding{end}")),
            HEADERS,
        )
        .await;
    }
    check(
        AwsProof {
            date: "20261399T120000Z".to_owned(),
            ..honest()
        },
        date,
    )
    .await;
    check(
        AwsProof {
            date: "2026122éT12000Z".to_owned(),
            ..honest()
        },
        date,
    )
    .await;
    check(
        AwsProof {
            session_token: "a".repeat(8193),
            ..honest()
        },
        "the AWS proof can't be used: its session",
    )
    .await;
    check(
        rewritten("ASIAEXAMPLE", &"A".repeat(129)),
        "the AWS proof can't be used: the id of its key",
    )
    .await;
    check(rewritten("Signature=", "Signature=0"), SIGNATURE).await;
    check(
        rewritten(", Signature=", ", Signature=, Signature="),
        SIGNATURE,
    )
    .await;
    check(
        rewritten("Credential=", ""),
        "the AWS proof can't be used: `Credential=` is missing",
    )
    .await;
    check(
        rewritten(", SignedHeaders", ",SignedHeaders"),
        "the AWS proof can't be used: ",
    )
    .await;
}
