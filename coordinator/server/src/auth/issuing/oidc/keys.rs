//! The provider's public keys: read when they are needed, and kept.
//!
//! Anyone can send a token that names an unknown key, so fetches are rate-limited. A fetch runs in its own task: a
//! caller who hangs up doesn't cancel it for the others who wait.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use jsonwebtoken::{
    Algorithm, DecodingKey,
    jwk::{Jwk, KeyAlgorithm, PublicKeyUse},
};
use millgrid_http::{Failure, Service};
use serde::Deserialize;
use tokio::sync::watch;

use crate::auth::issuing::proven::{ProofError, refused};

/// Keys that are read, at most. A provider usually has two or three.
const MAX_KEYS: usize = 32;

/// Keys are fetched again after this long, so that a withdrawn key stops being accepted.
const GOOD: Duration = Duration::from_secs(3_600);

/// The shortest interval between two fetches.
const MIN_FETCH_INTERVAL: Duration = Duration::from_secs(60);

/// Least interval between two fetches while no key is known, and so nobody can log in.
const MIN_FETCH_INTERVAL_WITHOUT_KEYS: Duration = Duration::from_secs(5);

/// The path of the provider's metadata: OpenID Connect Discovery 1.0, section 4.
const DISCOVERY: &str = "/.well-known/openid-configuration";

/// The keys of one provider.
#[derive(Debug)]
pub struct Keys {
    source: Arc<Source>,
    kept: watch::Sender<CachedKeys>,
}

#[derive(Debug)]
struct Source {
    service: Service,
    issuer: String,
}

#[derive(Debug, Default)]
struct CachedKeys {
    keys: Vec<Jwk>,
    /// The time of the last successful fetch.
    read: Option<Instant>,
    /// The time of the last fetch, successful or not.
    asked: Option<Instant>,
    /// A fetch is in progress.
    asking: bool,
    /// The error of the last fetch; empty if it succeeded.
    problem: String,
}

#[derive(Deserialize)]
struct Metadata {
    issuer: String,
    jwks_uri: String,
}

/// The published key set. Keys are parsed one by one, so that an unreadable key doesn't invalidate the others.
#[derive(Deserialize)]
struct Published {
    keys: Vec<serde_json::Value>,
}

impl Keys {
    /// An empty key cache for this issuer. Nothing is fetched yet.
    pub fn of(issuer: &str) -> Result<Self, Failure> {
        let source = Source {
            service: Service::at(issuer)?,
            issuer: issuer.to_owned(),
        };
        Ok(Self {
            source: Arc::new(source),
            kept: watch::Sender::new(CachedKeys::default()),
        })
    }

    /// The keys that match a token's key id and algorithm. Keys are fetched if none matches or the cache is stale;
    /// stale keys stay valid while the provider doesn't answer.
    pub async fn find(
        &self,
        id: Option<&str>,
        algorithm: Algorithm,
    ) -> Result<Vec<DecodingKey>, ProofError> {
        let begins = self.kept.send_if_modified(|kept| kept.begin(id, algorithm));
        if begins {
            let source = Arc::clone(&self.source);
            let kept = self.kept.clone();
            tokio::spawn(async move {
                let read = source.read().await;
                kept.send_modify(|kept| kept.end(read));
            });
        }
        let mut kept = self.kept.subscribe();
        let settled = kept.wait_for(|kept| !kept.asking || !kept.wants(id, algorithm));
        let Ok(kept) = settled.await else {
            return Ok(Vec::new());
        };
        let found = kept.fitting(id, algorithm);
        if !found.is_empty() {
            return Ok(found);
        }
        if kept.keys.is_empty() {
            let message = format!(
                "the keys of `{}` can't be read: {}",
                self.source.issuer, kept.problem
            );
            let hint = "try again in a moment; the coordinators have to reach the provider";
            return Err(ProofError {
                passing: true,
                ..refused(message, hint)
            });
        }
        let message = format!(
            "the id token is signed with a key that `{}` doesn't publish",
            self.source.issuer
        );
        Err(refused(
            message,
            "get a new one of the provider that the grid trusts; a key that is new to it counts within a minute",
        ))
    }
}

impl CachedKeys {
    fn fitting(&self, id: Option<&str>, algorithm: Algorithm) -> Vec<DecodingKey> {
        let fits = |key: &&Jwk| {
            let common = &key.common;
            (id.is_none() || common.key_id.as_deref() == id)
                && common
                    .key_algorithm
                    .is_none_or(|own| own == KeyAlgorithm::from(algorithm))
                && common
                    .public_key_use
                    .as_ref()
                    .is_none_or(|purpose| *purpose == PublicKeyUse::Signature)
        };
        let keys = self
            .keys
            .iter()
            .filter(fits)
            .filter_map(|key| DecodingKey::from_jwk(key).ok());
        keys.filter(|key| key.family() == algorithm.family())
            .collect()
    }

    /// Whether newer keys would help.
    fn wants(&self, id: Option<&str>, algorithm: Algorithm) -> bool {
        self.read.is_none_or(|read| read.elapsed() >= GOOD)
            || self.fitting(id, algorithm).is_empty()
    }

    /// Whether a fetch should start now. If so, marks it as started, so that only one runs.
    fn begin(&mut self, id: Option<&str>, algorithm: Algorithm) -> bool {
        let rest = if self.keys.is_empty() {
            MIN_FETCH_INTERVAL_WITHOUT_KEYS
        } else {
            MIN_FETCH_INTERVAL
        };
        let begins = !self.asking
            && self.asked.is_none_or(|asked| asked.elapsed() >= rest)
            && self.wants(id, algorithm);
        if begins {
            (self.asking, self.asked) = (true, Some(Instant::now()));
        }
        begins
    }

    fn end(&mut self, read: Result<Vec<Jwk>, String>) {
        self.asking = false;
        match read {
            Ok(keys) => {
                (self.keys, self.read, self.problem) = (keys, Some(Instant::now()), String::new())
            }
            Err(problem) => {
                tracing::warn!("the provider of identities doesn't tell its keys: {problem}");
                self.problem = problem;
            }
        }
    }
}

impl Source {
    async fn read(&self) -> Result<Vec<Jwk>, String> {
        let metadata: Metadata = self
            .get(&format!("{}{DISCOVERY}", self.issuer.trim_end_matches('/')))
            .await?;
        if metadata.issuer != self.issuer {
            return Err(format!("it calls itself `{}`", metadata.issuer));
        }
        let published: Published = self.get(&metadata.jwks_uri).await?;
        let keys = published
            .keys
            .into_iter()
            .take(MAX_KEYS)
            .filter_map(|key| serde_json::from_value(key).ok());
        let keys: Vec<Jwk> = keys.collect();
        if keys.is_empty() {
            Err("it publishes none".to_owned())
        } else {
            Ok(keys)
        }
    }

    async fn get<T: serde::de::DeserializeOwned>(&self, url: &str) -> Result<T, String> {
        let answer = self
            .service
            .get(url)
            .await
            .and_then(millgrid_http::Answer::succeeded);
        answer
            .and_then(|answer| answer.json())
            .map_err(|error| error.to_string())
    }
}

#[cfg(test)]
impl Keys {
    /// Moves the cache's timestamps into the past.
    pub fn grow_older(&self, by: Duration) {
        self.kept.send_modify(|kept| {
            kept.read = kept.read.map(|read| read - by);
            kept.asked = kept.asked.map(|asked| asked - by);
        });
    }
}
