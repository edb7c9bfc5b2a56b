//! A provider of identities that says what a test wants.

use std::{
    convert::Infallible,
    sync::{Arc, Mutex},
};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD as BASE64};
use bytes::Bytes;
use http_body_util::Full;
use hyper::{
    Request, Response, StatusCode, body::Incoming, server::conn::http1, service::service_fn,
};
use hyper_util::rt::TokioIo;
use ring::{
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair},
};
use serde_json::{Value, json};
use tokio::net::TcpListener;

/// A signing key of the provider, for ES256.
pub struct Key {
    id: &'static str,
    pair: EcdsaKeyPair,
}

impl Key {
    pub fn new(id: &'static str) -> Self {
        let way = &ECDSA_P256_SHA256_FIXED_SIGNING;
        let random = SystemRandom::new();
        let document = EcdsaKeyPair::generate_pkcs8(way, &random).unwrap();
        Self {
            id,
            pair: EcdsaKeyPair::from_pkcs8(way, document.as_ref(), &random).unwrap(),
        }
    }

    /// A token with these claims.
    pub fn sign(&self, claims: &Value) -> String {
        let message = format!(
            "{}.{}",
            encode(&json!({ "alg": "ES256", "kid": self.id })),
            encode(claims)
        );
        let signature = self
            .pair
            .sign(&SystemRandom::new(), message.as_bytes())
            .unwrap();
        format!("{message}.{}", BASE64.encode(signature))
    }

    fn published(&self) -> Value {
        // A byte for the form, then two coordinates.
        let point = self.pair.public_key().as_ref();
        let x = BASE64.encode(&point[1..33]);
        let y = BASE64.encode(&point[33..]);
        json!({ "kty": "EC", "crv": "P-256", "use": "sig", "kid": self.id, "x": x, "y": y })
    }
}

/// A part of a token.
pub fn encode(part: &Value) -> String {
    BASE64.encode(part.to_string())
}

/// A fake OpenID Connect provider.
pub struct FakeProvider {
    pub issuer: String,
    says: Arc<Mutex<ProviderState>>,
}

#[derive(Default)]
struct ProviderState {
    /// The discovery document; `Null` makes the provider answer 503.
    metadata: Value,
    keys: Value,
    /// The number of requests for the discovery document.
    asked: usize,
}

impl FakeProvider {
    pub async fn start(keys: &[&Key]) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let issuer = format!("http://{}/of/ours", listener.local_addr().unwrap());
        let says = Arc::new(Mutex::new(ProviderState::default()));
        let stand = Self {
            issuer,
            says: Arc::clone(&says),
        };
        stand.publish(keys);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let says = Arc::clone(&says);
                let answer = service_fn(move |request| {
                    let response = says.lock().unwrap().answer(&request);
                    async { Ok::<_, Infallible>(response) }
                });
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), answer));
            }
        });
        stand
    }

    /// Publishes these keys, along with some unusable ones.
    pub fn publish(&self, keys: &[&Key]) {
        let mut published: Vec<Value> = vec![
            json!({ "kty": "new" }),
            json!(7),
            json!({ "kty": "RSA", "kid": "k1" }),
        ];
        published.extend(keys.iter().map(|key| key.published()));
        self.says.lock().unwrap().keys = json!({ "keys": published });
        self.describe(
            json!({ "issuer": self.issuer, "jwks_uri": format!("{}/keys", self.issuer) }),
        );
    }

    pub fn describe(&self, metadata: Value) {
        self.says.lock().unwrap().metadata = metadata;
    }

    pub fn break_down(&self) {
        self.describe(Value::Null);
    }

    pub fn asked(&self) -> usize {
        self.says.lock().unwrap().asked
    }
}

impl ProviderState {
    fn answer(&mut self, request: &Request<Incoming>) -> Response<Full<Bytes>> {
        let body = match request.uri().path() {
            "/of/ours/.well-known/openid-configuration" => {
                self.asked += 1;
                &self.metadata
            }
            "/of/ours/keys" => &self.keys,
            _ => &Value::Null,
        };
        let mut response = Response::new(Full::new(Bytes::from(body.to_string())));
        if body.is_null() {
            *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
        }
        response
    }
}
