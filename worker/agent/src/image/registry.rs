//! Reads from one repository of a registry, by the OCI distribution specification, with basic or token authentication.

use std::sync::Mutex;

use millgrid_http::download::{self, Download, Options, Origin};
use serde::Deserialize;

use super::{Failure, lock, manifest, source::Body};

const ACCEPT: &str = "application/vnd.oci.image.index.v1+json, application/vnd.oci.image.manifest.v1+json, \
    application/vnd.docker.distribution.manifest.list.v2+json, application/vnd.docker.distribution.manifest.v2+json, */*";

/// Serves one pull: no token is shared between tasks.
pub struct Registry<'a> {
    host: &'a str,
    name: &'a str,
    private: &'a [Origin],
    /// The owner's credentials, as the value of a header.
    basic: Option<String>,
    /// The answer to the last challenge.
    authorization: Mutex<Option<String>>,
}

#[derive(Deserialize)]
struct Token {
    token: Option<String>,
    access_token: Option<String>,
}

impl<'a> Registry<'a> {
    pub fn new(
        host: &'a str,
        name: &'a str,
        credentials: Option<&str>,
        private: &'a [Origin],
    ) -> Result<Self, Failure> {
        if credentials.is_some_and(|text| !text.contains(':')) {
            return Err(Failure::Invalid { why: "the secret of --image-secret must hold USER:PASSWORD" });
        }
        let basic = credentials.map(|text| format!("Basic {}", aws_smithy_types::base64::encode(text)));
        Ok(Self { host, name, private, basic, authorization: Mutex::default() })
    }

    /// Asks for `manifests/...` or `blobs/...`. Any request may be challenged, since tokens expire during a long pull.
    pub async fn get(&self, path: &str) -> Result<Body, Failure> {
        let at = |scheme| format!("{scheme}://{}/v2/{}/{path}", self.host, self.name);
        let url = at(if self.private.iter().any(|origin| origin.covers(&at("http"))) { "http" } else { "https" });
        let known = lock(&self.authorization).clone();
        let challenge = match self.begin(&url, known).await {
            Err(download::Failure::Unauthorized { challenge }) => challenge,
            other => return Ok(other?),
        };
        let authorization = Some(self.answer(&challenge).await?);
        lock(&self.authorization).clone_from(&authorization);
        Ok(self.begin(&url, authorization).await?)
    }

    async fn answer(&self, challenge: &str) -> Result<String, Failure> {
        let challenges = http_auth::parse_challenges(challenge).unwrap_or_default();
        let Some(bearer) = challenges.iter().find(|one| one.scheme.eq_ignore_ascii_case("bearer")) else {
            return self.basic.clone().ok_or(Failure::Denied);
        };
        let parameter = |wanted: &str| {
            bearer
                .params
                .iter()
                .find(|(name, _)| name.eq_ignore_ascii_case(wanted))
                .map(|(_, value)| value.to_unescaped())
        };
        let realm = parameter("realm").ok_or(Failure::Denied)?;
        let query = form_urlencoded::Serializer::new(String::new())
            .extend_pairs(parameter("service").map(|service| ("service", service)))
            .append_pair("scope", &format!("repository:{}:pull", self.name))
            .finish();
        let url = format!("{realm}{}{query}", if realm.contains('?') { '&' } else { '?' });
        let answer = self.begin(&url, self.basic.clone()).await?.document().await?;
        let Token { token, access_token } = manifest::parse("registry's token", &answer)?;
        Ok(format!("Bearer {}", token.or(access_token).ok_or(Failure::Denied)?))
    }

    async fn begin(&self, url: &str, authorization: Option<String>) -> Result<Body, download::Failure> {
        let options = Options { accept: Some(ACCEPT), authorization, private: self.private.to_vec() };
        // The reader of a body bounds it, whatever its source is.
        Download::begin_with(url, u64::MAX, options).await.map(Body::Http)
    }
}
