//! The process of a running task is visible across the cluster.

use super::voter::Voter;
use crate::support::once::ended;
use crate::support::wait::until;

#[apply(test_case!)]
fn process_that_runs_a_task_is_shown_on_other_machines() {
    let voter = Voter::start(":", "");
    let lab = &voter.lab;
    let runs = lab.start_line("run a -- echo $$ >> out; until_go");
    lab.until_written("out");
    let status = until("the process is known", || {
        let status = lab.json("get a -o json")["status"].clone();
        (!status["pid"].is_null()).then_some(status)
    });
    assert_eq!(status["pid"].to_string(), lab.lines("out")[0]);
    assert_eq!(status["command"], "sh");
    std::fs::write(lab.path("go"), "").unwrap();
    ended(runs).expect(0);
    let status = lab.json("get a -o json")["status"].clone();
    assert!(
        status["pid"].is_null() && status["state"] == "succeeded",
        "{status}"
    );
}
