//! The manifests of `examples/deploy`, as Python reads them.

use std::process::Command;

use crate::support::output::Finished;

/// The files that have pods.
const WORKLOADS: [&str; 4] = [
    "kubernetes.yaml",
    "service.yaml",
    "observers.yaml",
    "backup.yaml",
];

/// The label that Kubernetes gives to the pods of a StatefulSet, and to no others.
const POD_NAME: &str = "statefulset.kubernetes.io/pod-name";

/// Each value with its path, such as `StatefulSet/once/spec/replicas`.
pub struct Manifest(Vec<(String, String)>);

impl Manifest {
    pub fn read(file: &str) -> Self {
        let text = script(file, "values").expect(0);
        let values = text.lines().map(|line| {
            let (path, value) = line.split_once('\t').expect("a path and a value");
            (path.to_owned(), value.to_owned())
        });
        Self(values.collect())
    }

    pub fn find(&self, path: &str) -> Option<&str> {
        let found = self.0.iter().find(|(at, _)| at == path)?;
        Some(&found.1)
    }

    #[track_caller]
    pub fn value(&self, path: &str) -> &str {
        self.find(path)
            .unwrap_or_else(|| panic!("the manifest has no {path}"))
    }

    /// What is directly below a path, in the order of the file.
    pub fn below(&self, path: &str) -> Vec<&str> {
        let prefix = format!("{path}/");
        let paths = self.0.iter().filter_map(|(at, _)| at.strip_prefix(&prefix));
        let mut names: Vec<&str> = paths.filter_map(|rest| rest.split('/').next()).collect();
        names.dedup();
        names
    }

    /// The words of a list, which may be missing.
    pub fn words(&self, path: &str) -> Vec<&str> {
        let indices = self.below(path).into_iter();
        indices
            .map(|index| self.value(&format!("{path}/{index}")))
            .collect()
    }
}

#[apply(test_case!)]
#[requires(KUBERNETES_VALIDATE)]
fn manifest_has_the_schema_of_kubernetes() {
    for file in WORKLOADS.into_iter().chain(["apiservice.yaml"]) {
        println!("{}", script(file, "check").expect(0));
    }
}

#[apply(test_case!)]
#[requires(PYTHON_YAML)]
fn pods_are_allowed_in_namespaces_with_the_level_restricted() {
    for file in WORKLOADS {
        script(file, "restricted").expect(0);
    }
}

#[apply(test_case!)]
#[requires(PYTHON_YAML)]
fn voters_keep_their_quorum_through_rollouts_and_evictions() {
    for (file, name) in [("kubernetes.yaml", "once"), ("service.yaml", "orders")] {
        let manifest = Manifest::read(file);
        let set = format!("StatefulSet/{name}/spec");
        let grace = if name == "once" { "65" } else { "75" };
        let pod = format!("{set}/template/spec");
        let budget = format!("PodDisruptionBudget/{name}/spec");
        let spread = format!(
            "{pod}/affinity/podAntiAffinity/requiredDuringSchedulingIgnoredDuringExecution/0"
        );

        for (path, expected) in [
            (format!("{set}/template/metadata/labels/app"), name),
            (format!("{pod}/terminationGracePeriodSeconds"), grace),
            (format!("{budget}/maxUnavailable"), "1"),
            (format!("{budget}/selector/matchLabels/app"), name),
            (format!("{spread}/topologyKey"), "kubernetes.io/hostname"),
            (format!("{spread}/labelSelector/matchLabels/app"), name),
        ] {
            assert_eq!(manifest.value(&path), expected, "{path}");
        }

        let hook = format!("{pod}/containers/{name}/lifecycle/preStop");
        assert!(!manifest.below(&hook).is_empty(), "{file} has no {hook}");
    }
}

#[apply(test_case!)]
#[requires(PYTHON_YAML)]
fn voters_are_listed_by_addresses_that_never_change() {
    for (file, name, variable) in [
        ("kubernetes.yaml", "once", "ONCE_VOTERS"),
        ("service.yaml", "orders", "RAFT_ONCE_VOTERS"),
    ] {
        let manifest = Manifest::read(file);
        let container = format!("StatefulSet/{name}/spec/template/spec/containers/{name}");
        let voters = manifest.value(&format!("{container}/env/{variable}/value"));

        for voter in voters.split(',') {
            let (pod, address) = voter.split_once('=').expect("a name and an address");
            let (host, port) = address.split_once(':').expect("a host and a port");
            let service = |path: &str| format!("Service/{host}/spec/{path}");
            let value = |path: &str| manifest.value(&service(path));

            assert_eq!(manifest.find(&service("clusterIP")), None);
            assert_eq!(value(&format!("selector/{POD_NAME}")), pod);
            assert_eq!(value("publishNotReadyAddresses"), "True");

            let port_name = manifest.below(&service("ports"))[0];
            assert_eq!(value(&format!("ports/{port_name}/port")), port);
            assert_eq!(value(&format!("ports/{port_name}/protocol")), "UDP");
        }
    }
}

#[apply(test_case!)]
#[requires(PYTHON_YAML)]
fn observers_serve_requests_but_block_neither_drains_nor_voters() {
    let (service, observers) = (
        Manifest::read("service.yaml"),
        Manifest::read("observers.yaml"),
    );
    let deployment = "Deployment/orders-observers/spec";
    assert_eq!(observers.find(&format!("{deployment}/replicas")), None);

    let clients = "Service/orders-http/spec/selector";
    for key in service.below(clients) {
        let label = observers.value(&format!("{deployment}/template/metadata/labels/{key}"));
        assert_eq!(label, service.value(&format!("{clients}/{key}")));
    }

    let spread = "StatefulSet/orders/spec/template/spec/affinity/podAntiAffinity/\
        requiredDuringSchedulingIgnoredDuringExecution/0/labelSelector";
    for selector in ["PodDisruptionBudget/orders/spec/selector", spread] {
        let value = |field| service.value(&format!("{selector}/matchExpressions/0/{field}"));
        assert_eq!((value("key"), value("operator")), (POD_NAME, "Exists"));
    }
}

#[apply(test_case!)]
#[requires(PYTHON_YAML)]
fn observers_and_backups_use_the_list_and_the_secret_of_the_voters() {
    let settings = |file, pod: &str, container, variable| {
        let manifest = Manifest::read(file);
        [
            format!("{pod}/containers/{container}/env/{variable}/value"),
            format!("{pod}/volumes/secret/secret/secretName"),
        ]
        .map(|path| manifest.value(&path).to_owned())
    };

    let pod = "StatefulSet/orders/spec/template/spec";
    let of_voters = settings("service.yaml", pod, "orders", "RAFT_ONCE_VOTERS");

    let pod = "Deployment/orders-observers/spec/template/spec";
    let of_observers = settings("observers.yaml", pod, "orders", "RAFT_ONCE_VOTERS");
    assert_eq!(of_observers, of_voters);

    let pod = "CronJob/orders-backup/spec/jobTemplate/spec/template/spec";
    let of_backups = settings("backup.yaml", pod, "backup", "ONCE_VOTERS");
    assert_eq!(of_backups, of_voters);
}

fn script(file: &str, subcommand: &str) -> Finished {
    let root = env!("CARGO_MANIFEST_DIR");
    python(&[
        &format!("{root}/tests/system/platforms/manifest.py"),
        subcommand,
        &format!("{root}/examples/deploy/{file}"),
    ])
}

fn python(arguments: &[&str]) -> Finished {
    // `sh` ends with 127 if there is no Python.
    let mut command = Command::new("sh");
    Finished::run(
        command
            .args(["-c", "exec python3 \"$@\"", "sh"])
            .args(arguments),
    )
}
