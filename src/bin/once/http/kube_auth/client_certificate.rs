//! Verification of the front proxy's client certificate, and reports of refused ones.
//!
//! webpki verifies X.509 version 3. Kubernetes also accepts version 1, which `openssl x509 -req`
//! issues unless it is given extensions, so that version is verified here. It has no extensions to
//! check, which leaves the validity period and the signature of a trusted authority.

use std::sync::{Arc, Mutex};

use raft_once::internal::{crypto, lock};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
};
use tokio::sync::Notify;
use x509_parser::prelude::{FromDer, X509Certificate, X509Version};

/// The longest subject that is reported, in bytes. Any client can choose it.
const SUBJECT_BYTES_MAX: usize = 200;

/// Holds the latest refusal of a client certificate until it is logged.
#[derive(Debug, Default)]
pub(crate) struct CertificateRefusals {
    latest: Mutex<Option<String>>,
    reported: Notify,
}

impl CertificateRefusals {
    /// Records that `certificate` was refused, replacing any refusal that has not been logged yet.
    pub(crate) fn report(&self, certificate: &CertificateDer<'_>, cause: &str) {
        let mut subject =
            parse(certificate).map_or("?".into(), |parsed| parsed.subject().to_string());
        subject.truncate(subject.floor_char_boundary(SUBJECT_BYTES_MAX));

        *lock(&self.latest) = Some(format!("{}: {cause}", subject.escape_debug()));
        self.reported.notify_one();
    }

    /// Waits until a refusal is reported.
    pub(crate) async fn wait(&self) {
        self.reported.notified().await;
    }

    pub(crate) fn take(&self) -> Option<String> {
        lock(&self.latest).take()
    }
}

/// Verifies client certificates against the front proxy's CAs. Clients without a certificate are
/// admitted, and need the API token.
#[derive(Debug)]
pub(crate) struct ProxyVerifier {
    webpki: Arc<dyn ClientCertVerifier>,
    authorities: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
    refusals: Arc<CertificateRefusals>,
}

impl ProxyVerifier {
    pub(crate) fn new(
        authorities: &[CertificateDer<'static>],
        refusals: Arc<CertificateRefusals>,
    ) -> Result<Self, String> {
        let mut roots = RootCertStore::empty();
        for authority in authorities {
            let added = roots.add(authority.clone());
            added.map_err(|error| format!("requestheader-client-ca-file: {error}"))?;
        }

        let builder = WebPkiClientVerifier::builder_with_provider(roots.into(), crypto::provider());
        let webpki = builder.allow_unauthenticated().build();

        Ok(Self {
            webpki: webpki.map_err(|error| error.to_string())?,
            authorities: authorities.into(),
            algorithms: crypto::provider().signature_verification_algorithms,
            refusals,
        })
    }

    /// Checks that a version 1 certificate is valid at `now`, and is signed directly by one of the
    /// authorities.
    fn verify_version_1(
        &self,
        certificate: &X509Certificate<'_>,
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        let validity = certificate.validity();
        if now < validity.not_before.timestamp() {
            return Err(CertificateError::NotValidYet.into());
        }
        if now > validity.not_after.timestamp() {
            return Err(CertificateError::Expired.into());
        }

        let signed_bytes = certificate.tbs_certificate.as_ref();
        let signature = &certificate.signature_value.data;
        let is_issuer = |authority: X509Certificate<'_>| {
            let key = &authority.public_key().subject_public_key.data;
            let mut algorithms = self.algorithms.all.iter();
            authority.subject().as_raw() == certificate.issuer().as_raw()
                && algorithms.any(|algorithm| {
                    algorithm
                        .verify_signature(key, signed_bytes, signature)
                        .is_ok()
                })
        };

        if self.authorities.iter().filter_map(parse).any(is_issuer) {
            Ok(ClientCertVerified::assertion())
        } else {
            Err(CertificateError::UnknownIssuer.into())
        }
    }
}

impl ClientCertVerifier for ProxyVerifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    /// Sends no CA hints. Otherwise a client with a certificate from a new CA might withhold it,
    /// and the voter would not notice that its settings are stale.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = match parse_version_1(certificate) {
            Some(parsed) => self.verify_version_1(&parsed, now),
            None => self
                .webpki
                .verify_client_cert(certificate, intermediates, now),
        };
        verified.inspect_err(|error| self.refusals.report(certificate, &error.to_string()))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        // This refuses version 1, but every API server speaks TLS 1.3.
        self.webpki
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match parse_version_1(certificate) {
            Some(parsed) => {
                let key = parsed.public_key().raw.into();
                verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
            }
            None => self
                .webpki
                .verify_tls13_signature(message, certificate, signature),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.webpki.supported_verify_schemes()
    }
}

pub(crate) fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    let (_trailer, parsed) = X509Certificate::from_der(certificate).ok()?;
    Some(parsed)
}

fn parse_version_1<'a>(certificate: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    let is_version_1 = |parsed: &X509Certificate<'_>| {
        parsed.version() == X509Version::V1 && parsed.extensions().is_empty()
    };
    parse(certificate).filter(is_version_1)
}
