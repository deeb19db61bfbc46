//! The pods of `examples/deploy/kubernetes.yaml`, as containers.

use std::thread;

use super::pods::Kubernetes;
use crate::support::container::engine::until;

/// A busy voter may close a probe's connection without a response, and the kubelet retries.
fn until_not_ready(kubernetes: &Kubernetes, pod: &str) {
    until(&format!("{pod} reports that it is not ready"), || {
        let response = kubernetes.probe(pod, "readinessProbe").unwrap_err();
        response.contains("this voter is not ready").then_some(())
    });
}

#[apply(test_case!)]
#[requires(DOCKER, PYTHON_YAML)]
fn voters_become_ready_when_their_names_resolve_and_after_init() {
    let kubernetes = Kubernetes::new();
    kubernetes.start_voters();
    let pods = kubernetes.voters();
    for pod in &pods {
        until(&format!("{pod} is alive"), || {
            kubernetes.probe(pod, "livenessProbe").ok()
        });
        until_not_ready(&kubernetes, pod);
    }
    kubernetes.publish_names();
    for pod in &pods {
        until(&format!("{pod} names the next step"), || {
            let response = kubernetes.probe(pod, "readinessProbe").unwrap_err();
            response.contains("No other voter has data").then_some(())
        });
    }

    kubernetes.init();
    for pod in &pods {
        kubernetes.until_ready(pod);
    }
}

#[apply(test_case!)]
#[requires(DOCKER, PYTHON_YAML)]
fn deleted_pod_returns_with_its_volume_and_another_address() {
    let kubernetes = Kubernetes::new();
    kubernetes.start_ready_voters();
    let address = kubernetes.address("once-1");
    kubernetes.delete_voter("once-1");
    // Another pod gets its address, unless Docker gives each address once.
    let line = "docker run -d --name $P-other --network $P-net $IMAGE sleep 1000";
    kubernetes.engine.sh(line).expect(0);
    for pod in ["once-0", "once-2"] {
        kubernetes.until_ready(pod);
    }
    kubernetes.start_voter("once-1");
    assert_ne!(kubernetes.address("once-1"), address);
    kubernetes.publish_names();
    for pod in kubernetes.voters() {
        kubernetes.until_ready(&pod);
    }
}

#[apply(test_case!)]
#[requires(DOCKER, PYTHON_YAML)]
fn pod_without_its_volume_is_ready_after_members_replace() {
    let kubernetes = Kubernetes::new();
    kubernetes.start_ready_voters();
    kubernetes.delete_voter("once-2");
    let engine = &kubernetes.engine;
    engine.sh("docker volume rm $P-data-once-2").expect(0);
    kubernetes.start_voter("once-2");
    kubernetes.publish_names();
    until("the log suggests the replacement", || {
        let log = engine.sh("docker logs $P-once-2 2>&1").out;
        log.contains("once members replace once-2").then_some(())
    });
    until_not_ready(&kubernetes, "once-2");
    until("it is alive", || {
        kubernetes.probe("once-2", "livenessProbe").ok()
    });
    kubernetes.run_block("members replace once-2");
    kubernetes.until_ready("once-2");
}

/// Like many images, these have their own user, which reads the ticket through the pod's group.
const USER: [&str; 2] = ["--user", "1000:1000"];

#[apply(test_case!)]
#[requires(DOCKER, PYTHON_YAML)]
fn replicas_run_one_migration_and_cron_jobs_one_job_a_day() {
    let kubernetes = Kubernetes::new();
    kubernetes.start_ready_voters();
    let replicas = kubernetes.manifest.value("Deployment/app/spec/replicas");
    let replicas: usize = replicas.parse().unwrap();
    let container = "Deployment/app/spec/template/spec/initContainers/init-db";
    let printed = thread::scope(|scope| {
        let start = |replica| {
            let kubernetes = &kubernetes;
            let pod = format!("app-{replica}");
            scope.spawn(move || kubernetes.run(&pod, container, &USER).expect(0))
        };
        let replicas: Vec<_> = (0..replicas).map(start).collect();
        let joined = replicas.into_iter().map(|replica| replica.join().unwrap());
        joined.collect::<String>()
    });
    assert_eq!(printed, "migrations start\nmigrations are done\n");

    let container = "CronJob/archiver/spec/jobTemplate/spec/template/spec/containers/archiver";
    let day = || kubernetes.engine.sh("date -u +%F").expect(0);
    let run = |pod| kubernetes.run(pod, container, &USER).expect(0);
    let start = day();
    assert_eq!(run("archiver-1").trim(), "archived: s3");
    let rerun = run("archiver-2");
    // At midnight a new day begins.
    assert!(rerun.is_empty() || day() != start, "{rerun}");
}
