//! The identity of a connection's peer, as read from its certificate.

use proto::{
    grant,
    internal::{Caller, Grant},
    v1::Role,
};
use scheduler::Revocations;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate, X509Name};

/// The prefix of a serial number in the list of revocations.
const SERIAL: &str = "serial:";
/// The limit of a certificate's common name.
pub(crate) const MAX_NAME_BYTES: usize = 128;

/// A role and a name, from a certificate that the grid's authority signed.
#[derive(Debug, Clone, PartialEq)]
pub struct Identity {
    /// The role, from the certificate's organizational unit.
    pub role: Role,
    /// The certificate's common name: owner, worker or member.
    pub name: String,
    /// The certificate's expiry, in seconds since the Unix epoch.
    pub expires_s: i64,
    /// The grant of an issued certificate; `None` if the grid's own authority signed it directly.
    pub grant: Option<Grant>,
    /// The serial numbers of the certificate and its chain: hexadecimal, without leading zeros.
    pub serials: Vec<String>,
    /// The caller's address.
    pub address: String,
    /// The certificate's public key: an X.509 SubjectPublicKeyInfo, DER.
    pub public_key: Vec<u8>,
}

impl Identity {
    /// The identity in the form that is sent to the leader.
    pub fn caller(&self) -> Caller {
        Caller {
            role: self.role as i32,
            name: self.name.clone(),
            grant: self.grant.clone(),
            address: self.address.clone(),
            serials: self.serials.clone(),
        }
    }

    /// The identity for calls that a coordinator makes in its own name.
    pub fn of_coordinator(name: String) -> Self {
        Self {
            role: Role::Coordinator,
            name,
            expires_s: 0,
            grant: None,
            serials: Vec::new(),
            address: String::new(),
            public_key: Vec::new(),
        }
    }

    /// The identity of a caller without a certificate, who may only request one.
    pub fn of_nobody() -> Self {
        Self {
            role: Role::Unspecified,
            ..Self::of_coordinator(String::new())
        }
    }

    /// Whether the certificate's name, serial number or source was revoked.
    pub fn is_revoked(&self, revoked: &Revocations) -> bool {
        revoked.covers(
            &self.name,
            self.grant.as_ref().map_or("", |grant| &grant.source),
        ) || self
            .serials
            .iter()
            .any(|serial| revoked.has(&format!("{SERIAL}{serial}")))
    }
}

/// The reason why a connection has no valid identity.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    /// The connection has no client certificate.
    #[error("no client certificate")]
    None,
    /// The certificate is not valid X.509.
    #[error("the certificate can't be read")]
    Malformed,
    /// The certificate names another organization.
    #[error("the certificate's organization isn't `{}`", grant::ORGANIZATION)]
    Organization,
    /// The certificate's organizational unit is no valid role.
    #[error("the certificate's organizational unit is none of `coordinator`, `worker`, `client`")]
    Role,
    /// An issuing authority signed the certificate, but it carries no valid grant.
    #[error(
        "the certificate is signed by no authority of the grid itself, and doesn't say on what grounds it was issued"
    )]
    Grounds,
    /// The certificate or its holder was revoked.
    #[error("this certificate was revoked")]
    Revoked,
    /// The common name is missing or invalid.
    #[error("the certificate's common name isn't 1 to {MAX_NAME_BYTES} printable characters")]
    Name,
}

/// Reads the identity that a verified certificate (DER) gives.
pub fn identify(certificate: Option<&[u8]>) -> Result<Identity, IdentityError> {
    let certificate = certificate.ok_or(IdentityError::None)?;
    let (_, parsed) =
        X509Certificate::from_der(certificate).map_err(|_| IdentityError::Malformed)?;
    let subject = parsed.subject();
    if only(subject, X509Name::iter_organization) != Some(grant::ORGANIZATION) {
        return Err(IdentityError::Organization);
    }
    let role = match only(subject, X509Name::iter_organizational_unit) {
        Some("coordinator") => Role::Coordinator,
        Some("worker") => Role::Worker,
        Some("client") => Role::Client,
        _ => return Err(IdentityError::Role),
    };
    let name = only(subject, X509Name::iter_common_name).ok_or(IdentityError::Name)?;
    if !(1..=MAX_NAME_BYTES).contains(&name.len()) || name.chars().any(char::is_control) {
        return Err(IdentityError::Name);
    }
    let grant = grant_of(&parsed)?;
    // An issuer, whose certificates have a grant, makes no coordinator.
    if grant.is_some() && role == Role::Coordinator {
        return Err(IdentityError::Role);
    }
    Ok(Identity {
        role,
        name: name.to_owned(),
        expires_s: parsed.validity().not_after.timestamp(),
        grant,
        serials: vec![format!("{:x}", parsed.serial)],
        address: String::new(),
        public_key: parsed.public_key().raw.to_vec(),
    })
}

/// Reads the identity that a verified chain (DER, the holder's certificate first) gives. `verifies` says whether the holder's
/// certificate leads to a root by way of the given authorities alone: a caller may show any number of unrelated ones.
///
/// A root signs anything, an issuer signs callers with a grant, and a renewer signs the coordinator of its own name.
pub fn identify_chain<C: AsRef<[u8]>>(
    chain: &[C],
    verifies: impl Fn(&[C]) -> bool,
) -> Result<Identity, IdentityError> {
    let (holder, authorities) = chain.split_first().ok_or(IdentityError::None)?;
    let mut identity = identify(Some(holder.as_ref()))?;
    let mut renewer = None;
    for der in authorities {
        let (_, authority) =
            X509Certificate::from_der(der.as_ref()).map_err(|_| IdentityError::Malformed)?;
        identity.serials.push(format!("{:x}", authority.serial));
        match renewed_by(&authority) {
            Some(name) if identity.role == Role::Coordinator && name == identity.name => {
                renewer = Some((der, authority.validity().not_after.timestamp()));
            }
            Some(_) => return Err(IdentityError::Grounds),
            None => {}
        }
    }
    match renewer {
        // The renewer's expiry counts: one process holds both keys, and an earlier end would disturb replication.
        Some((der, expires_s)) if verifies(std::slice::from_ref(der)) => Ok(Identity {
            expires_s,
            ..identity
        }),
        None if identity.grant.is_some() || verifies(&[]) => Ok(identity),
        _ => Err(IdentityError::Grounds),
    }
}

/// The name of the coordinator whose renewer this is, if it is one.
pub fn renewed_by<'a>(authority: &'a X509Certificate<'a>) -> Option<&'a str> {
    let is_renewer =
        only(authority.subject(), X509Name::iter_organizational_unit) == Some(grant::RENEWER);
    is_renewer.then(|| only(authority.subject(), X509Name::iter_common_name).unwrap_or_default())
}

/// The grant in a certificate, if it has one.
fn grant_of(certificate: &X509Certificate) -> Result<Option<Grant>, IdentityError> {
    let names = certificate
        .subject_alternative_name()
        .map_err(|_| IdentityError::Malformed)?;
    let mut uris = names
        .iter()
        .flat_map(|names| &names.value.general_names)
        .filter_map(|name| match name {
            GeneralName::URI(uri) if grant::is_one(uri) => Some(*uri),
            _ => None,
        });
    match (uris.next(), uris.next()) {
        (None, _) => Ok(None),
        (Some(uri), None) => grant::from_uri(uri).map(Some).ok_or(IdentityError::Grounds),
        (Some(_), Some(_)) => Err(IdentityError::Grounds),
    }
}

/// The value of an attribute that stands exactly once: two would be two identities.
fn only<'a, I>(
    subject: &'a X509Name<'a>,
    attributes: impl Fn(&'a X509Name<'a>) -> I,
) -> Option<&'a str>
where
    I: Iterator<Item = &'a x509_parser::prelude::AttributeTypeAndValue<'a>>,
{
    let mut values = attributes(subject);
    let value = values.next()?.as_str().ok()?;
    values.next().is_none().then_some(value)
}
