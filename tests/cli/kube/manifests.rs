//! Manifests.

use crate::support::once::Lab;
use crate::voter::Voter;

fn apply(lab: &Lab, text: &str) -> crate::support::output::Finished {
    std::fs::write(lab.path("m.yaml"), text).unwrap();
    lab.once("apply -f m.yaml")
}

const GOOD: &str = "\
apiVersion: konductor.io/v1
kind: Once
metadata:
  name: db-init
  namespace: default
spec:
  ttl: 24h
---
apiVersion: konductor.io/v1
kind: Once
metadata:
  name: stage-2-init
";

#[apply(test_case!)]
fn manifest_creates_missing_tasks() {
    let lab = Lab::new();
    assert_eq!(
        apply(&lab, GOOD).expect(0),
        "once db-init created\nonce stage-2-init created\n"
    );
    assert_eq!(
        apply(&lab, GOOD).expect(0),
        "once db-init unchanged\nonce stage-2-init unchanged\n"
    );
    apply(&lab, &GOOD.replace("24h", "1h")).expect(1);
    assert_eq!(lab.json("get db-init -o json")["spec"]["ttl"], "24h");
    assert_eq!(
        lab.json("get db-init -o json")["status"]["phase"],
        "Pending"
    );
}

#[apply(test_case!)]
fn manifest_changes_the_ttl_of_a_task_that_has_run() {
    let lab = Lab::new();
    lab.once("run db-init -- true").expect(0);
    let applied = apply(&lab, GOOD).expect(0);
    assert!(
        applied.starts_with("once db-init configured\n"),
        "{applied}"
    );
    let task = lab.json("get db-init -o json");
    assert_eq!(task["spec"]["ttl"], "24h");
    assert_eq!(task["metadata"].get("annotations"), None);
    let refused = apply(&lab, &GOOD.replace("24h", "1h\n  policy: AtLeastOnce"));
    assert!(refused.err.contains("it would run again"), "{refused:?}");
    assert_eq!(lab.once("run db-init -- echo again").expect(0), "");
    let shortened = apply(&lab, &GOOD.replace("24h", "1ms"));
    assert!(shortened.err.contains("can run again"), "{shortened:?}");
    assert_eq!(lab.once("run db-init -- echo again").expect(0), "again\n");
}

#[apply(test_case!)]
fn status_in_a_manifest_is_ignored() {
    let lab = Lab::new();
    let status = "status:\n  executed: true\n  executor: pod-xyz-123\n  phase: Executed\n  conditions:\n  - type: Ready\n";
    let head = "apiVersion: konductor.io/v1\nkind: Once\nmetadata:\n  name: app-init\n";
    apply(&lab, &format!("{head}{status}")).expect(0);
    assert_eq!(lab.state_of("app-init"), "pending");
    // Nothing of a manifest is created if one part of it cannot be.
    let other = head.replace("app-init", "other");
    apply(&lab, &format!("{other}---\n{head}spec:\n  ttl: 1h\n")).expect(1);
    lab.once("get other").expect(1);
}

#[apply(test_case!)]
fn yaml_output_can_be_applied() {
    let lab = Lab::new();
    apply(&lab, GOOD).expect(0);
    lab.once("create c --at-least-once --retries 5 --backoff 2s --ttl 1h30m")
        .expect(0);
    lab.once("run db-init -- true").expect(0);
    lab.once("run stage-2-init -- kill -9 $$").expect(137);
    let yaml = lab.once("list -o yaml").expect(0);
    let there = Lab::new();
    let pending = yaml.replace("state: succeeded", "state: pending");
    let pending = pending.replace("state: failed", "state: pending");
    assert_eq!(apply(&there, &pending).expect(0).lines().count(), 3);
    for name in ["db-init", "stage-2-init", "c"] {
        let get = format!("get {name} -o json");
        let (before, after) = (lab.json(&get), there.json(&get));
        assert_eq!(
            (&before["metadata"], &before["spec"]),
            (&after["metadata"], &after["spec"])
        );
        assert_eq!(after["status"]["phase"], "Pending");
    }
    let one = lab.once("get db-init -o yaml").expect(0);
    for line in [
        "apiVersion: konductor.io/v1",
        "kind: Once",
        "  executed: true",
        "  phase: Executed",
        "type: Ready",
    ] {
        assert!(one.contains(line), "{line}: {one}");
    }
}

/// `kubectl get once -o yaml | once apply -f -`
#[apply(test_case!)]
fn kubectl_output_can_be_applied() {
    let lab = Lab::new();
    let task = "  apiVersion: konductor.io/v1
  kind: Once
  metadata:
    name: a
    creationTimestamp: \"2027-01-01T09:00:00Z\"
    finalizers: [x]
    generation: 1
    managedFields: []
    resourceVersion: \"7\"
    uid: x
  spec:
    policy: AtMostOnce
  status:
    state: pending
";
    let pod = "  apiVersion: v1\n  kind: Pod\n  metadata: {generateName: pod-}\n";
    let item = |text: &str| text.replacen("  ", "- ", 1);
    let list = format!(
        "apiVersion: v1\nitems:\n{}{}kind: List\nmetadata:\n  resourceVersion: \"\"\n",
        item(task),
        item(pod)
    );
    let applied = apply(&lab, &list);
    assert!(applied.err.contains("pod/pod-"), "{applied:?}");
    assert_eq!(applied.expect(0), "once a created\n");
    assert_eq!(
        apply(&lab, &task.replace("\n  ", "\n")[2..]).expect(0),
        "once a unchanged\n"
    );
    let wrong = apply(&lab, &list.replace("AtMostOnce", "Often"));
    assert!(wrong.err.contains("m.yaml: items[0]: "), "{wrong:?}");
    wrong.expect(64);
}

#[apply(test_case!)]
fn manifests_of_a_directory_are_applied_together() {
    let lab = Lab::new();
    std::fs::create_dir(lab.path("tasks")).unwrap();
    for name in ["a.yaml", "b.yml", ".c.yaml", "d.txt"] {
        let task = format!("apiVersion: konductor.io/v1\nkind: Once\nmetadata: {{name: {name}}}\n");
        std::fs::write(lab.path("tasks").join(name), task).unwrap();
    }
    let applied = lab.once("apply -f tasks").expect(0);
    assert_eq!(applied, "once a.yaml created\nonce b.yml created\n");
}

#[apply(test_case!)]
fn invalid_manifest_is_refused_with_line_and_reason() {
    let lab = Lab::new();
    let head = "apiVersion: konductor.io/v1\nkind: Once\nmetadata:\n  name: a\n";
    for (text, line, reason) in [
        (
            "apiVersion: apps/v1\nkind: Once\nmetadata:\n  name: a\n".into(),
            1,
            "konductor.io/v1",
        ),
        (head.replace("Once", "Deployment"), 2, "Deployment"),
        (
            format!("{GOOD}---\n{}", head.replace("Once", "Job")),
            15,
            "Job",
        ),
        (format!("{head}spec:\n  ttl: soon\n"), 6, "soon"),
        (format!("{head}spec:\n  tll: 1h\n"), 6, "tll"),
        (format!("{head}speck:\n  ttl: 1h\n"), 5, "speck"),
        (format!("{head}  label: {{}}\n"), 5, "label"),
        (format!("{head}  name: b\n"), 5, "name"),
        (head.replace("  name: a", "  namespace: a"), 4, "name"),
        (head.replace("name: a", "name: \"\""), 4, "1 to 200 bytes"),
        (format!("{head}spec:\n\tttl: 1h\n"), 6, "tab"),
        (
            format!("{head}spec:\n  retries: x\n  policy: AtLeastOnce\n"),
            6,
            "integer",
        ),
        ("[".into(), 1, ""),
    ] {
        let output = apply(&lab, &text);
        assert_eq!(output.code, Some(64), "{text}: {output:?}");
        assert!(
            output.err.contains(&format!("m.yaml:{line}:")),
            "line {line} of {text}: {}",
            output.err
        );
        assert!(
            output.err.to_lowercase().contains(&reason.to_lowercase()),
            "{reason}: {}",
            output.err
        );
    }
    apply(&lab, "").expect(64);
    let output = apply(&lab, &format!("{head}spec:\n  retries: 3\n"));
    assert!(output.err.contains("m.yaml:"), "{output:?}");
    output.expect(64);
    assert_eq!(lab.json("list -o json"), serde_json::json!([]));
}

#[apply(test_case!)]
fn manifest_with_thousands_of_tasks_is_atomic() {
    let lab = Lab::new();
    let one = |name: &str| {
        format!("apiVersion: konductor.io/v1\nkind: Once\nmetadata:\n  name: {name}\n---\n")
    };
    let many: String = (0..5_000).map(|n| one(&format!("t{n}"))).collect();
    let refused = apply(&lab, &format!("{many}{}", one("t7")));
    assert!(refused.err.contains("t7 appears twice"), "{}", refused.err);
    refused.expect(64);
    lab.once("create t4999 --ttl 1h").expect(0);
    apply(&lab, &many).expect(1);
    assert_eq!(lab.json("list -o json").as_array().unwrap().len(), 1);
    lab.once("delete t4999").expect(0);
    assert_eq!(apply(&lab, &many).expect(0).lines().count(), 5_000);
}

/// `kubectl wait --for=condition=Complete ... && deploy` must not deploy after a failed migration.
#[apply(test_case!)]
fn only_a_task_that_has_succeeded_is_complete() {
    let lab = Lab::new();
    for (command, true_ones) in [
        ("true", ["Ready", "Executed", "Complete"]),
        ("false", ["Ready", "Executed", "Failed"]),
    ] {
        let _ = lab.once(&format!("run {command} -- {command}"));
        let task = lab.json(&format!("get {command} -o json"));
        let conditions = task["status"]["conditions"].as_array().unwrap().iter();
        let holds = conditions.filter(|condition| condition["status"] == "True");
        let holds: Vec<_> = holds.map(|condition| &condition["type"]).collect();
        assert_eq!(holds, true_ones, "{command}");
    }
}

#[apply(test_case!)]
fn null_or_empty_mapping_counts_as_absent() {
    let lab = Lab::new();
    for (number, nothing) in ["", "null", "~", "{}", "# none"].iter().enumerate() {
        let manifest = format!(
            "apiVersion: konductor.io/v1\nkind: Once\nmetadata:\n  name: t{number}\n  \
             labels: {nothing}\n  annotations: {nothing}\nspec: {nothing}\nstatus: {nothing}\n"
        );
        let created = apply(&lab, &manifest).expect(0);
        assert_eq!(created, format!("once t{number} created\n"));
        let item = manifest.replace('\n', "\n  ");
        let list = format!("apiVersion: v1\nkind: List\nmetadata: {nothing}\nitems:\n- {item}");
        let unchanged = apply(&lab, &list).expect(0);
        assert_eq!(unchanged, format!("once t{number} unchanged\n"));
    }
}

#[apply(test_case!)]
fn manifest_may_name_the_group_of_konductors_resource_definition() {
    let lab = Lab::new();
    let theirs = GOOD.replace("konductor.io", "sync.konductor.io");
    let other = "apiVersion: sync.konductor.io/v1\nkind: Barrier\nmetadata: {name: b}\n";

    let applied = apply(&lab, &format!("{theirs}---\n{other}"));
    assert!(
        applied.err.contains("barrier/b is not a Once"),
        "{applied:?}"
    );
    assert_eq!(applied.expect(0).matches("created").count(), 2);

    assert_eq!(apply(&lab, GOOD).expect(0).matches("unchanged").count(), 2);
    let task = lab.json("get db-init -o json");
    assert_eq!(task["apiVersion"], "konductor.io/v1");
}

#[apply(test_case!)]
fn only_a_cluster_refuses_a_new_task_with_large_annotations() {
    let manifest = format!("{GOOD}  annotations: {{a: {}}}\n", "x".repeat(9_000));
    apply(&Lab::new(), &manifest).expect(0);

    let voter = Voter::start(":", "");
    let refused = apply(&voter.lab, &manifest);
    for part in ["stage-2-init", "8,192 bytes"] {
        assert!(refused.err.contains(part), "{refused:?}");
    }
    refused.expect(64);
    assert_eq!(voter.lab.json("list -o json"), serde_json::json!([]));
}

#[apply(test_case!)]
fn manifest_with_too_many_tasks_names_the_limit() {
    // Empty documents count too, and are much faster to parse.
    let refused = apply(&Lab::new(), &"---\n".repeat(10_001));
    assert!(refused.err.contains("at most 10000 tasks"), "{refused:?}");
    refused.expect(64);
}

const TASK: &str = "{apiVersion: konductor.io/v1, kind: Once, metadata: {name: a}}";

fn list_of(items: &[&str]) -> String {
    let items = items.join("\n- ");
    format!("apiVersion: v1\nkind: List\nitems:\n- {items}\n")
}

#[apply(test_case!)]
fn unknown_tag_is_refused_in_a_task_but_not_in_another_resource() {
    let lab = Lab::new();
    let tagged = TASK.replace("name: a", "name: !env NAME");
    let secret = "{apiVersion: v1, kind: Secret, metadata: {name: s}, data: {key: !vault x}}";

    for text in [
        tagged.clone(),
        list_of(&[secret, &tagged]),
        format!("[{tagged}]"),
    ] {
        let refused = apply(&lab, &text);
        assert!(refused.err.contains("tag"), "{text}: {refused:?}");
        refused.expect(64);
    }

    for text in [format!("{secret}\n---\n{TASK}"), list_of(&[secret, TASK])] {
        let applied = apply(&lab, &text);
        assert!(applied.err.contains("secret/s"), "{text}: {applied:?}");
        applied.expect(0);
    }
    assert_eq!(lab.once("list -o name").expect(0), "once/a\n");
}

#[apply(test_case!)]
fn items_of_a_list_can_share_one_anchor() {
    let item = |number: usize| {
        let spec = if number == 0 { "&s {ttl: 1h}" } else { "*s" };
        TASK.replace("a}", &format!("t{number}}}, spec: {spec}"))
    };
    let items: Vec<String> = (0..=150).map(item).collect();
    let items: Vec<&str> = items.iter().map(String::as_str).collect();

    let lab = Lab::new();
    assert_eq!(apply(&lab, &list_of(&items)).expect(0).lines().count(), 151);
    assert_eq!(lab.json("get t150 -o json")["spec"]["ttl"], "1h");
}

#[apply(test_case!)]
fn mistake_is_refused_in_the_terms_of_the_file() {
    let head = "apiVersion: konductor.io/v1\nkind: Once\nmetadata:\n  name: a\n";
    let cron_job = "apiVersion: batch/v1\nkind: CronJob\nspec:\n  schedule: */5 * * * *\n";

    for (text, reason) in [
        (format!("{head}---\n{cron_job}"), "in quotes"),
        (list_of(&[TASK, "*missing"]), "no such anchor"),
        (format!("{head}  labels:\n    a:\n"), "found no value"),
        (format!("{head}  labels: [a]\n"), "expected an object"),
        (format!("{head}  name: b\n"), "key `name` is not allowed"),
        (format!("{head}spec:\n  policy: [a]\n"), "expected a string"),
    ] {
        let refused = apply(&Lab::new(), &text);
        assert!(refused.err.contains(reason), "{text}: {refused:?}");
        refused.expect(64);
    }
}
