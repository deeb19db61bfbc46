//! The namespaces that `koncli` uses in a pod, where Konductor's own takes that of the pod.

use crate::support::once::Lab;
use crate::support::output::Finished;
use crate::support::prerequisites::unshare_mounts;
use crate::voter::Voter;

/// Runs `script` with the file by which a pod learns that its namespace is `prod`.
fn in_pod(lab: &Lab, script: &str) -> Finished {
    let setup = "account=/var/run/secrets/kubernetes.io/serviceaccount
        mount -t tmpfs none /var/run; mkdir -p $account; printf prod > $account/namespace";
    lab.write_private("pod", &format!("set -e\n{setup}\n{script}"));
    lab.script(&format!("{} sh pod", unshare_mounts()))
}

/// Records the task `in-default` in `default`, and `in-prod` in `prod`. The latter is also pending
/// in `default`.
fn record_tasks(lab: &Lab) {
    lab.once("run in-default -- true").expect(0);
    lab.once("-n prod run in-prod -- true").expect(0);
    lab.once("create in-prod").expect(0);
}

/// Returns the tasks that a pod finds executed if it starts the line with `koncli`.
fn executed_tasks(lab: &Lab, koncli: &str) -> Vec<&'static str> {
    let is_executed = |name: &&str| {
        let answer = in_pod(lab, &format!("{koncli} once check {name}"));
        answer.expect(0).contains("has been executed")
    };

    let names = ["in-default", "in-prod", "nowhere"];
    names.into_iter().filter(is_executed).collect()
}

#[apply(test_case!)]
#[requires(MOUNT_NAMESPACES)]
fn check_reads_both_namespaces_unless_one_is_selected() {
    let voter = Voter::start(":", "");
    for lab in [&Lab::new(), &voter.lab] {
        record_tasks(lab);

        assert_eq!(executed_tasks(lab, "koncli"), ["in-default", "in-prod"]);
        assert_eq!(executed_tasks(lab, "koncli -n default"), ["in-default"]);
        assert_eq!(
            executed_tasks(lab, "ONCE_NAMESPACE=prod koncli"),
            ["in-prod"]
        );
    }
}

#[apply(test_case!)]
#[requires(MOUNT_NAMESPACES)]
fn check_skips_a_namespace_that_the_ticket_denies() {
    let voter = Voter::start(":", "");
    let lab = &voter.lab;
    record_tasks(lab);

    voter.use_ticket("-n prod");
    assert_eq!(executed_tasks(lab, "koncli"), ["in-prod"]);
    let hinted = in_pod(lab, "koncli once check nowhere");
    assert!(hinted.err.contains("once -n prod run"), "{hinted:?}");

    voter.use_ticket("-n default");
    assert_eq!(executed_tasks(lab, "koncli"), ["in-default"]);

    voter.use_ticket("-n other");
    let denied = in_pod(lab, "koncli once check in-prod --answer-within 1m");
    assert_eq!(denied.expect(1), "");
}

#[apply(test_case!)]
#[requires(MOUNT_NAMESPACES)]
fn other_subcommands_use_default_and_say_so() {
    let lab = Lab::new();
    record_tasks(&lab);

    for line in ["create new", "list", "delete in-prod"] {
        let output = in_pod(&lab, &format!("koncli once {line}"));
        assert!(
            output.err.contains("pod's namespace prod"),
            "{line}: {output:?}"
        );
        output.expect(0);
    }
    assert_eq!(
        lab.once("list -o name").expect(0),
        "once/in-default\nonce/new\n"
    );
    assert_eq!(lab.once("-n prod list -o name").expect(0), "once/in-prod\n");

    assert_eq!(in_pod(&lab, "koncli once list -n default").err, "");
}
