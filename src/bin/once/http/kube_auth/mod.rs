//! Mutual authentication between a voter and the Kubernetes API server. It is separate from
//! `kube/`, because the TLS handshake needs it before any route is known.

pub(super) mod api_server;
pub(super) mod certificate_authority;
pub(super) mod client_certificate;
pub(super) mod front_proxy;
