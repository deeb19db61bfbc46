//! The manifests of `examples/deploy`, applied over those of the latest release. The API server
//! refuses to change some fields, such as a Service's `clusterIP`, and no schema shows that.

use super::control_plane::ControlPlane;
use crate::support::releases::Release;

#[apply(test_case!)]
#[requires(NETWORK_NAMESPACES, KUBERNETES, OPENSSL, GIT_HISTORY)]
fn manifests_apply_over_those_of_the_latest_release() {
    let mut plane = ControlPlane::prepare();
    plane.start_kubernetes("");

    let commit = Release::latest().commit;
    plane.run(&format!(
        "kubectl create namespace {commit}
         for file in examples/deploy/{{kubernetes,service}}.yaml; do
             git -C $ROOT -c safe.directory=$ROOT show {commit}:$file > released.yaml
             kubectl -n {commit} apply -f released.yaml
             kubectl -n {commit} apply -f $ROOT/$file
         done
         kubectl -n {commit} apply -f $ROOT/examples/deploy/observers.yaml \
             -f $ROOT/examples/deploy/backup.yaml"
    ));
}
