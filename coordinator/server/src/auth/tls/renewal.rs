//! A coordinator's own certificates, where its `cert` and `key` are those of a renewer: an authority that signs for this
//! coordinator alone. Each has a new key, and is kept in memory only.
//!
//! A renewer uses the same two settings as an ordinary certificate, so a deployment needs no extra secret.

use std::{net::IpAddr, ops::Range, time::Duration};

use rcgen::{
    CertificateParams, ExtendedKeyUsagePurpose, Issuer, KeyPair, KeyUsagePurpose, PublicKeyData,
    SanType, date_time_ymd,
};
use x509_parser::{parse_x509_certificate, prelude::GeneralName};

use super::{Pems, certificates, unusable};
use crate::{
    auth::issuing::subject,
    clock,
    config::{Config, InvalidConfigError},
    identity::renewed_by,
};

/// Certificates are valid from a day ago, for machines whose clocks are behind.
const BACKDATED_S: i64 = 86_400;

/// The certificate and key that a coordinator presents in handshakes.
pub(super) struct PresentedCertificate {
    /// The chain, PEM.
    pub cert: Vec<u8>,
    /// The private key, PEM.
    pub key: Vec<u8>,
    /// The time by which an operator must replace the files, in seconds since the Unix epoch.
    pub expires_s: i64,
    /// The span from signing to two thirds of the lifetime. A clock that is set back leaves this span, too.
    pub fresh_s: Range<i64>,
}

/// A new certificate if the files are a renewer's, or else the files themselves.
pub(super) fn shown(
    config: &Config,
    pems: &Pems,
) -> Result<PresentedCertificate, InvalidConfigError> {
    let der = certificates("cert", &config.cert, &pems.cert)?.remove(0);
    let (_, parsed) =
        parse_x509_certificate(&der).map_err(|error| unusable("cert", &config.cert, &error))?;
    let expires_s = parsed.validity().not_after.timestamp();
    let Some(name) = renewed_by(&parsed) else {
        return Ok(PresentedCertificate {
            cert: pems.cert.clone(),
            key: pems.key.clone(),
            expires_s,
            fresh_s: i64::MIN..i64::MAX,
        });
    };
    let signs = KeyPair::from_pem(&String::from_utf8_lossy(&pems.key));
    let signs = signs.map_err(|error| unusable("key", &config.key, &error))?;
    if parsed.public_key().subject_public_key.data != signs.der_bytes() {
        return Err(unusable("key", &config.key, &"it isn't the key of `cert`"));
    }
    let hosts = parsed
        .subject_alternative_name()
        .map_err(|error| unusable("cert", &config.cert, &error))?;
    let now_s = clock::wall_ms() / 1_000;
    let life_s = config.certificate_life.as_secs() as i64;
    let time =
        |seconds: i64| date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds.max(0) as u64);

    let mut params = CertificateParams::default();
    params.distinguished_name = subject("coordinator", name);
    params.subject_alt_names = hosts
        .iter()
        .flat_map(|hosts| &hosts.value.general_names)
        .filter_map(host)
        .collect();
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    params.use_authority_key_identifier_extension = true;
    (params.not_before, params.not_after) = (time(now_s - BACKDATED_S), time(now_s + life_s));

    let failed = |error: rcgen::Error| unusable("cert", &config.cert, &error);
    let key = KeyPair::generate().map_err(failed)?;
    let renewer = Issuer::from_ca_cert_der(&der, signs).map_err(failed)?;
    let cert = [
        params
            .signed_by(&key, &renewer)
            .map_err(failed)?
            .pem()
            .as_bytes(),
        &pems.cert,
    ]
    .concat();
    Ok(PresentedCertificate {
        cert,
        key: key.serialize_pem().into_bytes(),
        expires_s,
        fresh_s: now_s..now_s + life_s * 2 / 3,
    })
}

fn host(name: &GeneralName) -> Option<SanType> {
    match *name {
        GeneralName::DNSName(name) => name.try_into().ok().map(SanType::DnsName),
        GeneralName::IPAddress(bytes) => {
            let address = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            address
                .or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
                .ok()
                .map(SanType::IpAddress)
        }
        _ => None,
    }
}
