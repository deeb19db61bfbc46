//! The real `kubectl`, from Debian's kubernetes-client, with three voters as its API server.

use std::process::{Child, Command, Stdio};

use serde_json::Value;

use crate::support::once::Cluster;
use crate::support::once::ended;
use crate::support::output::Finished;
use crate::support::wait::until;
use crate::voter::Voter;
use crate::web::{JSON, request};

struct Kubectl {
    cluster: Cluster,
    /// The client's minor version.
    minor: u32,
}

/// Returns the minor version of the client: 32 for 1.32.
fn minor() -> u32 {
    let version = Command::new("kubectl")
        .args(["version", "--client", "-o", "json"])
        .output();
    let version = version.expect("kubectl starts").stdout;
    let version: serde_json::Value = serde_json::from_slice(&version).unwrap();
    let minor = version["clientVersion"]["minor"].as_str().unwrap();
    minor.trim_end_matches('+').parse().unwrap()
}

impl Kubectl {
    fn start() -> Self {
        let minor = minor();
        let cluster = Cluster::start_with("--http 127.0.0.1:0");
        for name in ["a", "b", "c"] {
            let config = until("the API responds", || {
                let config = format!("kubeconfig --data-dir data-{name}");
                let config = cluster.lab.once(&config);
                (config.code == Some(0)).then_some(config.out)
            });
            cluster
                .lab
                .write_private(&format!("{name}.kubeconfig"), &config);
        }
        Self { cluster, minor }
    }

    fn spawn(&self, voter: &str, line: &str) -> Child {
        let lab = &self.cluster.lab;
        let mut command = lab.command("sh");
        // Each test has its own discovery cache.
        let kubectl =
            format!("exec kubectl --kubeconfig {voter}.kubeconfig --cache-dir cache-{voter}");
        command
            .args(["-c", &format!("{kubectl} {line}")])
            .current_dir(lab.path("."))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command.spawn().unwrap()
    }

    /// Runs `kubectl` with the arguments of `line` against a voter.
    fn run(&self, voter: &str, line: &str) -> Finished {
        ended(self.spawn(voter, line))
    }

    fn apply(&self, text: &str) -> Finished {
        std::fs::write(self.cluster.lab.path("m.yaml"), text).unwrap();
        self.run("a", "apply -f m.yaml")
    }
}

pub fn manifest(name: &str, more: &str) -> String {
    format!("apiVersion: konductor.io/v1\nkind: Once\nmetadata:\n  name: {name}\n{more}")
}

#[apply(test_case!)]
#[requires(KUBECTL)]
fn export_of_a_finished_task_is_not_created_as_pending() {
    let kubectl = Kubectl::start();
    let lab = &kubectl.cluster.lab;
    lab.once("run done -- true").expect(0);
    lab.once("create waiting").expect(0);
    let export = kubectl.run("a", "get once -o yaml").expect(0);
    lab.once("delete done waiting").expect(0);

    let refused = kubectl.apply(&export);
    for way in ["once run done -- true", "remove its `status`"] {
        assert!(refused.err.contains(way), "{refused:?}");
    }
    refused.expect(1);
    assert_eq!(lab.once("list -o name").expect(0), "once/waiting\n");

    // The manifests in Konductor's manual have a status without a state.
    let status = "status:\n  executed: true\n  phase: Executed\n";
    kubectl.apply(&manifest("app-init", status)).expect(0);
    assert_eq!(lab.state_of("app-init"), "pending");
}

#[apply(test_case!)]
#[requires(KUBECTL)]
fn kubectl_creates_shows_and_deletes_tasks() {
    let kubectl = Kubectl::start();
    let lab = &kubectl.cluster.lab;
    let text = manifest("db-init", "spec:\n  ttl: 24h\n");
    assert_eq!(
        kubectl.apply(&text).expect(0),
        "once.konductor.io/db-init created\n"
    );
    assert_eq!(
        kubectl.apply(&text).expect(0),
        "once.konductor.io/db-init unchanged\n"
    );
    let field = |path: &str| {
        let line = format!("get once db-init -o 'jsonpath={{{path}}}'");
        kubectl.run("b", &line).expect(0)
    };
    assert_eq!(field(".status.phase"), "Pending");
    assert_eq!(field(".status.executed"), "false");
    lab.once("--as pod-7 run db-init -- true").expect(0);
    assert_eq!(field(".status.phase"), "Executed");
    assert_eq!(field(".status.executed"), "true");
    assert_eq!(field(".status.executor"), "pod-7");
    assert_eq!(field(".spec.ttl"), "24h");
    assert!(field(".status.executedAt").ends_with('Z'));
    let yaml = kubectl.run("c", "get once db-init -o yaml").expect(0);
    assert!(yaml.contains("phase: Executed"), "{yaml}");

    let table = kubectl.run("b", "get once").expect(0);
    let words: Vec<Vec<&str>> = table
        .lines()
        .map(|line| line.split_whitespace().collect())
        .collect();
    assert_eq!(words[0], ["NAME", "PHASE", "EXECUTED", "EXECUTOR", "AGE"]);
    assert_eq!(words[1][..4], ["db-init", "Executed", "true", "pod-7"]);

    let described = kubectl.run("b", "describe once db-init").expect(0);
    for part in ["Created", "attempt 1 started by pod-7", "Succeeded"] {
        assert!(described.contains(part), "{part}: {described}");
    }

    let deleted = kubectl.run("c", "delete once db-init").expect(0);
    assert!(deleted.contains("\"db-init\" deleted"), "{deleted}");
    let repeated = lab.once("run db-init -- echo again").expect(0);
    assert_eq!(repeated, "again\n");
}

#[apply(test_case!)]
#[requires(KUBECTL)]
fn kubectl_wait_and_watch_see_changes() {
    let kubectl = Kubectl::start();
    let lab = &kubectl.cluster.lab;
    kubectl.apply(&manifest("migrate", "")).expect(0);
    let waiter = kubectl.spawn(
        "b",
        "wait --for=condition=Complete once/migrate --timeout=120s",
    );
    let mut watcher = kubectl.spawn("c", "get once migrate -w > watched");
    until("the watch has begun", || {
        (lab.lines("watched").len() >= 2).then_some(())
    });
    lab.once("--as pod-7 run migrate -- true").expect(0);
    let waited = ended(waiter).expect(0);
    assert!(waited.contains("migrate condition met"), "{waited}");
    kubectl.run("a", "delete once migrate").expect(0);
    // One line for each change: claimed, ended, deleted.
    until("the watch shows all changes", || {
        let lines = lab.lines("watched");
        let is_shown = lines.iter().filter(|line| line.contains("pod-7")).count() >= 1;
        let is_gone = lines.last().is_some_and(|line| line.trim() == "migrate");
        (is_shown && is_gone).then_some(())
    });
    watcher.kill().unwrap();
    watcher.wait().unwrap();
}

#[apply(test_case!)]
#[requires(KUBECTL)]
fn labels_and_annotations_are_kept_and_found() {
    let kubectl = Kubectl::start();
    kubectl
        .apply(&manifest("a", "  labels: {app: web}\n"))
        .expect(0);
    kubectl.apply(&manifest("b", "")).expect(0);
    let names = |selector: &str| {
        let line = format!("get once -o name -l '{selector}'");
        kubectl.run("b", &line).expect(0)
    };
    assert_eq!(names("app=web"), "once.konductor.io/a\n");
    assert_eq!(names("!app"), "once.konductor.io/b\n");
    kubectl.run("c", "label once b app=db").expect(0);
    kubectl
        .run("c", "annotate once b note='of two words'")
        .expect(0);
    assert_eq!(names("app in (db)"), "once.konductor.io/b\n");
    // `once` shows the same, and a reset leaves them.
    let lab = &kubectl.cluster.lab;
    lab.once("run b -- true").expect(0);
    lab.once("reset b").expect(0);
    let shown = lab.json("get b -o json");
    assert_eq!(shown["metadata"]["labels"]["app"], "db");
    assert_eq!(shown["metadata"]["annotations"]["note"], "of two words");
    // A file without labels takes those away that another apply has set, and no others.
    kubectl.apply(&manifest("a", "")).expect(0);
    assert_eq!(names("app"), "once.konductor.io/b\n");
}

#[apply(test_case!)]
#[requires(KUBECTL)]
fn errors_match_those_of_kubernetes() {
    let kubectl = Kubectl::start();
    let lab = &kubectl.cluster.lab;
    let refused = |line: &str, text: &str, reason: &str| {
        std::fs::write(lab.path("m.yaml"), text).unwrap();
        let output = kubectl.run("a", line);
        assert_eq!(output.code, Some(1), "{line}: {output:?}");
        assert!(output.err.contains(reason), "{reason}: {}", output.err);
    };
    let good = manifest("a", "");
    kubectl.apply(&good).expect(0);
    let (create, apply) = ("create -f m.yaml", "apply -f m.yaml");
    refused(create, &good, "AlreadyExists");
    refused(
        apply,
        &good.replace("Once", "Twice"),
        "no matches for kind \"Twice\"",
    );
    refused(create, &manifest("b", "spec:\n  ttl: soon\n"), "soon");
    refused(
        apply,
        &manifest("a", "spec:\n  policy: AtLeastOnce\n"),
        "field is immutable",
    );
    refused("get once b", "", "\"b\" not found");
    refused("delete once b", "", "\"b\" not found");
    refused("get once -A", "", "name one with -n NAMESPACE");
    refused("--token=wrong get once", "", "logged in");
    // A dry run changes nothing.
    std::fs::write(lab.path("m.yaml"), manifest("b", "")).unwrap();
    kubectl
        .run("a", "create --dry-run=server -f m.yaml")
        .expect(0);
    refused("get once b", "", "\"b\" not found");
    // Namespaces are isolated.
    assert_eq!(kubectl.run("b", "-n shop get once -o name").expect(0), "");
    // Older clients get a warning for an unknown field, and explain only what comes as Protobuf.
    if kubectl.minor >= 27 {
        let unknown = manifest("b", "spec:\n  tll: 1h\n");
        refused(create, &unknown, "unknown field \"spec.tll\"");
        let explained = kubectl.run("b", "explain once.spec.ttl").expect(0);
        assert!(explained.contains("24h"), "{explained}");
    }
}

#[apply(test_case!)]
#[requires(KUBECTL)]
fn second_apply_with_explicit_defaults_changes_nothing() {
    let kubectl = Kubectl::start();
    let text = manifest("a", "spec:\n  policy: AtMostOnce\n");
    kubectl.apply(&text).expect(0);
    let repeated = kubectl.apply(&text).expect(0);
    assert_eq!(repeated, "once.konductor.io/a unchanged\n");
    let events = kubectl.run("b", "get events -o name").expect(0);
    assert_eq!(events, "event/a.created\n");
}

/// Sends the options that clients other than `kubectl` use.
#[apply(test_case!)]
fn request_options_have_kubernetes_semantics() {
    let voter = Voter::with_http("");
    let tasks = "/apis/konductor.io/v1/namespaces/default/onces";
    voter.lab.once("run a -- true").expect(0);
    let delete = |query: &str, body: &str| {
        let path = format!("{tasks}/a{query}");
        request(voter.api(), "DELETE", &path, &[JSON], Some(body)).status
    };
    assert_eq!(delete("?dryRun=false", "{}"), 422);
    assert_eq!(delete("", r#"{"dryRun": ["Some"]}"#), 422);
    assert_eq!(delete("?dryRun=All", "{}"), 200);
    assert_eq!(delete("", r#"{"dryRun": ["All"]}"#), 200);
    let found = voter.request("GET", &format!("{tasks}/a")).expect(200);
    for condition in found["status"]["conditions"].as_array().unwrap() {
        assert!(condition["lastTransitionTime"].is_string(), "{condition}");
    }
    // Another generation is another object.
    let mut old = found.clone();
    old["metadata"]["uid"] = "x".into();
    let path = format!("{tasks}/a");
    let replaced = |object: &Value| {
        request(
            voter.api(),
            "PUT",
            &path,
            &[JSON],
            Some(&object.to_string()),
        )
    };
    assert_eq!(replaced(&old).expect(409)["reason"], "Conflict");
    replaced(&found).expect(200);
    assert_eq!(delete("", r#"{"dryRun": []}"#), 200);
    voter.request("GET", &path).expect(404);
    let unknown = voter
        .request("GET", "/apis/apps/v1/deployments")
        .expect(404);
    assert_eq!(unknown["kind"], "Status");
}

#[apply(test_case!)]
fn resources_of_other_kinds_are_left_for_kubectl() {
    let lab = crate::support::once::Lab::new();
    let deployment =
        "apiVersion: apps/v1\nkind: Deployment\nmetadata:\n  name: app\nspec: {replicas: 3}\n";
    let task = manifest("db-init", "spec:\n  ttl: 24h\n");
    let apply = |text: &str| {
        std::fs::write(lab.path("m.yaml"), text).unwrap();
        lab.once("apply -f m.yaml")
    };
    let applied = apply(&format!("{task}---\n{deployment}"));
    assert!(applied.err.contains("deployment/app"), "{}", applied.err);
    assert_eq!(applied.expect(0), "once db-init created\n");
    assert_eq!(apply(deployment).expect(0), "");
    // Line numbers in errors count the skipped documents.
    let wrong = apply(&format!(
        "{deployment}---\n{}",
        manifest("b", "spec:\n  tll: 1h\n")
    ));
    assert!(wrong.err.contains("m.yaml:12:"), "{}", wrong.err);
    wrong.expect(64);
}
