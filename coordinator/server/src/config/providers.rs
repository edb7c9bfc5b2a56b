//! Checks the OpenID Connect providers: the one of the `oidc_` keys, and those of the `[[oidc_provider]]` tables.

use serde::{Deserialize, Deserializer};

use super::{InvalidConfigError, Secret, keys::Keys};
use crate::auth::issuing::oidc::{self, Provider, Settings, SettingsError, Trusted};

/// The most OpenID Connect providers of a grid.
const MAX_PROVIDERS: usize = 16;
/// The most redirect ports of one provider.
const MAX_REDIRECT_PORTS: usize = 16;

/// A provider as it is written. Each field has the meaning of the `oidc_` key of its name.
#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OidcProvider {
    alias: String,
    issuer: String,
    client_id: Option<String>,
    client_secret: Option<String>,
    #[serde(default, deserialize_with = "ports")]
    redirect_ports: Option<String>,
    audience: Option<String>,
    groups_claim: Option<String>,
    #[serde(default, deserialize_with = "millgrid_config::list::joined")]
    algorithms: Option<String>,
}

/// Deserializes a port, a list of ports, or a text with commas as a text with commas.
pub fn ports<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a list of ports")]
    enum Ports {
        Number(i64),
        Text(String),
        List(Vec<Ports>),
    }
    fn text(ports: Ports) -> String {
        match ports {
            Ports::Number(port) => port.to_string(),
            Ports::Text(text) => text,
            Ports::List(list) => list.into_iter().map(text).collect::<Vec<_>>().join(","),
        }
    }
    Ok(Option::<Ports>::deserialize(deserializer)?.map(text))
}

/// The providers of a configuration, the one of the `oidc_` keys first.
pub fn check(keys: &Keys) -> Result<Vec<Trusted>, InvalidConfigError> {
    let mut all = Vec::new();
    if let Some(issuer) = keys.oidc_issuer.clone().filter(|issuer| !issuer.is_empty()) {
        let written = OidcProvider {
            alias: keys.oidc_alias.clone(),
            issuer,
            client_id: keys.oidc_client_id.clone(),
            client_secret: keys.oidc_client_secret.clone(),
            redirect_ports: keys.oidc_redirect_ports.clone(),
            audience: keys.oidc_audience.clone(),
            groups_claim: Some(keys.oidc_groups_claim.clone()),
            algorithms: Some(keys.oidc_algorithms.clone()),
        };
        let invalid = |SettingsError { field, problem }| InvalidConfigError::Authentication {
            key: format!("oidc_{field}"),
            problem,
        };
        all.push(written.check(false).map_err(invalid)?);
    }
    for written in &keys.oidc_provider {
        let invalid = |problem: &str| InvalidConfigError::Authentication {
            key: "oidc_provider".to_owned(),
            problem: format!("`{}`: {problem}", written.alias),
        };
        if all
            .iter()
            .any(|one| one.settings.alias == written.alias || one.settings.issuer == written.issuer)
        {
            return Err(invalid(
                "another provider has the same alias or issuer; configure each issuer once",
            ));
        }
        if all.len() == MAX_PROVIDERS {
            return Err(invalid(&format!(
                "a grid can have at most {MAX_PROVIDERS} providers"
            )));
        }
        let trusted = written.clone().check(true);
        all.push(trusted.map_err(|SettingsError { field, problem }| {
            invalid(&format!("invalid `{field}`: {problem}"))
        })?);
    }
    Ok(all)
}

impl OidcProvider {
    fn check(self, prefixes_groups: bool) -> Result<Trusted, SettingsError> {
        let settings = Settings {
            alias: self.alias,
            issuer: self.issuer,
            client_id: self.client_id.unwrap_or_default(),
            audience: self.audience,
            groups_claim: self
                .groups_claim
                .unwrap_or_else(|| Settings::GROUPS_CLAIM.to_owned()),
            algorithms: self
                .algorithms
                .map_or(Ok(Settings::ALGORITHMS.to_vec()), |text| algorithms(&text))?,
        };
        Provider::new(settings.clone())?;
        let client_secret = Secret(self.client_secret.unwrap_or_default());
        let redirect_ports = redirect_ports(&self.redirect_ports.unwrap_or_default())?;
        if settings.client_id.is_empty() && !(client_secret.is_empty() && redirect_ports.is_empty())
        {
            let field = if redirect_ports.is_empty() {
                "client_secret"
            } else {
                "redirect_ports"
            };
            return Err(SettingsError {
                field,
                problem: "it belongs to a client; set the client id, too".to_owned(),
            });
        }
        Ok(Trusted {
            settings,
            client_secret,
            redirect_ports,
            prefixes_groups,
        })
    }
}

fn algorithms(text: &str) -> Result<Vec<oidc::Algorithm>, SettingsError> {
    let unknown = |name| SettingsError {
        field: "algorithms",
        problem: format!("`{name}` can't be used; write e.g. `RS256,ES256`"),
    };
    text.split(',')
        .map(|name| oidc::algorithm(name.trim()).ok_or_else(|| unknown(name)))
        .collect()
}

fn redirect_ports(text: &str) -> Result<Vec<u16>, SettingsError> {
    let listed = text
        .split(',')
        .map(str::trim)
        .filter(|port| !port.is_empty());
    let ports: Option<Vec<u16>> = listed
        .map(|port| port.parse().ok().filter(|port| *port >= 1_024))
        .collect();
    ports
        .filter(|ports| ports.len() <= MAX_REDIRECT_PORTS)
        .ok_or_else(|| SettingsError {
            field: "redirect_ports",
            problem: format!(
                "`{text}` can't be used; write up to {MAX_REDIRECT_PORTS} ports from 1024 to 65535"
            ),
        })
}
