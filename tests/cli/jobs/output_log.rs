//! The output of a job's command in the log of its worker.

use serde_json::json;

use super::failures::run;
use crate::support::wait::until;
use crate::voter::Voter;

const WORKER: &str = "--jobs default --allow-commands 2> log";

fn apply(voter: &Voter, name: &str, script: &str) {
    let job = json!({"schedule": "@yearly", "isRecurring": true, "type": "AT_MOST_ONCE",
        "command": ["sh", "-c", script]});
    let file = format!("{name}.json");
    voter.lab.write_private(&file, &job.to_string());
    voter.lab.once(&format!("jobs apply -f {file}")).expect(0);
}

/// Returns the lines of a job's output that are in the log.
fn logged(voter: &Voter, name: &str) -> Vec<String> {
    let fields = format!(" job=\"{name}\" tick=now-");
    let log = voter.lab.lines("log");
    let lines = log.iter().filter_map(|line| {
        let (_, message) = line.split_once("raft_once::job_output: ")?;
        Some(message.split_once(&fields)?.0.to_owned())
    });
    lines.collect()
}

#[apply(test_case!)]
fn each_line_is_logged_while_the_command_runs() {
    let voter = Voter::start("mkfifo go", WORKER);
    let script = r"seq 299; printf '\033[31m300\033[0m\n' >&2; cat go; printf 'no line break'";
    apply(&voter, "report", script);
    voter.lab.once("jobs run-now report").expect(0);

    until("the lines arrive", || logged(&voter, "report").len() == 300);
    voter.lab.script(": > go").expect(0);
    until("the last arrives", || logged(&voter, "report").len() > 300);

    let mut expected: Vec<_> = (1..=300).map(|number| number.to_string()).collect();
    expected.push("no line break".into());
    assert_eq!(logged(&voter, "report"), expected);
}

#[apply(test_case!)]
fn logged_output_is_bounded_and_the_history_keeps_its_end() {
    let voter = Voter::start(":", WORKER);

    for (name, script, line_count, bytes) in [
        (
            "wide",
            r"head -c 200000 /dev/zero | tr '\0' x",
            1,
            64 * 1024,
        ),
        ("long", "yes | head -n 20000", 4 * 1024, 4 * 1024),
    ] {
        apply(&voter, name, &format!("{script}; echo the end"));
        let output = run(&voter.lab, name)["output"].clone();
        assert!(output.as_str().unwrap().ends_with("the end"), "{output}");

        let lines = until("the log says that it omits the rest", || {
            let mut lines = logged(&voter, name);
            lines.pop()?.ends_with("is not logged").then_some(lines)
        });
        assert_eq!((lines.len(), lines.concat().len()), (line_count, bytes));
    }
}

#[apply(test_case!)]
fn output_can_be_turned_off_without_silencing_the_worker() {
    for verbosity in ["", "-v"] {
        let flags = format!("{verbosity} {WORKER}");
        let voter = Voter::start("export RUST_LOG=raft_once::job_output=off", &flags);
        apply(&voter, "report", "echo private; exit 3");
        run(&voter.lab, "report");

        until("the failure is logged", || voter.has_logged("exit code 3"));
        assert!(!voter.has_logged("raft_once::job_output"), "{flags}");
    }
}

#[apply(test_case!)]
fn output_does_not_displace_the_errors_of_a_log_that_is_read_late() {
    // The reader takes nothing until the name of its pipe is gone.
    let reader = "mkfifo pipe; (while [ -p pipe ]; do sleep 0.05; done; cat > log) < pipe &";
    let voter = Voter::start(
        &format!("{reader} :"),
        "--jobs default --allow-commands 2> pipe",
    );

    // Together, these print twice as much as the queue holds.
    let codes = 11..=16;
    for code in codes.clone() {
        let name = format!("job-{code}");
        apply(&voter, &name, &format!("seq 5000; exit {code}"));
        run(&voter.lab, &name);
    }

    voter.lab.script("rm pipe").expect(0);
    for code in codes {
        let error = format!("exit code {code}");
        until(&error, || voter.has_logged(&error));
    }
    assert!(voter.has_logged("log lines were dropped"));
}
