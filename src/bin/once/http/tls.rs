//! TLS for the port of the API, with a certificate that the first start makes.
//!
//! `kubectl` sends no token without TLS. Its configuration names this very certificate, so that
//! nobody needs to sign it.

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
use crate::error::{FAILED, Problem};
use crate::files::secret_file;

/// The name in each certificate. Clients expect it, whatever the address of the server is.
pub(crate) const CERTIFIED_NAME: &str = "once";

/// Others by which programs on this machine find the server.
const LOCAL_NAMES: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// The longest file of a certificate and its key, in bytes.
const BYTES_MAX: u64 = 64 * 1024;

/// The first byte of a connection that begins with TLS: of a record that shakes hands.
const HANDSHAKE: u8 = 22;

/// A certificate with its key.
#[derive(Debug)]
pub(crate) struct Certificate {
    own: Arc<CertifiedKey>,
    /// For the API server of a Kubernetes cluster, if there is one.
    authority: Option<Authority>,
}

impl ResolvesServerCert for Certificate {
    fn resolve(&self, client: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let authority = self.authority.as_ref().zip(client.server_name());
        let of_service = authority.and_then(|(authority, name)| authority.certify(name));
        of_service.or_else(|| Some(self.own.clone()))
    }
}

impl Certificate {
    /// Reads the file, or makes it with a new key.
    pub(crate) fn read_or_make(path: &Path) -> Result<Self, Problem> {
        if !path.exists() {
            let names = [CERTIFIED_NAME].iter().chain(&LOCAL_NAMES);
            let names = names.map(ToString::to_string).collect::<Vec<_>>();
            let made = rcgen::generate_simple_self_signed(names).map_err(|error| {
                Problem::new(FAILED, format!("cannot make a certificate: {error}"))
            })?;
            let text = made.cert.pem() + &made.signing_key.serialize_pem();
            secret_file::write_new(path, text.trim_end())?;
        }
        Self::parse(&secret_file::read_own(path, BYTES_MAX)?).map_err(|error| {
            let path = path.display();
            Problem::usage(format!(
                "the certificate in {path} cannot be used ({error}): delete the file, and the next start \
                 makes a new one"
            ))
        })
    }

    fn parse(text: &str) -> Result<Self, String> {
        let certificate = CertificateDer::from_pem_slice(text.as_bytes());
        let certificate = certificate.map_err(|error| error.to_string())?;
        let key = PrivateKeyDer::from_pem_slice(text.as_bytes());
        let key = key.map_err(|error| error.to_string())?;
        let own = CertifiedKey::from_der(vec![certificate], key, &crypto::provider());
        Ok(Self {
            own: own.map_err(|error| error.to_string())?.into(),
            authority: None,
        })
    }

    pub(crate) fn with_authority(self, authority: Option<Authority>) -> Self {
        Self { authority, ..self }
    }
}

/// How a port speaks TLS.
#[derive(Clone)]
pub(super) struct Tls {
    certificate: Arc<Certificate>,
    acceptor: TlsAcceptor,
    front_proxy: Option<Arc<FrontProxy>>,
    refusals: Arc<CertificateRefusals>,
}

impl Tls {
    /// Only clients of the front proxy's authority can show a certificate. Others need none.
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

    pub(super) fn trusting(&self, front_proxy: FrontProxy) -> Result<Self, String> {
        Self::new(
            self.certificate.clone(),
            Some(front_proxy),
            self.refusals.clone(),
        )
    }

    /// Returns the front proxy, too, if it is the client.
    pub(super) async fn accept(
        self,
        stream: TcpStream,
    ) -> std::io::Result<(TlsStream<TcpStream>, Option<Arc<FrontProxy>>)> {
        let stream = self.acceptor.accept(stream).await?;
        let certificates = stream.get_ref().1.peer_certificates();
        let client = self.front_proxy.filter(|proxy| proxy.is(certificates));
        if let (None, Some([certificate, ..])) = (&client, certificates) {
            let cause = "its common name is not allowed; if this is the API server, add the name \
                         to --front-proxy-names";
            self.refusals.report(certificate, cause);
        }
        Ok((stream, client))
    }
}

/// Whether a client speaks TLS, once it has said anything.
pub(super) async fn begins_so(stream: &TcpStream) -> bool {
    let mut first = [0];
    matches!(stream.peek(&mut first).await, Ok(1)) && first == [HANDSHAKE]
}
