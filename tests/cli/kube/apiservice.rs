//! Only the client certificate of the Kubernetes API server lets a request name its user.

use std::net::SocketAddr;

use data_encoding::BASE64;
use serde_json::Value;
use tempfile::TempDir;

use super::api_server::{ApiServer, Pki, SERVICE, client};
use crate::support::once::Cluster;
use crate::support::wait::until;
use crate::web::addr_of;

const LOGS: [&str; 3] = ["a.log", "b.log", "c.log"];

struct Kubernetes {
    server: ApiServer,
    cluster: Cluster,
    _pod: TempDir,
}

impl Kubernetes {
    fn start() -> Self {
        let (mut server, pod) = (ApiServer::start(), tempfile::tempdir().unwrap());
        let env = server.pod(pod.path());
        let cluster = Cluster::start_in(env, "--http 127.0.0.1:0");
        let printed = cluster.lab.json("apiservice --secret-file secret");
        let bundle = BASE64.decode(printed["spec"]["caBundle"].as_str().unwrap().as_bytes());
        server.voters_authority = String::from_utf8(bundle.unwrap()).unwrap();
        let kubernetes = Self {
            server,
            cluster,
            _pod: pod,
        };
        kubernetes.until_trusted(0);
        kubernetes
    }

    fn addr(&self, voter: usize) -> SocketAddr {
        addr_of(&self.cluster.lab, LOGS[voter])
    }

    /// Waits until a voter has learned who forwards requests.
    fn until_trusted(&self, voter: usize) {
        let proxy = self.server.front_proxy().certify("front-proxy-client", &[]);
        until("the voter trusts the API server", || {
            let status = self.status_of(voter, Some(&proxy), "/apis", &[("x-remote-user", "x")]);
            (status == Ok(200)).then_some(())
        });
    }

    /// Sends a request directly to a voter. Returns the status, or an error if there is no
    /// response.
    fn status_of(
        &self,
        voter: usize,
        certificate: Option<&super::api_server::Identity>,
        path: &str,
        headers: &[(&'static str, &str)],
    ) -> Result<u16, ()> {
        let client = client(&self.server.authority(), certificate, self.addr(voter));
        let request = client.get(format!("https://{SERVICE}{path}"));
        let request = headers.iter().fold(request, |request, (name, value)| {
            request.header(*name, *value)
        });
        let response = self.server.runtime.block_on(request.send());
        response
            .map(|response| response.status().as_u16())
            .map_err(drop)
    }
}

/// The attack: a pod of the cluster names any user.
#[apply(test_case!)]
fn only_the_front_proxy_names_users() {
    let kubernetes = Kubernetes::start();
    let tasks = "/apis/konductor.io/v1/namespaces/default/onces";
    let user = [
        ("x-remote-user", "maria"),
        ("x-remote-group", "system:masters"),
    ];
    let authority = kubernetes.server.front_proxy();
    let proxy = authority.certify("front-proxy-client", &[]);
    let status_of =
        |certificate, path, headers: &[_]| kubernetes.status_of(0, certificate, path, headers);
    assert_eq!(status_of(Some(&proxy), tasks, &user), Ok(200));
    assert_eq!(status_of(None, tasks, &user), Ok(401), "no certificate");
    let other = authority.certify("kubelet", &[]);
    assert_eq!(
        status_of(Some(&other), tasks, &user),
        Ok(401),
        "another name"
    );
    let forged = Pki::new("front-proxy-ca").certify("front-proxy-client", &[]);
    assert_eq!(
        status_of(Some(&forged), tasks, &user),
        Err(()),
        "another authority"
    );
    assert_eq!(status_of(Some(&proxy), tasks, &[]), Ok(401), "no user");
    // The API server has checked permissions for this API group only.
    assert_eq!(status_of(Some(&proxy), "/api/jobs", &user), Ok(401));

    // A caller with the API token acts as the voter, whichever user it names.
    let lab = &kubernetes.cluster.lab;
    let token = std::fs::read_to_string(lab.path("data-a/http.token")).unwrap();
    let client = client(&kubernetes.server.authority(), None, kubernetes.addr(0));
    let request = client.post(format!("https://{SERVICE}{tasks}"));
    let request = request
        .bearer_auth(token.trim())
        .header("x-remote-user", "maria")
        .body(r#"{"apiVersion": "konductor.io/v1", "kind": "Once", "metadata": {"name": "x"}}"#);
    let response = kubernetes.server.runtime.block_on(request.send()).unwrap();
    assert_eq!(response.status().as_u16(), 201);
    let created: Value = lab.json("get x -o json");
    assert_eq!(created["status"]["createdBy"], "a");
}

#[apply(test_case!)]
fn forwarded_user_does_not_carry_over_to_the_next_request() {
    let kubernetes = Kubernetes::start();
    let (server, addr) = (&kubernetes.server, kubernetes.addr(0));
    let proxy = server.front_proxy().certify("front-proxy-client", &[]);
    let client = client(&server.authority(), Some(&proxy), addr);
    // Returns the status, and whether the connection stays open.
    let get = |user: &str| {
        let request = client.get(format!("https://{SERVICE}/apis"));
        server.runtime.block_on(async {
            let response = request.header("x-remote-user", user).send().await.unwrap();
            let is_open = !response.headers().contains_key("connection");
            let status = response.status().as_u16();
            // The client reuses only a connection whose response it has read.
            response.bytes().await.unwrap();
            (status, is_open)
        })
    };
    assert_eq!([get("maria"), get("")], [(200, true), (401, true)]);

    server.allow_only("another-proxy");
    // A refused certificate makes the voter read the settings sooner.
    let unknown = server.front_proxy().certify("unknown", &[]);
    let refusal = until("the open connection is no longer trusted", || {
        let _ = kubernetes.status_of(0, Some(&unknown), "/apis", &[]);
        Some(get("maria")).filter(|(status, _)| *status != 200)
    });
    assert_eq!(refusal, (401, false));
}
