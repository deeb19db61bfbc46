//! The compose files of `examples/deploy`, unchanged: a second file names the local images.

use std::path::PathBuf;

use crate::support::container::cluster::NAMES;
use crate::support::container::engine::{Engine, until};
use crate::support::container::images::{self, Images, example, replaced};
use crate::support::container::page;
use crate::support::output::Finished;

/// A compose project, in a directory of its own.
pub struct Project<'a> {
    engine: &'a Engine,
    name: String,
    pub dir: PathBuf,
    compose: String,
}

impl<'a> Project<'a> {
    /// `images` has the service and the image of each line.
    pub fn new(engine: &'a Engine, name: &str, file: &str, images: &[(&str, &str)]) -> Self {
        // A plugin of Docker, or a program of its own.
        let find = "docker compose version >&2 && echo docker compose || which docker-compose";
        let compose = engine.sh(find).out.trim().to_owned();
        engine.write(&format!("{name}/compose.yaml"), &example(file));
        let mut other = String::from("services:\n");
        for (service, image) in images {
            other.push_str(&format!("  {service}:\n    image: {image}\n"));
        }
        engine.write(&format!("{name}/images.yaml"), &other);
        Self {
            engine,
            name: engine.name(name),
            dir: engine.dir().join(name),
            compose,
        }
    }

    /// Runs a line in which compose is called as `docker compose`.
    pub fn sh(&self, line: &str) -> Finished {
        let line = line.replace("docker compose", &self.compose);
        let (dir, name) = (self.dir.display(), &self.name);
        let files = "COMPOSE_FILE=compose.yaml:images.yaml";
        let names = format!("export {files} COMPOSE_PROJECT_NAME={name}");
        self.engine.sh(&format!("cd {dir} && {names} && {line}"))
    }

    /// The id of the container that `up` has started for a service.
    pub fn container(&self, service: &str) -> String {
        let labels = [
            ("project", self.name.as_str()),
            ("service", service),
            ("oneoff", "False"),
        ];
        let filters = labels
            .map(|(name, value)| format!(" --filter label=com.docker.compose.{name}={value}"));
        let line = format!("docker ps -aq {}", filters.concat());
        self.engine.sh(&line).expect(0).trim().to_owned()
    }

    /// What this container has logged.
    pub fn log(&self, service: &str) -> String {
        let line = format!("docker logs {} 2>&1", self.container(service));
        self.engine.sh(&line).out
    }
}

/// The file for one host, with the images of this test.
fn one_host<'a>(engine: &'a Engine, name: &str) -> Project<'a> {
    let app = Images::new(engine).app;
    let images = ["migrate", "app", "archiver", "once"].map(|service| (service, app.as_str()));
    Project::new(engine, name, "compose.yaml", &images)
}

#[apply(test_case!)]
#[requires(DOCKER, COMPOSE)]
fn app_starts_after_the_migration() {
    let engine = Engine::with_image();
    let project = one_host(&engine, "host");
    let lines = page::block("sh\ndocker compose up");
    let archived = project.sh(&format!("set -e; {lines}")).expect(0);
    assert_eq!(archived.trim(), "archived: s3");
    assert!(project.log("migrate").contains("migrations are done"));
    until("the app serves", || {
        project.log("app").contains("the app serves").then_some(())
    });
    // The volume outlives the containers.
    project
        .sh("docker compose down && docker compose up -d")
        .expect(0);
    assert!(project.log("migrate").contains("nothing to do"));
    // Another command does not go past the guard.
    for command in ["", "python -m archiver.main --config /app/config.yaml"] {
        let line = format!("docker compose run --rm archiver {command}");
        assert_eq!(project.sh(&line).expect(0).trim(), "", "{line}");
    }
}

#[apply(test_case!)]
#[requires(DOCKER, COMPOSE)]
fn dry_run_leaves_the_archive_to_be_done() {
    let engine = Engine::with_image();
    let project = one_host(&engine, "host");
    let dry_run = "docker compose run --rm archiver \
                   python -m archiver.main --config /app/config.yaml --dry-run";

    let rehearsed = project.sh(dry_run).expect(0);
    assert_eq!(rehearsed.trim(), "archived: s3 --dry-run");
    let archived = project.sh("docker compose run --rm archiver").expect(0);
    assert_eq!(archived.trim(), "archived: s3");
}

/// Kills the migration while it runs. The next one does not hang.
fn kill_migration(engine: &Engine, project: &Project) {
    project
        .sh("docker compose run --rm --entrypoint touch migrate /state/hang")
        .expect(0);
    std::thread::scope(|scope| {
        let up = scope.spawn(|| project.sh("docker compose up -d"));
        until("the migration runs", || {
            let running = project.log("migrate").contains("migrations start");
            running.then_some(())
        });
        let kill = format!("docker kill {}", project.container("migrate"));
        engine.sh(&kill).expect(0);
        let up = up.join().expect("compose ends");
        assert_ne!(up.code, Some(0), "{up:#?}");
    });
    project
        .sh("docker compose run --rm --entrypoint rm migrate /state/hang")
        .expect(0);
}

#[apply(test_case!)]
#[requires(DOCKER, COMPOSE)]
fn app_waits_when_the_migration_was_killed() {
    let engine = Engine::with_image();
    let project = one_host(&engine, "host");
    kill_migration(&engine, &project);

    // Its outcome is unknown, so it does not rerun automatically, and the app waits.
    let up = project.sh("docker compose up -d");
    assert_ne!(up.code, Some(0), "{up:#?}");
    let log = project.log("migrate");
    assert!(log.contains("`once reset migrate-v42`"), "{log}");
    assert!(!project.log("app").contains("the app serves"));

    // The documented recovery, after an operator has checked the migration.
    let lines = page::block("once reset migrate-v42\n");
    project.sh(&format!("set -e; {lines}")).expect(0);
    assert!(project.log("migrate").contains("migrations are done"));
}

#[apply(test_case!)]
#[requires(DOCKER, COMPOSE)]
fn repeatable_migration_runs_again_when_it_was_killed() {
    let engine = Engine::with_image();
    let project = one_host(&engine, "host");
    let (once, repeatable) = ("migrate-v42 --", "migrate-v42 --at-least-once --");
    let file = replaced(&example("compose.yaml"), once, repeatable);
    engine.write("host/compose.yaml", &file);
    kill_migration(&engine, &project);
    project.sh("docker compose up -d").expect(0);
    assert!(project.log("migrate").contains("migrations are done"));
}

/// Each "host" is a compose project with its own network, and an address of this machine: that of
/// the gateway of one more network. Voters reach each other by published ports, as between hosts.
#[apply(test_case!)]
#[requires(DOCKER, COMPOSE)]
fn three_hosts_run_the_archiver_once() {
    let engine = Engine::with_image();
    let images = Images::new(&engine);
    let services = [("voter", images.once.as_str()), ("archiver", &images.app)];
    let addresses = NAMES.map(|name| {
        let create = format!("docker network create $P-{name} >&2");
        let gateway = "{{(index .IPAM.Config 0).Gateway}}";
        let line = format!("{create} && docker network inspect -f '{gateway}' $P-{name}");
        engine.sh(&line).expect(0).trim().to_owned()
    });
    let mut settings = page::block("HOST_ADDRESS=");
    let mut credentials = page::block("--voters a=");
    for (at, address) in addresses.iter().enumerate() {
        let host = format!("{}.internal", NAMES[at]);
        settings = replaced(&settings, &host, address);
        credentials = replaced(&credentials, &host, address);
    }
    let mut hosts = Vec::new();
    for (name, address) in NAMES.into_iter().zip(&addresses) {
        let dir = format!("host-{name}");
        let host = Project::new(&engine, &dir, "compose.cluster.yaml", &services);
        let settings = replaced(&settings, "ONCE_VOTER=a", &format!("ONCE_VOTER={name}"));
        let settings = replaced(&settings, "10.0.0.1", address);
        engine.write(&format!("{dir}/.env"), &settings);
        hosts.push(host);
    }
    let once = env!("CARGO_BIN_EXE_once");
    let make = format!("set -e; cd host-a; once() {{ '{once}' \"$@\"; }}\n{credentials}");
    engine.sh(&make).expect(0);
    let share = page::block("chown 0:65532");
    engine.write("share", &format!("set -e\ncd host-a\n{share}"));
    let copy = "for host in host-b host-c; do cp -p host-a/secret host-a/ticket $host; done";
    as_root(&engine, &format!("sh share && {copy}"));
    for host in &hosts {
        host.sh("docker compose up -d").expect(0);
    }
    let init = page::block("/once init\n");
    let started = hosts[0].sh(&init).expect(0);
    assert!(started.starts_with("started the cluster"), "{started}");
    until("all voters are healthy", || {
        let healthy = "docker ps -q --filter health=healthy --filter name=$P-host";
        (engine.sh(healthy).out.lines().count() == 3).then_some(())
    });
    let line = page::block("sh\ndocker compose run --rm archiver");
    let outputs = std::thread::scope(|scope| {
        let archive = |host: &Project| host.sh(&line).expect(0);
        let runs: Vec<_> = hosts
            .iter()
            .map(|host| scope.spawn(move || archive(host)))
            .collect();
        let ended = runs
            .into_iter()
            .map(|run| run.join().expect("it ends well"));
        ended.collect::<String>()
    });
    assert_eq!(outputs.trim(), "archived: s3");
}

/// Runs a line as root, in a container that has Docker and the directory of the test.
fn as_root(engine: &Engine, line: &str) {
    let client = images::with_client(engine);
    let line = format!(
        "docker run --rm -v $PWD:$PWD -w $PWD -v /var/run/docker.sock:/var/run/docker.sock \
         {client} sh -c '{line}'"
    );
    engine.sh(&line).expect(0);
}
