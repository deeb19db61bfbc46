//! The manifests of `examples/deploy`, as Python reads them.

use std::process::Command;

use crate::support::output::Finished;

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
    for file in ["kubernetes.yaml", "service.yaml", "apiservice.yaml"] {
        println!("{}", script(file, "check").expect(0));
    }
}

#[apply(test_case!)]
#[requires(PYTHON_YAML)]
fn pods_are_allowed_in_namespaces_with_the_level_restricted() {
    for file in ["kubernetes.yaml", "service.yaml"] {
        script(file, "restricted").expect(0);
    }
}

#[apply(test_case!)]
#[requires(PYTHON_YAML)]
fn voters_keep_their_quorum_through_rollouts_and_evictions() {
    for (file, name) in [("kubernetes.yaml", "once"), ("service.yaml", "orders")] {
        let manifest = Manifest::read(file);
        let set = format!("StatefulSet/{name}/spec");
        let pod = format!("{set}/template/spec");
        let budget = format!("PodDisruptionBudget/{name}/spec");
        let spread = format!(
            "{pod}/affinity/podAntiAffinity/requiredDuringSchedulingIgnoredDuringExecution/0"
        );

        for (path, expected) in [
            (format!("{set}/template/metadata/labels/app"), name),
            (format!("{set}/minReadySeconds"), "30"),
            (format!("{pod}/terminationGracePeriodSeconds"), "60"),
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
