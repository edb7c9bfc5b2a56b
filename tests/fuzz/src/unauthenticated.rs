//! Unauthenticated input to a coordinator: a load balancer's header, a certificate, a chain of them, and a request for
//! one with any proof. The first byte says which.

use std::{
    sync::LazyLock,
    time::{Duration, UNIX_EPOCH},
};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD as BASE64};
use coordinator_auth::{
    id_token::{Algorithm, Settings},
    identity::{identify, identify_chain},
    proven::Proven,
    proxy,
    signed::Signed,
};
use jsonwebtoken::DecodingKey;
use proto::{
    grant,
    internal::Grant,
    v1::{
        IssueCertificateRequest, Role,
        issue_certificate_request::{AwsProof, OidcProof, Proof, TokenProof},
    },
};
use rcgen::{
    CertificateParams, DnType, KeyPair, PublicKeyData, SanType, SigningKey, SubjectPublicKeyInfo,
};

/// The key of the provider of identities.
static PROVIDER: LazyLock<KeyPair> = LazyLock::new(new_key);

pub(crate) fn run(data: &[u8]) {
    read(data);
}

/// Parses the input as its first byte says; `Some` if it was well-formed.
fn read(data: &[u8]) -> Option<()> {
    let (kind, data) = data.split_first()?;
    match kind % 5 {
        0 => header(data),
        1 => certificate(data),
        2 => claims(data),
        3 => request(data),
        _ => chain(data),
    }
}

fn header(data: &[u8]) -> Option<()> {
    let (fixed, rest) = data.split_first_chunk()?;
    let header = proxy::Header::read(fixed).ok()?;
    assert!(header.rest_bytes <= proxy::MAX_BYTES);
    header.caller(rest.get(..header.rest_bytes)?).ok().map(drop)
}

fn certificate(der: &[u8]) -> Option<()> {
    let identity = identify(Some(der)).ok()?;
    assert!(
        identity.role != Role::Coordinator || identity.grant.is_none(),
        "an issuer makes no coordinator"
    );
    check_name(&identity.name);
    Some(())
}

/// The position of the authority that signed the holder's certificate (0: a root did), then each certificate behind its length.
fn chain(data: &[u8]) -> Option<()> {
    let (signer, mut rest) = data.split_first()?;
    let mut shown: Vec<&[u8]> = Vec::new();
    while let Some((length, more)) = rest.split_first_chunk::<2>() {
        let (der, more) = more.split_at(usize::from(u16::from_be_bytes(*length)).min(more.len()));
        shown.push(der);
        rest = more;
    }
    let by_root = *signer == 0;
    let signer = *shown.get(usize::from(*signer))?;
    let identity = identify_chain(shown.as_slice(), |authorities| {
        by_root || authorities.contains(&signer)
    })
    .ok()?;
    check_name(&identity.name);
    assert_eq!(
        identity.serials.len(),
        shown.len(),
        "each certificate of a chain can be revoked"
    );
    assert!(
        identity.role != Role::Coordinator || identity.grant.is_none(),
        "an issuer makes no coordinator"
    );
    if !by_root && identity.grant.is_none() {
        let says = |text: &str| {
            signer
                .windows(text.len())
                .any(|bytes| bytes == text.as_bytes())
        };
        assert!(identity.role == Role::Coordinator, "{identity:?}");
        assert!(says(grant::RENEWER), "{identity:?}");
        assert!(says(&identity.name), "{identity:?}");
    }
    Some(())
}

/// The provider signs these claims, so that they get past the signature.
fn claims(json: &[u8]) -> Option<()> {
    let proven = verify(&id_token(&PROVIDER, json))?;
    assert!(proven.role == Role::Client, "{proven:?}");
    assert!(proven.name.starts_with("oidc:corp/"), "{proven:?}");
    proven
        .groups
        .iter()
        .chain([&proven.name])
        .for_each(|name| check_name(name));
    Some(())
}

fn request(data: &[u8]) -> Option<()> {
    let IssueCertificateRequest { public_key, proof } =
        IssueCertificateRequest::decode(data).ok()?;
    SubjectPublicKeyInfo::from_der(&public_key).ok()?;
    match proof? {
        Proof::Token(token) => {
            crate::calls::guess_token(token.secret, public_key.slice(..public_key.len().min(32)))
        }
        Proof::Oidc(proof) => assert_eq!(
            verify(&proof.id_token),
            None,
            "the provider has not signed it"
        ),
        Proof::Aws(proof) => {
            let signed =
                Signed::read(&proof, "eu-central-1", UNIX_EPOCH + Duration::from_secs(60)).ok()?;
            let headers = [signed.date, signed.token, signed.authorization].concat();
            assert!(
                headers.bytes().all(|byte| matches!(byte, b' '..=b'~')),
                "it could end a header: {headers:?}"
            );
        }
        Proof::Renewal(_) => {}
    }
    Some(())
}

fn check_name(name: &str) {
    assert!((1..=128).contains(&name.len()), "{name:?}");
    assert!(!name.contains(char::is_control), "{name:?}");
}

fn verify(id_token: &str) -> Option<Proven> {
    let settings = Settings {
        alias: "corp".to_owned(),
        issuer: "https://sso".to_owned(),
        client_id: "millgrid".to_owned(),
        audience: Some("grid".to_owned()),
        groups_claim: Settings::GROUPS_CLAIM.to_owned(),
        algorithms: vec![Algorithm::EdDSA, Algorithm::RS256],
    };
    settings
        .verify(
            id_token,
            &[DecodingKey::from_ed_der(PROVIDER.der_bytes())],
            "5f2d",
        )
        .ok()
}

fn id_token(key: &KeyPair, claims: &[u8]) -> String {
    let signed = format!(
        "{}.{}",
        BASE64.encode(r#"{"alg":"EdDSA"}"#),
        BASE64.encode(claims)
    );
    format!(
        "{signed}.{}",
        BASE64.encode(
            key.sign(signed.as_bytes())
                .expect("Ed25519 signs any bytes")
        )
    )
}

fn new_key() -> KeyPair {
    KeyPair::generate_for(&rcgen::PKCS_ED25519).expect("the operating system has randomness")
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let key = new_key();
    let now_s = jsonwebtoken::get_current_timestamp();
    let claims = |more: &str| {
        format!(r#"{{"iss":"https://sso","sub":"ada","iat":{now_s},"exp":9999999999,{more}}}"#)
            .into_bytes()
    };
    let of_ci = claims(r#""aud":["grid"],"groups":"ci""#);
    let mut params = CertificateParams::default();
    params
        .distinguished_name
        .push(DnType::OrganizationName, grant::ORGANIZATION);
    params
        .distinguished_name
        .push(DnType::OrganizationalUnitName, "worker");
    let uri = grant::to_uri(&Grant {
        pool: "cpu".to_owned(),
        ..Grant::default()
    });
    params.subject_alt_names = vec![SanType::URI(uri.try_into().expect("it is ASCII"))];
    let aws = AwsProof {
        date: "19700101T000100Z".to_owned(),
        session_token: "token".to_owned(),
        host: String::new(),
        authorization: format!(
            "AWS4-HMAC-SHA256 Credential=KEY/19700101/eu-central-1/sts/aws4_request, \
             SignedHeaders=content-type;host;x-amz-date;x-amz-security-token;x-millgrid-binding, Signature={:064}",
            0
        ),
    };
    let request = |proof| {
        IssueCertificateRequest {
            public_key: key.subject_public_key_info().into(),
            proof: Some(proof),
        }
        .encode_to_vec()
    };
    let link = |unit: &str, names: &[SanType]| {
        let mut params = params.clone();
        params
            .distinguished_name
            .push(DnType::OrganizationalUnitName, unit);
        params.subject_alt_names = names.to_vec();
        let der = params
            .self_signed(&key)
            .expect("the parameters are good")
            .der()
            .to_vec();
        [(der.len() as u16).to_be_bytes().to_vec(), der].concat()
    };
    let seeds = [
        (
            0,
            [&proxy::SIGNATURE[..], &[0x21, 0x11, 0, 36], &[7; 36]].concat(),
        ),
        (
            1,
            params
                .self_signed(&key)
                .expect("the parameters are good")
                .der()
                .to_vec(),
        ),
        (
            2,
            claims(r#""aud":"millgrid","azp":"millgrid","nonce":"5f2d","groups":["staff"]"#),
        ),
        (2, of_ci.clone()),
        (3, request(Proof::Aws(aws))),
        (
            3,
            request(Proof::Oidc(OidcProof {
                id_token: id_token(&key, &of_ci),
            })),
        ),
        (
            3,
            request(Proof::Token(TokenProof {
                secret: vec![7; 32].into(),
                name: String::new(),
            })),
        ),
        (4, [vec![0], link("client", &[])].concat()),
        (
            4,
            [
                vec![1],
                link("worker", &params.subject_alt_names),
                link("issuer", &[]),
            ]
            .concat(),
        ),
        (
            4,
            [
                vec![1],
                link("coordinator", &[]),
                link(grant::RENEWER, &[]),
                link("issuer", &[]),
            ]
            .concat(),
        ),
    ];
    let seeds = seeds.map(|(kind, data)| [vec![kind], data].concat());
    seeds
        .iter()
        .for_each(|seed| assert!(read(seed).is_some(), "a seed is refused early: {seed:?}"));
    seeds.into()
}
