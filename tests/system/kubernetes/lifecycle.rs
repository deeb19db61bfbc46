//! Tasks that really run, as Kubernetes' controllers and the tools that wait for health see them.

use super::control_plane::ControlPlane;

#[apply(test_case!)]
#[requires(NETWORK_NAMESPACES, KUBERNETES, OPENSSL, CURL)]
fn controllers_and_deployment_tools_follow_tasks_that_run() {
    let mut plane = ControlPlane::start();
    plane.run("kubectl create namespace shop");
    plane.spawn("watch", "kubectl get once -A -w --output-watch-events");
    // It takes 15 s to become abandoned, while the other checks run.
    plane.run("once -n shop create lost; once -n shop run lost -- sh -c 'kill -9 $PPID' || true");

    roles_apply_and_users_are_recorded(&plane);
    routine_deletions_keep_other_tasks(&plane);
    manifest_follows_the_first_run(&plane);
    namespace_is_deleted_whatever_its_task_names(&plane);
    garbage_collector_works(&plane);
    failed_task_is_unhealthy(&plane);

    plane.run("once run short --ttl 1s -- true");
    plane.wait_for_log("watch", &["DELETED", "short"]);
    plane.run("kubectl -n shop wait --for=condition=Abandoned once/lost --timeout=120s");
    one_user_cannot_take_all_watches(&plane);
}

fn roles_apply_and_users_are_recorded(plane: &ControlPlane) {
    plane.run(
        "kubectl -n shop create rolebinding rob --clusterrole view --user rob
         kubectl -n shop create rolebinding eve --clusterrole edit --user eve",
    );
    plane.wait_for("task a | kubectl -n shop --as eve create -f -");
    plane.wait_for("kubectl -n shop --as rob get once a");
    plane.refuses("kubectl -n shop --as rob delete once a", "Forbidden");
    // People in large companies are in hundreds of groups, each of which is a header.
    plane.run(
        "kubectl --as eve $(seq -f --as-group=cn=department-%g,ou=groups,dc=example,dc=com 300) delete \
         --raw /apis/konductor.io/v1/namespaces/shop/onces?fieldSelector=metadata.name=a
         once -n shop history | grep 'deleted.*eve'",
    );
}

fn routine_deletions_keep_other_tasks(plane: &ControlPlane) {
    let migrate = "for n in default shop; do once -n $n run migrate -- echo $n; done";
    plane.run(migrate);
    plane.run(
        "[ -z \"$(kubectl api-resources --categories all --api-group konductor.io -o name)\" ]
         kubectl delete once -A --field-selector metadata.namespace=default",
    );
    assert_eq!(plane.run(migrate), "default\n");
}

fn manifest_follows_the_first_run(plane: &ControlPlane) {
    let ran = plane.run(
        "once run client -- true; once run server --ttl 1h -- true
         task client 'spec: {ttl: 24h}' | kubectl apply -f - >&2
         task server 'spec: {ttl: 24h}' | kubectl apply --server-side -f - >&2
         for name in client server; do
             once run $name -- echo again; once get $name -o 'jsonpath={.spec.ttl}' | grep 24h
         done",
    );
    assert_eq!(ran, "24h\n24h\n");
    let shorten = "task client 'spec: {ttl: 1ms}' | kubectl apply -f -";
    plane.warns(shorten, "it expires now and can run again");
}

fn namespace_is_deleted_whatever_its_task_names(plane: &ControlPlane) {
    plane.run(
        "kubectl create namespace old
         for name in db/migrate 100% .. $(seq 200); do task $name; echo ---; done | once -n old apply -f -
         kubectl -n old create configmap hold
         kubectl -n old patch configmap hold -p '{\"metadata\": {\"finalizers\": [\"example.com/hold\"]}}'
         kubectl delete namespace old --wait=false",
    );
    let create = "task late | kubectl -n old create -f -";
    plane.refuses(create, "because it is being terminated");
    plane.run(
        "kubectl -n old patch configmap hold -p '{\"metadata\": {\"finalizers\": null}}'
         kubectl wait --for=delete namespace/old --timeout=120s",
    );
    assert_eq!(plane.run("once -n old list -o name"), "");
}

/// The collector learns of the owner's deletion only through its watch of all namespaces.
fn garbage_collector_works(plane: &ControlPlane) {
    plane.run(
        "uid=$(task owner | kubectl create -o 'jsonpath={.metadata.uid}' -f -)
         kubectl create -f - <<< \"{apiVersion: v1, kind: ConfigMap, metadata: {name: owned,
           ownerReferences: [{apiVersion: konductor.io/v1, kind: Once, name: owner, uid: $uid}]}}\"
         kubectl get configmap owned
         once delete owner
         kubectl wait --for=delete configmap/owned --timeout=120s
         ! grep -i 'failed to watch' controllers.log",
    );
}

fn failed_task_is_unhealthy(plane: &ControlPlane) {
    plane.run(
        "mkdir -p chart/templates; task schema > chart/templates/task.yaml
         echo '{apiVersion: v2, name: shop, version: 1.0.0}' > chart/Chart.yaml
         helm4 install shop chart --wait",
    );
    // Argo CD runs the script of the example with the object in `obj`.
    let argo_cd_health = || {
        plane.run(
            "kubectl get once schema -o 'jsonpath=obj = {\"{\"}status = {\"{\"}state = \"{.status.state}\", \
               attempt = {.status.attempt}{\"}}\"}' > health.lua
             { echo ' function health()'; sed -n 's/^    //p' $ROOT/examples/deploy/argocd-health.yaml
               echo 'end print(health().status)'; } >> health.lua
             lua health.lua",
        )
    };
    assert_eq!(argo_cd_health(), "Healthy\n");
    plane.run("! once run schema -- false");
    plane.refuses("helm4 upgrade shop chart --wait --timeout 10s", "Failed");
    assert_eq!(argo_cd_health(), "Degraded\n");
    plane.run(
        "kubectl wait --for=condition=Ready once/schema
         once reset schema; once run schema -- true; helm4 upgrade shop chart --wait",
    );
}

fn one_user_cannot_take_all_watches(plane: &ControlPlane) {
    plane.set_endpoints(&[0]);
    let output = plane.run(
        "ulimit -n 4096
         python3 $HERE/watches.py kubectl wait --for=condition=Complete once/migrate --timeout=120s",
    );
    let words: Vec<_> = output.split_whitespace().collect();
    let [opened, "429", "1", served] = words[..] else {
        panic!("{output}");
    };
    assert!(opened.parse::<u32>().unwrap() >= 256, "{output}");
    assert_eq!(served, opened);
}
