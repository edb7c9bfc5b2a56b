//! Checks the claims of a token whose signature is verified.

use proto::v1::Role;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::{SKEW_S, Settings, refused};
use crate::identity::MAX_NAME_BYTES;
use crate::proven::{ProofError, Proven};

/// The greatest age of a person's token. A login exchanges its token at once, so an older token is suspect.
const OLDEST_S: u64 = 3_600;

/// The limits on a token's groups: surplus groups and overlong names are dropped.
const MAX_GROUPS: usize = 64;
const MAX_GROUP_BYTES: usize = 100;

/// The claims that this module checks; `exp` and `nbf` are checked with the signature.
#[derive(Debug, Clone, Deserialize)]
pub struct Claims {
    iss: String,
    sub: String,
    aud: Audience,
    /// The authorized party: the client that the token was issued to.
    azp: Option<String>,
    nonce: Option<String>,
    iat: f64,
    #[serde(flatten)]
    others: Map<String, Value>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(untagged)]
enum Audience {
    One(String),
    Many(Vec<String>),
}

impl Audience {
    fn as_slice(&self) -> &[String] {
        match self {
            Self::One(name) => std::slice::from_ref(name),
            Self::Many(names) => names,
        }
    }
}

/// The token's identity, if the token was issued for this grid: OpenID Connect Core 1.0, section 3.1.3.7.
pub fn accept(
    claims: Claims,
    settings: &Settings,
    binding: &str,
    now_s: u64,
) -> Result<Proven, ProofError> {
    if claims.iss != settings.issuer {
        let message = format!(
            "the id token was issued by `{}`",
            claims.iss.escape_default()
        );
        return Err(refused(
            message,
            format!("the grid trusts `{}`", settings.issuer),
        ));
    }
    if claims.iat > (now_s + SKEW_S) as f64 {
        return Err(refused(
            "the id token was issued in the future",
            "clocks may differ by a minute at most",
        ));
    }
    match &claims.nonce {
        Some(nonce) => person(&claims, nonce, settings, binding, now_s)?,
        None => machine(&claims, settings)?,
    }
    let name = format!("oidc:{}/{}", settings.alias, claims.sub);
    if claims.sub.is_empty()
        || !claims.sub.bytes().all(|byte| byte.is_ascii_graphic())
        || name.len() > MAX_NAME_BYTES
    {
        let most = MAX_NAME_BYTES - (name.len() - claims.sub.len());
        let message = format!(
            "the subject of the id token isn't 1 to {most} printable characters without blanks"
        );
        return Err(refused(
            message,
            "have the provider choose a shorter or a plainer `sub`",
        ));
    }
    let groups = groups(claims.others.get(&settings.groups_claim), &name);
    Ok(Proven {
        role: Role::Client,
        name,
        groups,
        pool: String::new(),
        labels: Default::default(),
    })
}

/// Checks a person's token, as obtained by `millgrid login`.
fn person(
    claims: &Claims,
    nonce: &str,
    settings: &Settings,
    binding: &str,
    now_s: u64,
) -> Result<(), ProofError> {
    let audience = claims.aud.as_slice();
    let issued_to_client = match &claims.azp {
        Some(party) => *party == settings.client_id,
        None => audience.len() == 1,
    };
    if settings.client_id.is_empty() {
        return Err(refused(
            "user logins through this provider are not enabled",
            "set `oidc_client_id` on the coordinators",
        ));
    }
    if !audience.contains(&settings.client_id) || !issued_to_client {
        let message = "the id token was issued for another program";
        return Err(refused(
            message,
            format!("log in as the client `{}`", settings.client_id),
        ));
    }
    if nonce != binding {
        let message = "the id token was issued for another key or another grid: its nonce differs";
        return Err(refused(message, "log in again"));
    }
    if claims.iat + ((OLDEST_S + SKEW_S) as f64) < now_s as f64 {
        return Err(refused(
            "the id token was issued more than an hour ago",
            "log in again",
        ));
    }
    Ok(())
}

/// Checks a CI token. It is bound to no key and admits any holder, so it must have this grid's audience and must not be
/// issued to the client that people use, whose tokens may get passed around.
fn machine(claims: &Claims, settings: &Settings) -> Result<(), ProofError> {
    let Some(wanted) = &settings.audience else {
        return Err(refused(
            "the id token has no nonce",
            "log in with `millgrid login`; CI tokens need `oidc_audience` on the coordinators",
        ));
    };
    let audience = claims.aud.as_slice();
    if audience.contains(&settings.client_id) || claims.azp.as_ref() == Some(&settings.client_id) {
        return Err(refused(
            "the id token is a person's, and has no nonce",
            "log in with `millgrid login`",
        ));
    }
    if !audience.contains(wanted) {
        return Err(refused(
            "the id token wasn't made for this grid",
            format!("ask for one with the audience `{wanted}`"),
        ));
    }
    Ok(())
}

/// Reads the groups claim, a list or a single name. Invalid names are dropped, and so give no roles.
fn groups(claim: Option<&Value>, name: &str) -> Vec<String> {
    let listed = match claim {
        Some(Value::Array(groups)) => groups.as_slice(),
        Some(one) => std::slice::from_ref(one),
        None => &[],
    };
    let plain = |group: &&str| {
        (1..=MAX_GROUP_BYTES).contains(&group.len())
            && group.bytes().all(|byte| matches!(byte, b' '..=b'~'))
    };
    let kept = listed
        .iter()
        .filter_map(Value::as_str)
        .filter(plain)
        .take(MAX_GROUPS);
    let kept: Vec<String> = kept.map(str::to_owned).collect();
    if kept.len() < listed.len() {
        tracing::debug!(
            "{} of {} groups of `{name}` are left out",
            listed.len() - kept.len(),
            listed.len()
        );
    }
    kept
}
