//! `once` inside the command of another `once`: it neither waits for itself nor leaves the
//! cluster unnoticed.

use serde_json::json;

use crate::support::once::Cluster;
use crate::support::once::Lab;
use crate::support::wait::until;
use crate::voter::Voter;

fn nest(lab: &Lab) {
    for line in [
        "once run a -- once run a -- true",
        "once run b -- once run c -- once run b --wait 1h -- true",
        "once lock a -- once lock a -- true",
        "once lock b -- once run d -- once lock b -- true",
    ] {
        let refused = lab.script(line);
        let stderr = &refused.err;
        assert!(stderr.contains("would deadlock"), "{line}: {refused:?}");
        refused.expect(64);
    }
    for line in [
        "once run e -- once run e --no-wait -- true",
        "once lock e -- once lock e --no-wait -- true",
    ] {
        lab.script(line).expect(75);
    }
    lab.script("once lock f -- once run f -- once lock g -- once run g -- true")
        .expect(0);
}

#[apply(test_case!)]
fn nested_self_deadlock_is_refused_in_local_mode() {
    nest(&Lab::new());
}

#[apply(test_case!)]
fn nested_self_deadlock_is_refused_in_a_cluster() {
    let cluster = Cluster::start();
    let lab = &cluster.lab;
    // The inner one needs the ticket, too.
    let ticket = lab.ticket.as_ref().unwrap().display();
    let path = lab.path("bin/once");
    lab.script("rm bin/once").expect(0);
    let text = format!(
        "#!/bin/sh\nONCE_TICKET_FILE={ticket} exec {} \"$@\"\n",
        env!("CARGO_BIN_EXE_once")
    );
    lab.stub("once", &text);
    assert!(path.exists());
    nest(lab);
}

#[apply(test_case!)]
fn nested_once_is_refused_if_it_would_leave_the_cluster() {
    let voter = Voter::start(":", "");
    let mut local = voter.lab.clone();
    local.ticket = None;
    for (lab, line, is_refused) in [
        (&voter.lab, "lock a -- once run a --quiet -- true", true),
        (&voter.lab, "run b -- once cell seed 1", true),
        (
            &voter.lab,
            "run c --pass-ticket -- once lock c -- once list",
            true,
        ),
        (
            &voter.lab,
            "lock d --pass-ticket -- once run d -- true",
            false,
        ),
        (
            &voter.lab,
            "lock e -- once --ticket-file ticket list",
            false,
        ),
        (
            &voter.lab,
            "lock f -- env -u ONCE_OUTER_CLUSTER once list",
            false,
        ),
        (&voter.lab, "lock h -- once exempt -- once list", false),
        (&local, "lock g -- once run g -- true", false),
    ] {
        let output = lab.script(&format!("once {line}"));
        assert_eq!(
            output.err.contains("--pass-ticket"),
            is_refused,
            "{line}: {output:?}"
        );
        output.expect(if is_refused { 64 } else { 0 });
    }
}

#[apply(test_case!)]
fn once_in_the_command_of_a_job_is_refused_without_a_ticket() {
    let voter = Voter::start(":", "--jobs default --allow-commands");
    let script = format!(
        "ONCE_STATE_DIR=inner {} list 2> out",
        env!("CARGO_BIN_EXE_once")
    );
    let job = json!({"schedule": "* * * * * *", "isRecurring": false,
            "type": "AT_MOST_ONCE", "command": ["sh", "-c", script]});
    std::fs::write(voter.lab.path("job.json"), job.to_string()).unwrap();
    voter.lab.once("jobs apply -f job.json").expect(0);
    until("it is refused", || {
        voter.lab.lines("out").concat().contains("has no ticket")
    });
}
