//! The certificate authority that authenticates a voter to the Kubernetes API server.
//!
//! The API server verifies an aggregated server by its service name against a single CA. The CA's
//! key is derived from the cluster secret, so all voters share it, even after a restart or a lost
//! disk, and it never has to be distributed.

use std::fmt;
use std::sync::Arc;

use raft_once::Secret;
use raft_once::internal::crypto;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PKCS_ED25519,
};
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::sign::CertifiedKey;

/// The PKCS#8 DER prefix of a 32-byte Ed25519 private key (RFC 8410, section 7).
const PKCS8_PREFIX: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

/// The DNS suffix of Kubernetes services.
const SERVICE_SUFFIX: &str = ".svc";

pub(crate) struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
    /// The key of the server certificates, generated per process.
    key: KeyPair,
}

impl Authority {
    /// Derives the authority of a cluster from its secret and name.
    pub(crate) fn new(secret: &Secret, cluster: &str) -> Result<Self, rcgen::Error> {
        let key = [&PKCS8_PREFIX[..], &secret.api_authority_seed(cluster)].concat();
        let key = PrivatePkcs8KeyDer::from(key);
        let key = KeyPair::from_pkcs8_der_and_sign_algo(&key, &PKCS_ED25519)?;

        let mut params = CertificateParams::new(Vec::new())?;
        let name = format!("API of the cluster {cluster}");
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];

        Ok(Self {
            pem: params.self_signed(&key)?.pem(),
            issuer: Issuer::new(params, key),
            key: KeyPair::generate()?,
        })
    }

    /// Returns the CA certificate in PEM format.
    pub(crate) fn pem(&self) -> &str {
        &self.pem
    }

    /// Issues a certificate for the server name that a client requested. Returns `None` unless the
    /// name is a Kubernetes service.
    pub(crate) fn issue(&self, service: &str) -> Option<Arc<CertifiedKey>> {
        if !service.ends_with(SERVICE_SUFFIX) {
            return None;
        }

        let params = CertificateParams::new([service.to_owned()]).ok()?;
        let certificate = params.signed_by(&self.key, &self.issuer).ok()?;

        let key = PrivateKeyDer::Pkcs8(self.key.serialize_der().into());
        let chain = vec![certificate.der().clone()];
        let certified = CertifiedKey::from_der(chain, key, &crypto::provider());
        certified.ok().map(Arc::new)
    }
}

/// Omits the keys.
impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Authority(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voters_of_one_cluster_derive_same_authority() {
        let secret = Secret::generate();
        let pem = |secret: &Secret, cluster: &str| {
            let authority = Authority::new(secret, cluster).unwrap();
            assert!(authority.issue("once.example.com").is_none());
            assert!(authority.issue("once-api.default.svc").is_some());
            authority.pem().to_owned()
        };
        let first = pem(&secret, "once");
        assert_eq!(pem(&secret, "once"), first);
        assert_ne!(pem(&secret, "other"), first);
        assert_ne!(pem(&Secret::generate(), "once"), first);
    }
}
