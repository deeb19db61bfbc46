//! The credentials of a Kubernetes API server, and a mock that only publishes them, so that
//! authentication is tested without root. `tests/system/kubernetes` runs the real server.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use axum::body::Body;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

/// The Service of the voters, as their APIService names it.
pub const SERVICE: &str = "once-api.default.svc";

/// A certificate authority.
pub struct Pki {
    pub pem: String,
    issuer: Issuer<'static, KeyPair>,
}

/// A certificate with its key.
pub struct Identity(CertificateDer<'static>, Vec<u8>);

impl Identity {
    fn key(&self) -> PrivateKeyDer<'static> {
        PrivatePkcs8KeyDer::from(self.1.clone()).into()
    }
}

impl Pki {
    pub fn new(name: &str) -> Self {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        Self {
            pem: params.self_signed(&key).unwrap().pem(),
            issuer: Issuer::new(params, key),
        }
    }

    pub fn certify(&self, name: &str, hosts: &[&str]) -> Identity {
        let hosts: Vec<_> = hosts.iter().map(ToString::to_string).collect();
        let mut params = CertificateParams::new(hosts).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().unwrap();
        let signed = params.signed_by(&key, &self.issuer).unwrap();
        Identity(signed.der().clone(), key.serialize_der())
    }
}

#[allow(deprecated, reason = "as in the program: iroh uses ring as well")]
fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Returns a client that trusts one authority and resolves [`SERVICE`] to `at`.
pub fn client(ca_pem: &str, certificate: Option<&Identity>, at: SocketAddr) -> reqwest::Client {
    let provider = provider();
    let mut roots = RootCertStore::empty();
    let pem = CertificateDer::from_pem_slice(ca_pem.as_bytes()).unwrap();
    roots.add(pem).unwrap();
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots);
    let config = match certificate {
        Some(identity) => config
            .with_client_auth_cert(vec![identity.0.clone()], identity.key())
            .unwrap(),
        None => config.with_no_client_auth(),
    };
    let client = reqwest::Client::builder()
        .tls_backend_preconfigured(config)
        .no_proxy()
        .resolve(SERVICE, at);
    client.build().unwrap()
}

pub struct ApiServer {
    addr: SocketAddr,
    pki: Pki,
    front_proxy: Pki,
    config_map: Arc<Mutex<Value>>,
    /// The `caBundle` of the APIService.
    pub voters_authority: String,
    pub runtime: Runtime,
}

impl ApiServer {
    pub fn start() -> Self {
        let runtime = Runtime::new().unwrap();
        let (pki, front_proxy) = (Pki::new("kubernetes"), Pki::new("front-proxy-ca"));
        let serving = pki.certify("kube-apiserver", &["127.0.0.1"]);
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
        let addr = listener.local_addr().unwrap();
        let config_map = json!({ "data": {
            "requestheader-allowed-names": "[\"front-proxy-client\"]",
            "requestheader-client-ca-file": front_proxy.pem,
            "requestheader-username-headers": "[\"X-Remote-User\"]",
        }});
        let config_map = Arc::new(Mutex::new(config_map));
        runtime.spawn(serve(listener, serving, config_map.clone()));
        Self {
            addr,
            pki,
            front_proxy,
            config_map,
            voters_authority: String::new(),
            runtime,
        }
    }

    /// Writes a service account into `dir`, and returns the environment variables of a pod.
    pub fn pod(&self, dir: &std::path::Path) -> Vec<(&'static str, String)> {
        std::fs::write(dir.join("token"), "token-of-the-pod").unwrap();
        std::fs::write(dir.join("ca.crt"), &self.pki.pem).unwrap();
        vec![
            ("KUBERNETES_SERVICE_HOST", self.addr.ip().to_string()),
            ("KUBERNETES_SERVICE_PORT", self.addr.port().to_string()),
            ("ONCE_SERVICE_ACCOUNT", dir.display().to_string()),
        ]
    }

    /// Replaces the common name that the front proxy may have.
    pub fn allow_only(&self, name: &str) {
        let names = json!([name]).to_string();
        self.config_map.lock().unwrap()["data"]["requestheader-allowed-names"] = names.into();
    }

    pub fn authority(&self) -> String {
        self.voters_authority.clone()
    }

    pub fn front_proxy(&self) -> &Pki {
        &self.front_proxy
    }
}

/// Responds to every request with `body`, which also passes for an empty list of namespaces.
async fn serve(listener: TcpListener, identity: Identity, body: Arc<Mutex<Value>>) {
    let config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![identity.0.clone()], identity.key())
        .unwrap();
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    while let Ok((stream, _)) = listener.accept().await {
        let (acceptor, body) = (acceptor.clone(), body.clone());
        tokio::spawn(async move {
            let Ok(stream) = acceptor.accept(stream).await else {
                return;
            };
            let service = hyper::service::service_fn(|_: Request<hyper::body::Incoming>| {
                let response = Response::new(Body::from(body.lock().unwrap().to_string()));
                std::future::ready(Ok::<_, std::convert::Infallible>(response))
            });
            let http = hyper::server::conn::http1::Builder::new();
            let _ = http.serve_connection(TokioIo::new(stream), service).await;
        });
    }
}
