//! Front proxy authentication for the Kubernetes aggregation layer, in which the API server
//! forwards requests for the group `konductor.io`.
//!
//! The API server authenticates with a client certificate and names the user, whom it has already
//! authorized, in a header. That header must therefore be ignored from any other client.

use hyper::header::{HeaderMap, HeaderName};
use raft_once::internal::ACTOR_BYTES_MAX;
use rustls::pki_types::CertificateDer;
use serde_json::Value;

use super::client_certificate::parse;

/// The front proxy settings that the API server publishes to aggregated servers.
#[derive(Debug, Clone)]
pub(crate) struct FrontProxy {
    pub(crate) authorities: Vec<CertificateDer<'static>>,
    /// The allowed common names of the proxy's certificate.
    allowed_names: Vec<String>,
    /// The first of these headers that is not empty names the user.
    user_headers: Vec<HeaderName>,
}

/// Request extension: the user for whom the API server forwarded the request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ForwardedFor(pub(crate) String);

impl FrontProxy {
    /// Parses the data of the ConfigMap `extension-apiserver-authentication`. If `name_overrides`
    /// is not empty, it replaces the allowed names.
    pub(crate) fn from_config_map(data: &Value, name_overrides: &[String]) -> Result<Self, String> {
        let list = |name: &str| {
            let text = data[name].as_str().unwrap_or("[]");
            let list = serde_json::from_str::<Vec<String>>(text);
            list.map_err(|error| format!("{name} is not a list of names: {error}"))
        };

        let ca_pem = data["requestheader-client-ca-file"].as_str().unwrap_or("");
        let authorities = crate::http::pem::certificates(ca_pem.as_bytes());
        let authorities =
            authorities.map_err(|error| format!("requestheader-client-ca-file: {error}"))?;
        if authorities.is_empty() {
            return Err("requestheader-client-ca-file is missing".into());
        }

        let names = match name_overrides {
            [] => list("requestheader-allowed-names")?,
            names => names.into(),
        };
        if names.is_empty() {
            // To Kubernetes, an empty list allows every certificate from this CA. The voter
            // requires a name instead, because the front proxy may act as any user.
            let message = "requestheader-allowed-names is empty: give the common name of the API \
                       server's client certificate in --front-proxy-names";
            return Err(message.into());
        }

        let headers = list("requestheader-username-headers")?;
        let headers = headers.iter().map(|name| name.parse());
        let user_headers = headers.collect::<Result<_, _>>();

        Ok(Self {
            authorities,
            allowed_names: names,
            user_headers: user_headers
                .map_err(|_| "requestheader-username-headers contains an invalid header name")?,
        })
    }

    /// Returns whether a client's verified certificate chain identifies it as the API server.
    pub(crate) fn matches_client(&self, chain: &[CertificateDer<'_>]) -> bool {
        chain.first().and_then(parse).is_some_and(|certificate| {
            let mut names = certificate.subject().iter_common_name();
            let is_allowed = |name: &str| self.allowed_names.iter().any(|allowed| allowed == name);
            names.any(|name| name.as_str().is_ok_and(is_allowed))
        })
    }

    /// Returns the user named in the headers of a forwarded request.
    pub(crate) fn user(&self, headers: &HeaderMap) -> Option<ForwardedFor> {
        let mut candidates = self
            .user_headers
            .iter()
            .filter_map(|name| headers.get(name));
        let user = candidates.find(|user| !user.is_empty())?;

        // Sanitize the name: it is printed on terminals, and committed names must satisfy these
        // limits.
        let mut user = String::from_utf8_lossy(user.as_bytes()).into_owned();
        user.retain(|c| !c.is_control());
        user.truncate(user.floor_char_boundary(ACTOR_BYTES_MAX));
        (!user.is_empty()).then_some(ForwardedFor(user))
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, IsCa, Issuer, KeyPair};
    use serde_json::json;

    use super::*;

    /// Returns ConfigMap data, and a certificate from its CA for each common name.
    fn fixture(names: &[&str]) -> (Value, Vec<CertificateDer<'static>>) {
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
    fn only_allowed_common_name_matches_api_server() {
        let (data, certificates) =
            fixture(&["front-proxy-client", "kubelet", "front-proxy-client2"]);
        let proxy = FrontProxy::from_config_map(&data, &[]).unwrap();
        let matches = |index: usize| proxy.matches_client(&certificates[index..=index]);
        assert_eq!([matches(0), matches(1), matches(2)], [true, false, false]);
        assert!(!proxy.matches_client(&[]));
        assert!(!proxy.matches_client(&[CertificateDer::from(vec![1, 2, 3])]));
    }

    /// Otherwise any holder of a certificate from this CA could impersonate any user.
    #[test]
    fn config_map_without_allowed_names_or_ca_is_rejected() {
        for (field, value) in [
            ("requestheader-allowed-names", json!("[]")),
            ("requestheader-allowed-names", json!(null)),
            ("requestheader-allowed-names", json!("front-proxy-client")),
            ("requestheader-client-ca-file", json!("")),
            ("requestheader-client-ca-file", json!(null)),
            ("requestheader-username-headers", json!("[\"a b\"]")),
        ] {
            let (mut data, _) = fixture(&[]);
            data[field] = value;
            assert!(FrontProxy::from_config_map(&data, &[]).is_err(), "{data}");
        }
    }

    #[test]
    fn user_comes_from_configured_header() {
        let (data, _) = fixture(&[]);
        let proxy = FrontProxy::from_config_map(&data, &[]).unwrap();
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
        assert_eq!(long.len(), ACTOR_BYTES_MAX);
    }
}
