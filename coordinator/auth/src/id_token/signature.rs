//! Verifies id token signatures with `ring`, the library that TLS uses here too.

use jsonwebtoken::{
    Algorithm, DecodingKey, DecodingKeyKind,
    crypto::{CryptoProvider, JwtVerifier, KeyUtils},
    errors::ErrorKind,
    signature::{Error, Verifier},
};
use ring::signature::{
    self as by, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm,
};

/// A provider that only verifies: signing and key utilities are not implemented.
static RING: CryptoProvider = CryptoProvider {
    signer_factory: |_, _| Err(ErrorKind::UnsupportedAlgorithm.into()),
    verifier_factory: verifier,
    key_utils: KeyUtils::new_unimplemented(),
};

/// Installs `RING` as the process-wide provider of `jsonwebtoken`. No other code sets that provider.
pub fn install() {
    // A second install fails harmlessly.
    let _ = RING.install_default();
}

/// Whether signatures of this kind can be checked. Shared-secret algorithms are unknown on purpose.
pub fn is_known(algorithm: Algorithm) -> bool {
    way(algorithm).is_some()
}

#[derive(Clone, Copy)]
enum VerificationMethod {
    Rsa(&'static RsaParameters),
    Curve(&'static dyn VerificationAlgorithm),
}

fn way(algorithm: Algorithm) -> Option<VerificationMethod> {
    Some(match algorithm {
        Algorithm::RS256 => VerificationMethod::Rsa(&by::RSA_PKCS1_2048_8192_SHA256),
        Algorithm::RS384 => VerificationMethod::Rsa(&by::RSA_PKCS1_2048_8192_SHA384),
        Algorithm::RS512 => VerificationMethod::Rsa(&by::RSA_PKCS1_2048_8192_SHA512),
        Algorithm::PS256 => VerificationMethod::Rsa(&by::RSA_PSS_2048_8192_SHA256),
        Algorithm::PS384 => VerificationMethod::Rsa(&by::RSA_PSS_2048_8192_SHA384),
        Algorithm::PS512 => VerificationMethod::Rsa(&by::RSA_PSS_2048_8192_SHA512),
        Algorithm::ES256 => VerificationMethod::Curve(&by::ECDSA_P256_SHA256_FIXED),
        Algorithm::ES384 => VerificationMethod::Curve(&by::ECDSA_P384_SHA384_FIXED),
        Algorithm::EdDSA => VerificationMethod::Curve(&by::ED25519),
        _ => return None,
    })
}

struct Check {
    algorithm: Algorithm,
    way: VerificationMethod,
    key: DecodingKey,
}

fn verifier(
    algorithm: &Algorithm,
    key: &DecodingKey,
) -> jsonwebtoken::errors::Result<Box<dyn JwtVerifier>> {
    let way = way(*algorithm)
        .filter(|_| key.family() == algorithm.family())
        .ok_or(ErrorKind::InvalidAlgorithm)?;
    Ok(Box::new(Check {
        algorithm: *algorithm,
        way,
        key: key.clone(),
    }))
}

impl Verifier<Vec<u8>> for Check {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> Result<(), Error> {
        let checked = match (self.way, self.key.kind()) {
            (VerificationMethod::Rsa(way), DecodingKeyKind::RsaModulusExponent { n, e }) => {
                RsaPublicKeyComponents { n, e }.verify(way, message, signature)
            }
            (VerificationMethod::Curve(way), DecodingKeyKind::SecretOrDer(point)) => {
                UnparsedPublicKey::new(way, point).verify(message, signature)
            }
            _ => return Err(Error::new()),
        };
        checked.map_err(|_| Error::new())
    }
}

impl JwtVerifier for Check {
    fn algorithm(&self) -> Algorithm {
        self.algorithm
    }
}
