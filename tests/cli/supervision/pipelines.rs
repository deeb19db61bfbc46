//! A run that has nothing to do, as a part of a pipeline or of a loop.

use crate::support::once::Lab;

fn bash(lab: &Lab, script: &str) -> String {
    std::fs::write(lab.path("script"), script).unwrap();
    lab.script("bash script").expect(0)
}

/// Otherwise SIGPIPE would kill the writer.
#[apply(test_case!)]
fn skipped_run_reads_its_pipe_to_the_end() {
    let lab = Lab::new();
    let script = "set -euo pipefail; seq 300000 | once run r -- wc -l; echo app starts";
    assert_eq!(bash(&lab, script), "300000\napp starts\n");
    assert_eq!(bash(&lab, script), "app starts\n");
}

#[apply(test_case!)]
fn skipped_run_does_not_drain_an_endless_pipe() {
    let lab = Lab::new();
    let script = "yes | once run install -- head -1; echo rest";
    assert_eq!(bash(&lab, script), "y\nrest\n");
    assert_eq!(bash(&lab, script), "rest\n");
}

/// The names of the others, or the rest of the script, come by the same pipe.
#[apply(test_case!)]
fn skipped_run_leaves_the_input_of_its_script_alone() {
    let lab = Lab::new();
    let each = "printf 'a\\nb\\nc\\n' | while read -r name; do once run $name -- echo $name; done";
    assert_eq!(bash(&lab, each), "a\nb\nc\n");
    let more = each.replace("b\\n", "new\\n");
    assert_eq!(bash(&lab, &more), "new\n");
    std::fs::write(lab.path("install"), "once run a -- true\necho rest\n").unwrap();
    assert_eq!(bash(&lab, "cat install | sh"), "rest\n");
}

/// Some programs give their children a pipe, and only wait for them to exit.
#[apply(test_case!)]
fn skipped_run_waits_for_no_pipe_that_its_parent_keeps_open() {
    let lab = Lab::new();
    lab.once("run a -- true").expect(0);
    let mut command = lab.command(env!("CARGO_BIN_EXE_once"));
    command.args(["run", "a", "--", "true"]);
    let mut child = command.stdin(std::process::Stdio::piped()).spawn().unwrap();
    let input = child.stdin.take();
    crate::support::once::ended(child).expect(0);
    drop(input);
}
