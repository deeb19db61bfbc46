//! TLS for the API port, with a self-signed certificate that is generated on first use.
//!
//! `kubectl` sends a token only over TLS. Its kubeconfig pins this certificate, so no CA is needed.

use std::path::Path;
use std::sync::Arc;

use raft_once::internal::job::crypto;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::certificate_authority::Authority;
use super::client_certificate::CertificateRefusals;
use super::front_proxy::FrontProxy;
use crate::error::{CliError, FAILED};
use crate::files::secret_file;

/// The name in every certificate. Clients verify it instead of the server's address.
pub(crate) const CERTIFIED_NAME: &str = "once";

/// Additional names for clients on the same machine.
const LOCAL_NAMES: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// The maximum size of the file that holds the certificate and key.
const BYTES_MAX: u64 = 64 * 1024;

/// The TLS record type of a handshake, which is the first byte of a TLS connection.
const HANDSHAKE: u8 = 22;

/// A certificate with its key.
#[derive(Debug)]
pub(crate) struct Certificate {
    self_signed: Arc<CertifiedKey>,
    /// Issues the certificates for a Kubernetes API server, if there is one.
    authority: Option<Authority>,
}

impl ResolvesServerCert for Certificate {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let authority = self.authority.as_ref().zip(hello.server_name());
        let service_certificate = authority.and_then(|(authority, name)| authority.issue(name));
        service_certificate.or_else(|| Some(self.self_signed.clone()))
    }
}

impl Certificate {
    /// Loads the certificate from `path`, generating the file if it does not exist.
    pub(crate) fn load_or_generate(path: &Path) -> Result<Self, CliError> {
        if !path.exists() {
            let names = [CERTIFIED_NAME].iter().chain(&LOCAL_NAMES);
            let names = names.map(ToString::to_string).collect::<Vec<_>>();
            let generated = rcgen::generate_simple_self_signed(names).map_err(|error| {
                CliError::new(FAILED, format!("cannot generate a certificate: {error}"))
            })?;
            let text = generated.cert.pem() + &generated.signing_key.serialize_pem();
            secret_file::write_new(path, text.trim_end())?;
        }
        Self::parse(&secret_file::read_generated(path, BYTES_MAX)?).map_err(|error| {
            let path = path.display();
            CliError::usage(format!(
                "the certificate in {path} cannot be used ({error}): delete the file, and the \
                 next start generates a new one"
            ))
        })
    }

    fn parse(text: &str) -> Result<Self, String> {
        let certificate = CertificateDer::from_pem_slice(text.as_bytes());
        let certificate = certificate.map_err(|error| error.to_string())?;
        let key = PrivateKeyDer::from_pem_slice(text.as_bytes());
        let key = key.map_err(|error| error.to_string())?;
        let self_signed = CertifiedKey::from_der(vec![certificate], key, &crypto::provider());
        Ok(Self {
            self_signed: self_signed.map_err(|error| error.to_string())?.into(),
            authority: None,
        })
    }

    pub(crate) fn with_authority(self, authority: Option<Authority>) -> Self {
        Self { authority, ..self }
    }
}

/// The TLS configuration of a port.
#[derive(Clone)]
pub(super) struct Tls {
    certificate: Arc<Certificate>,
    acceptor: TlsAcceptor,
    front_proxy: Option<Arc<FrontProxy>>,
    refusals: Arc<CertificateRefusals>,
}

impl Tls {
    /// Builds the configuration. A client certificate is optional, but one that is presented must
    /// come from the front proxy's CA.
    pub(super) fn new(
        certificate: Arc<Certificate>,
        front_proxy: Option<FrontProxy>,
        refusals: Arc<CertificateRefusals>,
    ) -> Result<Self, String> {
        let config = ServerConfig::builder_with_provider(crypto::provider())
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?;
        let config = match &front_proxy {
            Some(proxy) => {
                config.with_client_cert_verifier(Arc::new(proxy.verifier(refusals.clone())?))
            }
            None => config.with_no_client_auth(),
        };
        let config = config.with_cert_resolver(certificate.clone());
        Ok(Self {
            certificate,
            acceptor: Arc::new(config).into(),
            front_proxy: front_proxy.map(Arc::new),
            refusals,
        })
    }

    pub(super) fn with_front_proxy(&self, front_proxy: FrontProxy) -> Result<Self, String> {
        Self::new(
            self.certificate.clone(),
            Some(front_proxy),
            self.refusals.clone(),
        )
    }

    /// Performs the handshake. Also returns the front proxy if the client authenticated as it.
    pub(super) async fn accept(
        self,
        stream: TcpStream,
    ) -> std::io::Result<(TlsStream<TcpStream>, Option<Arc<FrontProxy>>)> {
        let stream = self.acceptor.accept(stream).await?;
        let certificates = stream.get_ref().1.peer_certificates();
        let front_proxy = self
            .front_proxy
            .filter(|proxy| proxy.matches_client(certificates));
        if let (None, Some([certificate, ..])) = (&front_proxy, certificates) {
            let cause = "its common name is not allowed; if this is the API server, add the name \
                         to --front-proxy-names";
            self.refusals.report(certificate, cause);
        }
        Ok((stream, front_proxy))
    }
}

/// Waits for the client's first byte, and returns whether it starts a TLS handshake.
pub(super) async fn starts_with_handshake(stream: &TcpStream) -> bool {
    let mut first = [0];
    matches!(stream.peek(&mut first).await, Ok(1)) && first == [HANDSHAKE]
}
