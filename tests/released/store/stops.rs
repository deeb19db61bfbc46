//! Jobs that an operator has stopped, which release 0.1.3 was the first to store. A request to stop
//! is only a prefix of a command's ID, so a build that misreads it would retry the execution.

use std::path::Path;
use std::process::Child;

use serde_json::{Value, json};

use super::lab::{Lab, UNTIL, until};

/// The key under which the `*.json` files of a release record the results of [`read`].
pub const KEY: &str = "stopped jobs";

const STOPPED: &str = "stopped by operator";

/// Applies an at-least-once job with a single tick, and waits until its script has started.
fn start(lab: &Lab, once: &Path, name: &str, retry_delay: &str, script: &str) {
    let script = format!("{UNTIL}touch {name}.ran; {script}");
    let job = json!({
        "schedule": "@every 1s", "isRecurring": false,
        "type": "AT_LEAST_ONCE", "retryDelay": retry_delay,
        "command": ["sh", "-c", script],
    });
    lab.write(&format!("{name}.json"), &job.to_string());
    lab.once(once, &format!("-n work jobs apply -f {name}.json"))
        .expect(0);
    lab.until_file(&format!("{name}.ran"));
}

fn wait_for_error(lab: &Lab, once: &Path, name: &str, error: &str) {
    until(&format!("{name}: {error}"), || {
        let history = lab.json(once, &format!("-n work jobs history {name} --json"));
        (history[0][0]["error"] == error).then_some(())
    });
}

/// Stops one execution while it runs, and another while it waits for its retry.
pub fn write(lab: &Lab, once: &Path) {
    start(lab, once, "stopped", "1h", "until_there never");
    start(lab, once, "unretried", "1h", "exit 3");
    wait_for_error(lab, once, "unretried", "exit code 3");
    for name in ["stopped", "unretried"] {
        lab.once(once, &format!("-n work jobs stop {name}"))
            .expect(0);
        wait_for_error(lab, once, name, STOPPED);
    }
}

/// Reads what [`write`] stored.
pub fn read(lab: &Lab, once: &Path) -> Value {
    let lines = [
        "-n work history --json",
        "-n work jobs history stopped --json",
        "-n work jobs history unretried --json",
    ];
    lines.iter().map(|line| lab.json(once, line)).collect()
}

/// Requests a stop and a deletion that only a later build can complete. Returns the deleting
/// command, which waits for a script that ends once the file `killed` exists. Kill the voters
/// within that script's grace period of 10 s, and then call [`confirm_unfinished`].
pub fn leave_unfinished(lab: &Lab, once: &Path) -> Child {
    // The retry of a paused job is dropped only when the job is resumed.
    start(lab, once, "stopping", "100ms", "until_there paused; exit 3");
    lab.once(once, "-n work jobs pause stopping").expect(0);
    lab.write("paused", "");
    wait_for_error(lab, once, "stopping", "exit code 3");
    let refused = lab.once(once, "-n work jobs stop stopping");
    assert!(refused.err.contains("still pending"), "{refused:?}");

    // Its output goes nowhere, or it would get SIGPIPE once its worker is dead.
    let script = "exec >/dev/null 2>&1; trap 'touch terminated' TERM; touch trapped; \
                  until_there killed; touch outlived";
    start(lab, once, "deleting", "100ms", script);
    lab.until_file("trapped");
    let deletion = lab.spawn(once, "-n work jobs delete deleting");
    lab.until_file("terminated");
    deletion
}

/// Waits for proof that the script of the deleted job was running when the voters were killed.
pub fn confirm_unfinished(lab: &Lab) {
    lab.until_file("outlived");
}

/// Checks that the requests of [`leave_unfinished`] are completed, and that no execution is
/// retried.
#[allow(dead_code, reason = "only later builds call it")]
pub fn check_completion(lab: &Lab, once: &Path) {
    lab.once(once, "-n work jobs resume stopping").expect(0);
    wait_for_error(lab, once, "stopping", STOPPED);
    until("the job is deleted", || {
        let audit = lab.json(once, "-n work history --json");
        let mut entries = audit[0].as_array()?.iter();
        let deleted = entries.find(|entry| entry["action"] == "job deleted")?;
        assert_eq!(deleted["task"], "deleting");
        assert_eq!(deleted["by"], "operator");
        Some(())
    });
    for name in ["stopped", "unretried", "stopping", "deleting"] {
        assert!(!lab.path(&format!("{name}.ran")).exists(), "{name} ran");
    }
}
