//! The certificates of a client, which follow their files: a command may run for longer than a certificate lives.
//!
//! *Invariant*: a client never becomes another user.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant, SystemTime},
};

use rustls::{
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::CertifiedKey,
};
use tonic::transport::{Certificate, ClientTlsConfig, Identity};

use crate::{Settings, certificate_name, certificate_validity, renewal_window};

/// The files are read at most once in this time.
const RELOAD_INTERVAL: Duration = Duration::from_millis(250);

/// The time by which a coordinator's clock may be ahead, so that it refuses a certificate early.
const CLOCK_MARGIN: Duration = Duration::from_secs(30);

/// The PEM files with a caller's identity and the authorities it trusts.
#[derive(Debug, Clone)]
pub struct CertificateFiles {
    /// The grid's authorities.
    pub ca: PathBuf,
    /// The certificate, and the issuer's behind it.
    pub cert: PathBuf,
    /// The certificate's private key.
    pub key: PathBuf,
}

/// The content of the certificate files.
#[derive(PartialEq, Eq)]
pub(crate) struct Pems {
    ca: Vec<u8>,
    cert: Vec<u8>,
    key: Vec<u8>,
}

/// The newest content that could be used.
pub(crate) struct Credentials {
    files: Option<CertificateFiles>,
    /// The time at which the files were last read, and their last valid content.
    known: Mutex<(Instant, Arc<Pems>)>,
}

impl Credentials {
    pub fn new(settings: &Settings) -> Self {
        let pems = Pems {
            ca: settings.ca_pem.clone(),
            cert: settings.cert_pem.clone(),
            key: settings.key_pem.clone(),
        };
        Self {
            files: settings.files.clone(),
            known: Mutex::new((Instant::now(), Arc::new(pems))),
        }
    }

    /// The certificates for a new connection. Files that are gone, half written or another user's change nothing.
    pub fn current(&self) -> Arc<Pems> {
        let (looked, known) = &mut *self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(files) = self
            .files
            .as_ref()
            .filter(|_| looked.elapsed() >= RELOAD_INTERVAL)
        {
            *looked = Instant::now();
            let is_successor = |pems: &Pems| {
                *pems != **known && pems.are_usable() && known.other_user(pems).is_none()
            };
            if let Some(pems) = Pems::read(files).filter(is_successor) {
                *known = Arc::new(pems);
            }
        }
        Arc::clone(known)
    }

    /// The holder of the certificate in the files, if that is another user than this client.
    pub fn other_user(&self) -> Option<String> {
        self.current()
            .other_user(&Pems::read(self.files.as_ref()?)?)
    }
}

impl Pems {
    fn read(files: &CertificateFiles) -> Option<Self> {
        // A pipe can be read once; a second read could wait for ever.
        let read = |path: &Path| path.is_file().then(|| fs::read(path).ok())?;
        Some(Self {
            ca: read(&files.ca)?,
            cert: read(&files.cert)?,
            key: read(&files.key)?,
        })
    }

    /// The name of the certificate's holder.
    pub fn name(&self) -> Option<String> {
        certificate_name(&self.cert)
    }

    /// The holder of another certificate, unless that is the holder of this one.
    fn other_user(&self, other: &Self) -> Option<String> {
        let own = self.name()?;
        other.name().filter(|name| *name != own)
    }

    /// Whether there is an authority, and the key is the certificate's.
    fn are_usable(&self) -> bool {
        let chain = CertificateDer::pem_slice_iter(&self.cert).collect();
        let (Ok(chain), Ok(key)) = (chain, PrivateKeyDer::from_pem_slice(&self.key)) else {
            return false;
        };
        certificate_validity(&self.ca).is_some()
            && CertifiedKey::from_der(chain, key, &rustls::crypto::ring::default_provider()).is_ok()
    }

    /// Whether this is a login's certificate that has expired, or may have by a coordinator's clock.
    pub fn has_login_ended(&self) -> bool {
        renewal_window(&self.cert).is_some_and(|window| {
            let length = window.end.duration_since(window.start).unwrap_or_default();
            window.end <= SystemTime::now() + CLOCK_MARGIN.min(length / 4)
        })
    }

    pub fn tls(&self) -> ClientTlsConfig {
        let tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(&self.ca));
        if self.cert.is_empty() {
            tls
        } else {
            tls.identity(Identity::from_pem(&self.cert, &self.key))
        }
    }
}
