//! Tasks against a custom resource of the same shape, in one cluster.

use super::control_plane::ControlPlane;

const TASKS: &str = "konductor.io";
const CUSTOM: &str = "yardstick.io";

#[apply(test_case!)]
#[requires(NETWORK_NAMESPACES, KUBERNETES, OPENSSL, CURL)]
fn tasks_behave_like_a_custom_resource_except_as_documented() {
    let plane = ControlPlane::start();
    plane
        .run("kubectl apply -f $HERE/crd.yaml; kubectl wait --for=condition=Established crd --all");
    plane.wait_for("kubectl get onces.yardstick.io");
    let [of_tasks, of_custom] = std::thread::scope(|scope| {
        let plane = &plane;
        let sessions = [(TASKS, "left"), (CUSTOM, "right")];
        let sessions =
            sessions.map(|(group, ns)| scope.spawn(move || transcript(plane, group, ns)));
        sessions.map(|session| session.join().expect("the session passes"))
    });
    std::fs::write(plane.lab.path("tasks"), of_tasks).unwrap();
    std::fs::write(plane.lab.path("custom"), of_custom).unwrap();
    plane.run("diff -u custom tasks");

    refusals_are_clear(&plane);
    dropped_settings_cause_warnings(&plane);
    quotas_and_policies_do_not_apply(&plane);
}

fn transcript(plane: &ControlPlane, group: &str, namespace: &str) -> String {
    let script = format!("export GROUP={group} NS={namespace}; source $HERE/session.sh");
    let output = plane.run(&script);
    output.replace(group, "GROUP").replace(namespace, "NS")
}

/// Runs a script with the custom resource, where it must succeed, and returns it for tasks.
#[track_caller]
fn after_custom(plane: &ControlPlane, script: &str) -> String {
    let with = |group| format!("GROUP={group}; R=onces.$GROUP; {script}");
    let finished = plane.try_run(&with(CUSTOM));
    assert_eq!(finished.code, Some(0), "{script}: {finished:#?}");
    with(TASKS)
}

fn refusals_are_clear(plane: &ControlPlane) {
    plane.run(&after_custom(plane, "task a | kubectl create -f -"));
    for (script, message) in [
        (
            "task a 'spec: {policy: AtLeastOnce}' | kubectl apply -f -",
            "deleting the task would let it run again",
        ),
        ("kubectl get $R -l 'size>1'", "unable to parse requirement"),
        ("kubectl get $R a --subresource=status", "NotFound"),
        (
            "kubectl annotate $R a long=$(printf %09000d 0)",
            "at most 8,192 bytes",
        ),
        (
            "seen=$(kubectl get $R a -o 'jsonpath={.metadata.resourceVersion}')
             kubectl label $R a app=web
             kubectl get --raw \"/apis/$GROUP/v1/onces?resourceVersion=$seen&resourceVersionMatch=Exact\"",
            "only the current version is kept",
        ),
        (
            "kubectl delete $R a --cascade=orphan --wait=false",
            "cannot orphan its dependents",
        ),
    ] {
        plane.refuses(&after_custom(plane, script), message);
    }
}

fn dropped_settings_cause_warnings(plane: &ControlPlane) {
    for (script, message) in [
        (
            "task f | sed 's/{name/{finalizers: [example.com\\/keep], name/' | kubectl create -f -",
            "metadata.finalizers is not kept",
        ),
        (
            "task r 'status: {executed: true}' | kubectl create -f -",
            "r is pending, and will run again",
        ),
        (
            "kubectl get --raw /apis/$GROUP/v1/onces?labelselector=app",
            "\"labelselector\" has no effect",
        ),
        (
            "kubectl delete $R r --cascade=foreground --wait=false",
            "the propagation policy has no effect",
        ),
    ] {
        plane.warns(&after_custom(plane, script), message);
    }
}

fn quotas_and_policies_do_not_apply(plane: &ControlPlane) {
    plane.run(
        "kubectl create namespace limited
         kubectl -n limited create quota none --hard=count/onces.konductor.io=0
         kubectl apply -f - <<< '
           {apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingAdmissionPolicy,
            metadata: {name: never}, spec: {validations: [{expression: \"false\"}], matchConstraints:
            {resourceRules: [{apiGroups: [\"*\"], apiVersions: [v1], operations: [CREATE], resources: [onces]}]}}}'
         kubectl apply -f - <<< '
           {apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingAdmissionPolicyBinding,
            metadata: {name: never}, spec: {policyName: never, validationActions: [Deny]}}'",
    );
    plane.wait_for("! GROUP=yardstick.io task b | kubectl -n limited create --dry-run=server -f -");
    plane.run("task b | kubectl -n limited create -f -");
}
