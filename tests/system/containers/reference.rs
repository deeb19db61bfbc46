//! An archiver that runs and exits. People start it by hand, in a container that stays, or by
//! cron.
//! `once run NAME --` stands before each of these lines.

use std::os::unix::process::CommandExt;
use std::process::Stdio;

use super::compose::Project;
use crate::support::container::cluster::{Cluster, NAMES};
use crate::support::container::engine::{Engine, until};
use crate::support::container::images::{self, Images, example, replaced};

/// Such a line archives the first time, and does nothing the second time.
const ON_THE_HOST: [&str; 3] = [
    "docker run --rm $APP python -m archiver.main --config /app/config.yaml",
    "docker run --rm -v $PWD/config.yaml:/app/config.yaml:ro $APP \
     python -m archiver.main --config /app/config.yaml",
    "docker compose run --rm archiver python -m archiver.main --config /app/config.yaml",
];

const IN_THE_CONTAINER: [(&str, &str); 3] = [
    ("docker compose run --rm keeper", "--dry-run"),
    ("docker compose run --rm keeper", ""),
    // It was started by `up`, and stays.
    ("docker compose exec -T keeper", ""),
];

const KEEPER: &str = "
  keeper:
    image: $APP
    restart: always
    command: [\"tail\", \"-f\", \"/dev/null\"]
    environment:
      ONCE_STATE_DIR: /state
    volumes:
      - state:/state
";

#[apply(test_case!)]
#[requires(DOCKER, COMPOSE)]
fn containers_started_by_hand_archive_once() {
    let engine = Engine::with_image();
    let app = Images::new(&engine).app;
    let images = ["migrate", "app", "archiver"].map(|service| (service, app.as_str()));
    let project = Project::new(&engine, "host", "compose.yaml", &images);
    let more = project.dir.join("images.yaml");
    let text = std::fs::read_to_string(&more).expect("the file") + &replaced(KEEPER, "$APP", &app);
    engine.write("host/images.yaml", &text);
    engine.write("host/config.yaml", "s3\n");
    project.sh("docker compose up -d keeper").expect(0);

    let binary = env!("CARGO_BIN_EXE_once");
    let host = format!("export APP={app} ONCE_STATE_DIR=$PWD/state");
    let mut lines = Vec::new();
    for (at, line) in ON_THE_HOST.iter().enumerate() {
        lines.push(format!("{host}; '{binary}' run host-{at} -- {line}"));
    }
    for (at, (start, option)) in IN_THE_CONTAINER.iter().enumerate() {
        let archive = "python -m archiver.main --config /app/config.yaml";
        lines.push(format!(
            "{start} once run inside-{at} -- {archive} {option}"
        ));
    }
    for line in lines {
        let first = project.sh(&line).expect(0);
        assert!(first.starts_with("archived: s3"), "{line}: {first}");
        let second = project.sh(&line).expect(0);
        assert_eq!(second.trim(), "", "{line}");
    }
}

#[apply(test_case!)]
#[requires(DOCKER)]
fn container_outlives_its_killed_client() {
    let engine = Engine::with_image();
    let binary = env!("CARGO_BIN_EXE_once");
    let host = "export ONCE_STATE_DIR=$PWD/state; exec";
    let docker = "docker run --name $P-long $IMAGE sh -c 'echo up; exec sleep 1000'";
    let mut command = engine.command(&format!("{host} {binary} run long -- {docker}"));
    command.process_group(0).stdout(Stdio::null());
    let mut client = command.spawn().expect("sh starts");
    until("the container runs", || {
        let log = engine.sh("docker logs $P-long");
        log.out.contains("up").then_some(())
    });
    let kill = format!("kill -9 -{}", client.id());
    engine.sh(&kill).expect(0);
    client.wait().expect("it has ended");
    let rerun = engine.sh(&format!("{host} {binary} run long -- true"));
    assert!(
        rerun.err.contains("outcome of the command is unknown"),
        "{rerun:#?}"
    );
    rerun.expect(79);
    let running = engine.sh("docker ps -q --filter name=$P-long").expect(0);
    assert_eq!(running.lines().count(), 1);
}

/// The client of Docker and the crond of busybox stand in for the image of Docker.
const CRON: &str = "
services:
  cron:
    image: $IMAGE
    volumes:
      - $ONCE:/usr/local/bin/once:ro
networks:
  default:
    external: true
    name: $NET
";

#[apply(test_case!)]
#[requires(DOCKER, COMPOSE, DOCKER_SOCKET)]
fn cron_on_three_hosts_archives_once() {
    let engine = Engine::with_image();
    let app = Images::new(&engine).app;
    let cluster = Cluster::start(engine);
    let engine = &cluster.engine;
    let config = engine.write("config.yaml", "s3\n");
    // The test does not wait until 2 o'clock.
    let crontab = replaced(&example("crontab"), "0 2 * * *", "* * * * *");
    // It reads that a host has nothing to do.
    let crontab = replaced(&crontab, " --quiet", "");
    let crontab = replaced(
        &crontab,
        "/path/to/config.yaml",
        &config.display().to_string(),
    );
    let crontab = replaced(&crontab, "audit-archiver:1.0.0", &app);
    let cron = replaced(CRON, "$IMAGE", &images::with_client(engine));
    let cron = replaced(&cron, "$ONCE", env!("CARGO_BIN_EXE_once"));
    let cron = replaced(&cron, "$NET", &engine.name("net"));
    let mut hosts = Vec::new();
    for name in NAMES {
        let name = format!("host-{name}");
        let host = Project::new(engine, &name, "compose.cron.yaml", &[]);
        engine.write(&format!("{name}/images.yaml"), &cron);
        engine.write(&format!("{name}/crontab"), &crontab);
        engine.sh(&format!("cp -p ticket {name}/ticket")).expect(0);
        host.sh("docker compose up -d").expect(0);
        hosts.push(host);
    }
    let logs = until("each host has had its turn", || {
        let logs = hosts
            .iter()
            .map(|host| host.log("cron"))
            .collect::<Vec<_>>();
        let is_done = |log: &String| log.contains("archived: s3") || log.contains("nothing to do");
        logs.iter().all(is_done).then(|| logs.concat())
    });
    assert_eq!(logs.matches("archived: s3").count(), 1, "{logs}");
}
