//! The image `once`: its user and volume, and `once` as process 1 of a container.

use crate::support::container::engine::{Engine, until};
use crate::support::container::images::Images;
use crate::support::container::page;

#[apply(test_case!)]
#[requires(DOCKER)]
fn image_runs_a_command_once_without_root() {
    let engine = Engine::with_image();
    let images = Images::new(&engine);
    let once = &images.once;
    let run = |line: &str| {
        let name = &once;
        engine.sh(&format!("docker run --rm -v $P-state:/state {name} {line}"))
    };
    run("run hello -- true").expect(0);
    let user = run("run user -- id -u").expect(0);
    assert_eq!(user, "65532\n");
    let rerun = run("run user -- id -u");
    assert!(
        rerun.out.is_empty() && rerun.err.contains("nothing to do"),
        "{rerun:#?}"
    );
    run("run fails -- sh -c 'exit 3'").expect(3);
    run("run fails -- true").expect(3);
    run("run missing -- nonesuch").expect(127);
}

#[apply(test_case!)]
#[requires(DOCKER)]
fn image_refuses_to_keep_state_without_a_volume() {
    let engine = Engine::with_image();
    let once = Images::new(&engine).once;
    for line in ["run hello -- echo hello", "serve"] {
        let refused = engine.sh(&format!("docker run --rm {once} {line}"));
        assert!(refused.err.contains(" /state is lost"), "{refused:#?}");
        assert_eq!(refused.expect(64), "");
    }
}

#[apply(test_case!)]
#[requires(DOCKER)]
fn commands_of_the_deployment_guide_run_once() {
    let engine = Engine::with_image();
    let images = Images::new(&engine);
    let run = |begin: &str| {
        let host = "export PATH=$PWD:$PATH ONCE_STATE_DIR=$PWD/state";
        let code = images.named(&page::block(begin));
        engine.sh(&format!("set -e; {host}; {code}")).expect(0)
    };
    run("docker run --rm --entrypoint cat");
    let inside = "docker run --rm -v once:";
    assert_eq!(
        run(inside),
        "hello\nmigrations start\nmigrations are done\n"
    );
    assert_eq!(run(inside), "");
    // With the binary from the image.
    let outside = "once run archive-2024 -- docker run";
    assert_eq!(run(outside).trim(), "archived: s3");
    assert_eq!(run(outside), "");
}

/// An orphan that has ended stays in the table of processes until process 1 waits for it.
const LEAVE_ORPHAN: &str = r#"
(sleep 0.1 & echo $! > /tmp/orphan)
for try in $(seq 600); do
    [ -e "/proc/$(cat /tmp/orphan)" ] || exit 0
    sleep 0.1
done
exit 1
"#;

#[apply(test_case!)]
#[requires(DOCKER)]
fn process_1_reaps_orphans() {
    let engine = Engine::with_image();
    let script = engine.write("orphan", LEAVE_ORPHAN);
    let mount = format!("-v {}:/orphan:ro", script.display());
    let line =
        format!("docker run --rm {mount} -e ONCE_STATE_DIR=/state $IMAGE once run t -- sh /orphan");
    engine.sh(&line).expect(0);
}

#[apply(test_case!)]
#[requires(DOCKER)]
fn stopped_container_exits_with_the_code_of_its_command() {
    let engine = Engine::with_image();
    let commands = [
        (
            "ends",
            "trap \"exit 7\" TERM; echo up; while :; do sleep 0.1; done",
            7,
        ),
        ("dies", "echo up; while :; do sleep 0.1; done", 128 + 15),
    ];
    for (name, script, code) in commands {
        let start = format!(
            "docker run -d --name $P-{name} -v $P-state:/state -e ONCE_STATE_DIR=/state $IMAGE \
             once run {name} -- sh -c '{script}'"
        );
        engine.sh(&start).expect(0);
        until("the command runs", || {
            let log = engine.sh(&format!("docker logs $P-{name}"));
            log.out.contains("up").then_some(())
        });
        // The engine kills it after that time, and 137 is the code then.
        engine.sh(&format!("docker stop -t 60 $P-{name}")).expect(0);
        let ended = engine.sh(&format!("docker wait $P-{name}")).expect(0);
        assert_eq!(ended.trim(), code.to_string(), "{name}");
        // That is recorded, too.
        let line = format!(
            "docker run --rm -v $P-state:/state -e ONCE_STATE_DIR=/state $IMAGE \
             once run {name} -- true"
        );
        engine.sh(&line).expect(code);
    }
}
