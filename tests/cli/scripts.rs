//! Scripts that were written for another tool, and the recipes of docs/once.md. Engines that this
//! machine may not have are stubs on the PATH.

use crate::support::once::Lab;

#[apply(test_case!)]
fn koncli_init_container_script_runs_unchanged() {
    let lab = Lab::new();
    lab.stub("run-migrations", "#!/bin/sh\necho migrated >> out\n");
    let script = "\
        if ! koncli once check db-init | grep -q \"has been executed\"; then\n\
          echo \"Running migrations...\"\n\
          run-migrations\n\
        fi";
    lab.script("koncli once create db-init --ttl 24h").expect(0);
    lab.script(script).expect(0);
    // `check` only reads, so the migration runs again.
    lab.script(script).expect(0);
    assert_eq!(lab.lines("out").len(), 2);
    // `once run` replaces the whole script.
    lab.script("once run db-init -- run-migrations").expect(0);
    lab.script("once run db-init -- run-migrations").expect(0);
    lab.script(script).expect(0);
    assert_eq!(lab.lines("out").len(), 3);
}

#[apply(test_case!)]
fn koncli_conditional_initialization_runs_unchanged() {
    let lab = Lab::new();
    lab.stub("initialize-app", "#!/bin/sh\necho init >> out\n");
    lab.stub("start-app", "#!/bin/sh\necho start >> out\n");
    let script = "\
        set -e\n\
        ONCE_NAME=\"app-init\"\n\
        if koncli once check $ONCE_NAME | grep -q \"not been executed\"; then\n\
          echo \"First pod, running initialization...\"\n\
          initialize-app\n\
        else\n\
          echo \"Already initialized, skipping\"\n\
        fi\n\
        start-app";
    assert!(lab.script(script).expect(0).starts_with("First pod"));
    lab.once("run app-init -- true").expect(0);
    assert!(lab.script(script).expect(0).starts_with("Already"));
    assert_eq!(lab.lines("out"), ["init", "start", "start"]);
}

#[apply(test_case!)]
fn koncli_reset_script_runs_unchanged() {
    let lab = Lab::new();
    let script = "set -e\nkoncli once delete app-init\nkoncli once create app-init --ttl 1h";
    lab.script(script).expect(0);
    lab.once("run app-init -- true").expect(0);
    lab.script(script).expect(0);
    assert!(
        lab.script("koncli once check app-init")
            .expect(0)
            .contains("has not been executed")
    );
    assert!(
        lab.script("koncli once list")
            .expect(0)
            .contains("app-init")
    );
    lab.script("koncli once dance").expect(64);
}

#[apply(test_case!)]
fn koncli_create_accepts_an_existing_task_and_leaves_it_unchanged() {
    let lab = Lab::new();
    lab.once("run a --ttl 1h -- true").expect(0);

    let same = lab.script("koncli once create a --ttl 1h");
    assert!(!same.err.contains("another TTL"), "{same:?}");
    assert_eq!(same.expect(0), "once a unchanged\n");

    let other = lab.script("koncli once create a --ttl 1ms");
    assert!(other.err.contains("another TTL"), "{other:?}");
    other.expect(0);

    assert_eq!(lab.state_of("a"), "succeeded");
    lab.once("create a --ttl 1h").expect(1);
}

#[apply(test_case!)]
fn running_task_counts_as_executed() {
    let lab = Lab::new();
    lab.once("claim b").expect(0);
    assert!(
        lab.script("koncli once check b")
            .expect(0)
            .contains("has been executed")
    );
}

#[apply(test_case!)]
fn stages_wait_for_each_other() {
    let lab = Lab::new();
    let stages = "\
        (once wait stage-2-init --for-creation && once run stage-3-init -- sh -c 'echo 3 >> out') &\n\
        (once wait stage-1-init --for-creation && once run stage-2-init -- sh -c 'echo 2 >> out') &\n\
        once run stage-1-init -- sh -c 'echo 1 >> out'\n\
        wait";
    lab.script(stages).expect(0);
    assert_eq!(lab.lines("out"), ["1", "2", "3"]);
}

#[apply(test_case!)]
fn batch_jobs_run_under_once_run() {
    let lab = Lab::new();
    // The stubs record their arguments.
    lab.stub("docker", "#!/bin/sh\necho \"docker $*\" >> out\n");
    lab.stub("docker-compose", "#!/bin/sh\necho \"compose $*\" >> out\n");
    let daily = "once run archiver --every day --timezone UTC -- docker run --rm -v /c.yaml:/app/config.yaml:ro audit-archiver:1.0.0 python -m archiver.main --config /app/config.yaml";
    let compose = "once run archive-now -- docker-compose run --rm archiver";
    // From cron, where there is hardly an environment, on three hosts that share a store.
    for _ in 0..3 {
        lab.script(daily).expect(0);
        lab.script(compose).expect(0);
    }
    let lines = lab.lines("out");
    let (docker, composed): (Vec<_>, Vec<_>) =
        lines.iter().partition(|line| line.starts_with("docker"));
    assert_eq!(composed, ["compose run --rm archiver"]);
    // Midnight may have come between.
    assert!((1..=2).contains(&docker.len()), "{docker:?}");
}

#[apply(test_case!)]
fn example_deployments_have_valid_command_lines() {
    let lab = Lab::new();
    lab.stub("docker", "#!/bin/sh\necho \"$*\" >> out\n");
    let file = |name: &str| {
        let path = format!("{}/examples/deploy/{name}", env!("CARGO_MANIFEST_DIR"));
        std::fs::read_to_string(path).unwrap()
    };
    let crontab = file("crontab");
    let cron = crontab
        .lines()
        .filter_map(|line| line.splitn(6, ' ').nth(5))
        .filter(|line| line.starts_with("once run"));
    // Otherwise daylight saving time could skip a night.
    let mut daily = crontab.lines().filter(|line| line.contains("--every day"));
    assert!(daily.all(|line| line.contains(" --timezone ")));
    let unit = file("archiver.service");
    let unit = unit
        .lines()
        .find_map(|line| line.strip_prefix("ExecStart=/usr/local/bin/"))
        .unwrap();
    // The stub replaces the host's Docker.
    let unit = unit.replace("/usr/bin/docker", "docker");
    let lines: Vec<&str> = cron.chain([&*unit]).collect();
    assert_eq!(lines.len(), 3);
    for line in lines.iter().chain(&lines) {
        lab.script(line).expect(0);
    }
    // The unit and the crontab name one job; midnight, and the full hour, may have come between.
    assert!(
        (2..=4).contains(&lab.lines("out").len()),
        "{:?}",
        lab.lines("out")
    );

    let text = file("kubernetes.yaml");
    let commands = text
        .lines()
        .filter_map(|line| line.split_once(": [\"once\", "));
    let commands: Vec<&str> = commands.map(|(_, words)| words).collect();
    assert!(commands.len() >= 2);
    for words in commands {
        let words: Vec<String> = serde_json::from_str(&format!("[{words}")).unwrap();
        // Exit code 127 shows that the command line was parsed, and nothing was claimed.
        let guard: Vec<String> = words.into_iter().take_while(|word| word != "--").collect();
        let line = format!("once {} -- ./not-here", guard.join(" "));
        lab.script(&line).expect(127);
    }
}
