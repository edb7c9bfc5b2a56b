//! Authentication and authorization: mTLS, the issuing of certificates, and the roles that may call each method.

pub(crate) mod credentials;
pub mod issuing;
pub mod permissions;
pub mod tls;
