//! Certifies this voter to the API server of a Kubernetes cluster.
//!
//! The API server knows a server behind it by the name of its service, and trusts one authority. The
//! key of this authority is made of the secret of the cluster. So all voters have the same one, also
//! after a restart or a lost disk, and nobody needs to copy it.

use std::fmt;
use std::sync::Arc;

use raft_once::Secret;
use raft_once::internal::job::crypto;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PKCS_ED25519,
};
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::sign::CertifiedKey;

/// What stands before the 32 bytes of an ed25519 key in its usual file (RFC 8410, section 7).
const KEY_HEAD: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

/// Services of Kubernetes have such names.
const SERVICES: &str = ".svc";

pub(crate) struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
    /// Of this process.
    key: KeyPair,
}

impl Authority {
    /// The one of a cluster.
    pub(crate) fn new(secret: &Secret, cluster: &str) -> Result<Self, rcgen::Error> {
        let key = [&KEY_HEAD[..], &secret.api_authority_seed(cluster)].concat();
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

    /// Its certificate.
    pub(crate) fn pem(&self) -> &str {
        &self.pem
    }

    /// A certificate for the service that a client asks for. `None` if it asks for something else.
    pub(super) fn certify(&self, service: &str) -> Option<Arc<CertifiedKey>> {
        if !service.ends_with(SERVICES) {
            return None;
        }
        let params = CertificateParams::new([service.to_owned()]).ok()?;
        let certificate = params.signed_by(&self.key, &self.issuer).ok()?;
        let key = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(self.key.serialize_der()));
        let chain = vec![certificate.der().clone()];
        let certified = CertifiedKey::from_der(chain, key, &crypto::provider());
        certified.ok().map(Arc::new)
    }
}

/// Without the keys.
impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Authority(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_voters_of_a_cluster_have_the_same_authority() {
        let secret = Secret::generate();
        let pem = |secret: &Secret, cluster: &str| {
            let authority = Authority::new(secret, cluster).unwrap();
            assert!(authority.certify("once.example.com").is_none());
            assert!(authority.certify("once-api.default.svc").is_some());
            authority.pem().to_owned()
        };
        let first = pem(&secret, "once");
        assert_eq!(pem(&secret, "once"), first);
        assert_ne!(pem(&secret, "other"), first);
        assert_ne!(pem(&Secret::generate(), "once"), first);
    }
}
