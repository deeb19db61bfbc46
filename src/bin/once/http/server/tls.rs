//! TLS for the API port. The server name that a client requests selects the certificate:
//!
//! - A Kubernetes service gets one from the cluster's own authority, if there is an API server.
//! - `once` gets the self-signed one that is generated on first use. `kubectl` sends a token only
//!   over TLS, and its kubeconfig pins this certificate, so no CA is needed.
//! - Any other name gets the operator's certificate if there is one, and else the self-signed one.

use std::path::Path;
use std::sync::{Arc, Mutex};

use raft_once::internal::{crypto, lock};
use rustls::ServerConfig;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, NoClientAuth, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::operator_certificate::{self, OperatorCertificate, PEM_BYTES_MAX};
use crate::error::CliError;
use crate::files::secret_file;
use crate::http::kube_auth::certificate_authority::Authority;
use crate::http::kube_auth::client_certificate::{CertificateRefusals, ProxyVerifier};
use crate::http::kube_auth::front_proxy::FrontProxy;

/// The name in every self-signed certificate. Clients verify it instead of the server's address.
pub(crate) const CERTIFIED_NAME: &str = "once";

/// All names in that certificate. The others are for clients on the same machine.
const SELF_SIGNED_NAMES: [&str; 4] = [CERTIFIED_NAME, "localhost", "127.0.0.1", "::1"];

/// The TLS record type of a handshake, which is the first byte of a TLS connection.
const HANDSHAKE: u8 = 22;

/// The certificates of a port, with their keys.
#[derive(Debug)]
pub(crate) struct Certificate {
    self_signed: Arc<CertifiedKey>,
    operator: Option<Arc<OperatorCertificate>>,
    /// Issues the certificates for a Kubernetes API server, if there is one.
    authority: Option<Authority>,
}

impl ResolvesServerCert for Certificate {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let name = hello.server_name().unwrap_or_default();
        if let Some(authority) = &self.authority
            && let Some(for_service) = authority.issue(name)
        {
            return Some(for_service);
        }

        match &self.operator {
            Some(operator) if name != CERTIFIED_NAME => Some(operator.current()),
            _ => Some(self.self_signed.clone()),
        }
    }
}

impl Certificate {
    /// Loads the certificate from `path`, generating the file if it does not exist.
    pub(crate) fn load_or_generate(path: &Path) -> Result<Self, CliError> {
        if !path.exists() {
            let names = SELF_SIGNED_NAMES.map(String::from);
            let generated = rcgen::generate_simple_self_signed(names).map_err(|error| {
                CliError::failed(format!("cannot generate a certificate: {error}"))
            })?;
            let text = generated.cert.pem() + &generated.signing_key.serialize_pem();
            secret_file::write_new(path, text.trim_end())?;
        }

        // The file holds both the certificate and its key.
        let pem = secret_file::read_generated(path, PEM_BYTES_MAX)?;
        let chain =
            operator_certificate::parse(pem.as_bytes(), pem.as_bytes()).map_err(|error| {
                let path = path.display();
                CliError::usage(format!(
                    "the certificate in {path} cannot be used ({error}): delete the file, and the \
                 next start generates a new one"
                ))
            })?;

        Ok(Self {
            self_signed: chain.certified,
            operator: None,
            authority: None,
        })
    }

    pub(crate) fn with_authority(self, authority: Option<Authority>) -> Self {
        Self { authority, ..self }
    }

    pub(crate) fn with_operator(self, operator: Option<Arc<OperatorCertificate>>) -> Self {
        Self { operator, ..self }
    }
}

/// The TLS configuration of a port.
pub(crate) struct Tls {
    certificate: Arc<Certificate>,
    client_auth: Mutex<ClientAuth>,
    pub(crate) refusals: Arc<CertificateRefusals>,
}

/// The part of the configuration that changes with the settings of the front proxy.
#[derive(Clone)]
struct ClientAuth {
    acceptor: TlsAcceptor,
    verifier: Arc<dyn ClientCertVerifier>,
    front_proxy: Option<Arc<FrontProxy>>,
}

impl ClientAuth {
    fn new(
        certificate: Arc<Certificate>,
        verifier: Arc<dyn ClientCertVerifier>,
        front_proxy: Option<FrontProxy>,
    ) -> Result<Self, String> {
        let config = ServerConfig::builder_with_provider(crypto::provider())
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .with_client_cert_verifier(verifier.clone())
            .with_cert_resolver(certificate);

        Ok(Self {
            acceptor: Arc::new(config).into(),
            verifier,
            front_proxy: front_proxy.map(Arc::new),
        })
    }
}

impl Tls {
    pub(crate) fn new(certificate: Certificate) -> Result<Self, String> {
        let certificate = Arc::new(certificate);
        let client_auth = ClientAuth::new(certificate.clone(), Arc::new(NoClientAuth), None)?;
        Ok(Self {
            certificate,
            client_auth: Mutex::new(client_auth),
            refusals: Arc::default(),
        })
    }

    /// Accepts forwarded requests from `front_proxy` instead of an earlier one. A client
    /// certificate remains optional, but one that is presented must come from the proxy's CA.
    pub(crate) fn trust(&self, front_proxy: FrontProxy) -> Result<(), String> {
        let verifier = Arc::new(ProxyVerifier::new(
            &front_proxy.authorities,
            self.refusals.clone(),
        )?);
        let client_auth = ClientAuth::new(self.certificate.clone(), verifier, Some(front_proxy))?;
        *lock(&self.client_auth) = client_auth;
        Ok(())
    }

    /// Performs the handshake. Also returns the client's certificates, if it has presented any.
    pub(crate) async fn accept(
        &self,
        stream: TcpStream,
    ) -> std::io::Result<(TlsStream<TcpStream>, Vec<CertificateDer<'static>>)> {
        let client_auth = lock(&self.client_auth).clone();
        let stream = client_auth.acceptor.accept(stream).await?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let chain = chain.to_vec();

        // The handshake has verified the issuer, but not the name. A client with another name is
        // served like one without a certificate, and reported in case it is the API server.
        if let Some(proxy) = client_auth.front_proxy
            && let Some(certificate) = chain.first()
            && !proxy.matches_client(&chain)
        {
            let cause = "its common name is not allowed; if this is the API server, add the name \
                         to --front-proxy-names";
            self.refusals.report(certificate, cause);
        }

        Ok((stream, chain))
    }

    /// Returns the front proxy if a client's `chain` identifies it now. The chain is verified again
    /// because a connection can outlive its certificate, and the settings that accepted it.
    pub(crate) fn front_proxy_of(&self, chain: &[CertificateDer<'_>]) -> Option<Arc<FrontProxy>> {
        let (certificate, intermediates) = chain.split_first()?;
        let ClientAuth {
            verifier,
            front_proxy,
            ..
        } = lock(&self.client_auth).clone();

        let front_proxy = front_proxy.filter(|proxy| proxy.matches_client(chain))?;
        let verified = verifier.verify_client_cert(certificate, intermediates, UnixTime::now());
        verified.is_ok().then_some(front_proxy)
    }
}

/// Waits for the client's first byte, and returns whether it starts a TLS handshake.
pub(crate) async fn starts_with_handshake(stream: &TcpStream) -> bool {
    let mut first = [0];
    matches!(stream.peek(&mut first).await, Ok(1)) && first == [HANDSHAKE]
}
