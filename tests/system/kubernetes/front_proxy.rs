//! An API server that is set up unlike kubeadm's, and voters that cannot serve it.

use super::control_plane::ControlPlane;

const NAMED: &str = "--front-proxy-names other,front-proxy";
const LIST: &str = "kubectl get --raw /apis/konductor.io/v1/onces";

#[apply(test_case!)]
#[requires(NETWORK_NAMESPACES, KUBERNETES, OPENSSL, CURL)]
fn voters_serve_a_managed_cluster_or_report_why_not() {
    let mut plane = ControlPlane::prepare();
    plane.run("certify_v1 front-proxy proxy-ca");
    plane.start_kubernetes("");
    plane.start_voters("");
    plane.wait_for_readiness(0, "is forbidden.*apply apiservice.yaml");
    plane.run("kubectl apply -f $ROOT/examples/deploy/apiservice.yaml");
    plane.wait_for_readiness(0, "allowed-names is empty.*--front-proxy-names");
    let response = plane.run("curl -sik https://192.0.2.10:7402/apis/konductor.io/v1");
    let is_retryable = response.contains(" 503 ") && response.contains("retry-after: 1");
    assert!(is_retryable, "{response}");

    plane.start_voters(NAMED);
    plane.register();
    plane.run("once run migrate -- true; kubectl get once migrate");
    other_certificates_are_refused_and_logged(&plane);
    new_authority_is_trusted(&plane);
    requests_are_served_while_a_voter_restarts(&mut plane);
    deleting_the_api_service_frees_namespaces(&mut plane);
}

fn other_certificates_are_refused_and_logged(plane: &ControlPlane) {
    let request = |name: &str| {
        plane.try_run(&format!(
            "curl -sk -o /dev/null -w '%{{http_code}}' --cert {name}.crt --key {name}.key \
             -H 'X-Remote-User: maria' https://192.0.2.10:7402/apis"
        ))
    };
    assert_eq!(request("front-proxy").out, "200");
    plane.run("certify_v1 kubelet proxy-ca");
    assert_eq!(request("kubelet").out, "401");
    plane.wait_for_log("once-0", &["CN=kubelet", "--front-proxy-names"]);
    // Its issuer has the name of the trusted authority, but another key.
    plane.run("mkdir second; cd second; new_ca proxy-ca; certify_v1 front-proxy proxy-ca");
    assert_eq!(request("second/front-proxy").out, "000");
    plane.wait_for_log("once-0", &["CN=front-proxy", "UnknownIssuer"]);
}

/// The API server reloads these files, and publishes the new authority.
fn new_authority_is_trusted(plane: &ControlPlane) {
    plane.run("cat second/proxy-ca.crt >> proxy-ca.crt; cp second/front-proxy.{crt,key} .");
    for voter in 0..3 {
        plane.wait_for(&format!(
            "curl -fsk --cert front-proxy.crt --key front-proxy.key -H 'X-Remote-User: maria' \
             https://192.0.2.1{voter}:7402/apis"
        ));
    }
    plane.wait_for(LIST);
}

fn requests_are_served_while_a_voter_restarts(plane: &mut ControlPlane) {
    plane.set_endpoints(&[1, 2]);
    plane.kill_voter(0);
    plane.wait_for("kubectl get once migrate");
    plane.start_voter(0, NAMED);
    plane.wait_for_readiness(0, "^ok$");
    plane.set_endpoints(&[0]);
    plane.kill_voter(1);
    plane.wait_for("kubectl get once migrate");
}

fn deleting_the_api_service_frees_namespaces(plane: &mut ControlPlane) {
    plane.set_endpoints(&[]);
    plane.run(
        "kubectl wait --for=condition=Available=false apiservice/v1.konductor.io --timeout=120s
         kubectl create namespace stuck; kubectl delete namespace stuck --wait=false
         kubectl wait --for=condition=NamespaceDeletionDiscoveryFailure namespace/stuck --timeout=120s
         kubectl delete apiservice v1.konductor.io
         kubectl wait --for=delete namespace/stuck --timeout=120s",
    );
    assert_eq!(plane.run("once run migrate -- echo again"), "");
}
