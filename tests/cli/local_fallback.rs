//! `once` warns when it uses local state although the user probably means a cluster.

use crate::support::once::{Lab, kill};
use crate::support::ports::free_addr;
use crate::support::wait::until;

#[apply(test_case!)]
fn empty_ticket_setting_is_named_and_the_command_still_runs() {
    let lab = Lab::new();
    for (setting, script) in [
        ("ONCE_TICKET", "ONCE_TICKET= once"),
        ("ONCE_TICKET_FILE", "ONCE_TICKET_FILE= once"),
        ("--ticket-file", "once --ticket-file ''"),
    ] {
        let ran = lab.script(&format!("{script} lock a --quiet -- echo ran"));
        assert!(ran.err.contains(&format!("{setting} is empty")), "{ran:?}");
        assert_eq!(ran.expect(0), "ran\n");
    }
    assert_eq!(lab.once("cell seed 7").err, "");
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
