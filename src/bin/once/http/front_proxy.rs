//! The API server of a Kubernetes cluster, which forwards what its users ask of the group
//! `konductor.io`: Kubernetes calls this the aggregation layer.
//!
//! The API server proves by a client certificate who it is, and names its user in a header. It has
//! checked what this user may do. So nobody else may send this header.

use std::sync::Arc;

use hyper::header::{HeaderMap, HeaderName};
use raft_once::internal::state_machine::task::WHO_BYTES_MAX;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde_json::Value;

use super::client_certificate::{CertificateRefusals, ProxyVerifier, parse};

/// Who forwards requests, as the API server tells it to all servers behind it.
#[derive(Debug, Clone)]
pub(crate) struct FrontProxy {
    authorities: Vec<CertificateDer<'static>>,
    /// Its certificate has one of these common names.
    names: Vec<String>,
    /// The first of these headers that says something names the user.
    user_headers: Vec<HeaderName>,
}

/// In a request: the API server has forwarded it for this user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ForwardedFor(pub(super) String);

impl FrontProxy {
    /// Reads the data of the config map `extension-apiserver-authentication`. The operator's
    /// `own_names`, if there are any, replace its allowed names.
    pub(crate) fn read(data: &Value, own_names: &[String]) -> Result<Self, String> {
        let list = |name: &str| {
            let text = data[name].as_str().unwrap_or("[]");
            let list = serde_json::from_str::<Vec<String>>(text);
            list.map_err(|error| format!("{name} is no list of names: {error}"))
        };
        let authority = data["requestheader-client-ca-file"].as_str().unwrap_or("");
        let authorities = CertificateDer::pem_slice_iter(authority.as_bytes());
        let authorities = authorities.collect::<Result<Vec<_>, _>>();
        let authorities =
            authorities.map_err(|error| format!("requestheader-client-ca-file: {error}"))?;
        if authorities.is_empty() {
            return Err("requestheader-client-ca-file is missing".into());
        }
        let names = match own_names {
            [] => list("requestheader-allowed-names")?,
            names => names.into(),
        };
        if names.is_empty() {
            // In Kubernetes this means everybody whom the authority has certified.
            let why = "requestheader-allowed-names is empty: give the common name of the API \
                       server's client certificate in --front-proxy-names";
            return Err(why.into());
        }
        let headers = list("requestheader-username-headers")?;
        let headers = headers.iter().map(|name| name.parse());
        let user_headers = headers.collect::<Result<_, _>>();
        Ok(Self {
            authorities,
            names,
            user_headers: user_headers
                .map_err(|_| "requestheader-username-headers has no names")?,
        })
    }

    pub(super) fn verifier(
        &self,
        refusals: Arc<CertificateRefusals>,
    ) -> Result<ProxyVerifier, String> {
        ProxyVerifier::new(&self.authorities, refusals)
    }

    /// Whether a client is the API server. `certificates` are those by which it has proved itself.
    pub(super) fn is(&self, certificates: Option<&[CertificateDer<'_>]>) -> bool {
        let first = certificates.and_then(<[_]>::first);
        first.and_then(parse).is_some_and(|certificate| {
            let mut names = certificate.subject().iter_common_name();
            let is_allowed = |name: &str| self.names.iter().any(|allowed| allowed == name);
            names.any(|name| name.as_str().is_ok_and(is_allowed))
        })
    }

    /// Whom the API server names.
    pub(super) fn user(&self, headers: &HeaderMap) -> Option<ForwardedFor> {
        let mut named = self
            .user_headers
            .iter()
            .filter_map(|name| headers.get(name));
        let user = named.find(|user| !user.is_empty())?;
        // It is shown on terminals, and what is committed holds no other name.
        let mut user = String::from_utf8_lossy(user.as_bytes()).into_owned();
        user.retain(|letter| !letter.is_control());
        user.truncate(user.floor_char_boundary(WHO_BYTES_MAX));
        (!user.is_empty()).then_some(ForwardedFor(user))
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, IsCa, Issuer, KeyPair};
    use serde_json::json;

    use super::*;

    /// A config map, and certificates of its authority with these common names.
    fn story(names: &[&str]) -> (Value, Vec<CertificateDer<'static>>) {
        let mut authority = CertificateParams::new(Vec::new()).unwrap();
        authority.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let pem = authority.self_signed(&key).unwrap().pem();
        let issuer = Issuer::new(authority, key);
        let certify = |name: &&str| {
            let mut params = CertificateParams::new(Vec::new()).unwrap();
            params.distinguished_name.push(DnType::CommonName, *name);
            let signed = params.signed_by(&KeyPair::generate().unwrap(), &issuer);
            signed.unwrap().der().clone()
        };
        let data = json!({
            "requestheader-client-ca-file": pem,
            "requestheader-allowed-names": "[\"front-proxy-client\"]",
            "requestheader-username-headers": "[\"X-Remote-User\"]",
        });
        (data, names.iter().map(certify).collect())
    }

    #[test]
    fn only_a_certificate_with_an_allowed_name_is_the_api_server() {
        let (data, certificates) = story(&["front-proxy-client", "kubelet", "front-proxy-client2"]);
        let proxy = FrontProxy::read(&data, &[]).unwrap();
        let is = |at: usize| proxy.is(Some(&certificates[at..=at]));
        assert_eq!([is(0), is(1), is(2)], [true, false, false]);
        assert!(!proxy.is(None) && !proxy.is(Some(&[])));
        assert!(!proxy.is(Some(&[CertificateDer::from(vec![1, 2, 3])])));
    }

    /// Otherwise everybody whom this authority has certified could name any user.
    #[test]
    fn config_map_that_allows_all_names_or_has_no_authority_is_refused() {
        for (field, value) in [
            ("requestheader-allowed-names", json!("[]")),
            ("requestheader-allowed-names", json!(null)),
            ("requestheader-allowed-names", json!("front-proxy-client")),
            ("requestheader-client-ca-file", json!("")),
            ("requestheader-client-ca-file", json!(null)),
            ("requestheader-username-headers", json!("[\"a b\"]")),
        ] {
            let (mut data, _) = story(&[]);
            data[field] = value;
            assert!(FrontProxy::read(&data, &[]).is_err(), "{data}");
        }
    }

    #[test]
    fn user_is_named_by_the_header_that_the_config_map_names() {
        let (data, _) = story(&[]);
        let proxy = FrontProxy::read(&data, &[]).unwrap();
        let user = |name: &'static str, value: &str| {
            let headers = HeaderMap::from_iter([(
                HeaderName::from_static(name),
                hyper::header::HeaderValue::from_bytes(value.as_bytes()).unwrap(),
            )]);
            proxy.user(&headers).map(|user| user.0)
        };
        assert_eq!(user("x-remote-user", "zoë").as_deref(), Some("zoë"));
        assert_eq!(user("x-remote-user", ""), None);
        assert_eq!(user("x-user", "root"), None);
        let long = user("x-remote-user", &"é".repeat(100)).unwrap();
        assert_eq!(long.len(), WHO_BYTES_MAX);
    }
}
