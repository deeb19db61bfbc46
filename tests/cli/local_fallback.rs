//! `once` refuses local state if a cluster is named, and warns if one is probably meant.

use crate::support::once::{Lab, kill};
use crate::support::ports::free_addr;
use crate::support::wait::until;

#[apply(test_case!)]
fn empty_ticket_setting_is_refused_until_it_is_removed() {
    let lab = Lab::new();
    for (setting, once) in [
        ("ONCE_TICKET", "ONCE_TICKET= once"),
        ("ONCE_TICKET_FILE", "ONCE_TICKET_FILE= once"),
        ("--ticket-file", "once --ticket-file ''"),
    ] {
        for line in [
            "run a --quiet -- echo ran",
            "lock a -- echo ran",
            "cell seed 7",
            "check a",
            "jobs list",
        ] {
            let refused = lab.script(&format!("{once} {line}"));
            let cause = format!("{setting} is empty");
            assert!(refused.err.contains(&cause), "{line}: {refused:?}");
            assert_eq!(refused.expect(64), "");
        }
    }

    assert_eq!(lab.once("run a -- echo ran").expect(0), "ran\n");
}

#[apply(test_case!)]
fn other_variable_that_names_a_cluster_is_refused_without_a_ticket() {
    let lab = Lab::new();
    let voters = "a=127.0.0.1:1,b=127.0.0.1:2,c=127.0.0.1:3";
    for (variable, value) in [
        ("ONCE_VOTERS", voters),
        ("RAFT_ONCE_VOTERS", voters),
        ("RAFT_ONCE_TICKET_FILE", "ticket"),
    ] {
        let refused = lab.script(&format!("{variable}={value} once run a -- echo ran"));
        let remedy = format!("unset {variable} ");
        assert!(refused.err.contains(&remedy), "{refused:?}");
        assert_eq!(refused.expect(64), "");
    }
}

#[apply(test_case!)]
fn own_voter_is_named_only_while_it_runs() {
    let lab = Lab::new();
    let voter = lab.start_line(&format!("serve --voters a={}", free_addr()));
    let warning = until("the warning", || {
        let local = lab.once("cell seed local");
        assert_eq!((local.code, &*local.out), (Some(0), "local"));
        Some(local.err).filter(|err| err.contains("not your running voter"))
    });
    let ticket = lab.path("state/serve.ticket");
    let advice = format!("--ticket-file {}", ticket.display());
    assert!(warning.contains(&advice), "{warning}");
    let on_voter = lab.once(&format!("{advice} cell seed shared"));
    assert!(!on_voter.err.contains("local state"), "{on_voter:?}");
    assert_eq!(on_voter.expect(0), "shared");
    kill(voter);
    assert_eq!(lab.once("cell seed").err, "");
}
