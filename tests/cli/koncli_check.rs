//! `koncli once check` exits only with an answer, because scripts take a failure for "no".

use crate::support::wait::until;
use crate::voter::Voter;

/// Runs the line of koncli's manual after `setup`, and calls `repair` when the check is retrying.
fn assert_migration_is_skipped(voter: &mut Voter, setup: &str, repair: impl FnOnce(&mut Voter)) {
    let lab = voter.lab.clone();
    let line = format!(
        "{setup}; if ! koncli once check a 2> errors | grep -q 'has been executed'; then \
         echo migrated; fi"
    );

    std::thread::scope(|scope| {
        let script = scope.spawn(|| lab.script(&line));
        until("the check retries or ends", || {
            script.is_finished() || lab.lines("errors").concat().contains("Retrying")
        });

        repair(voter);
        assert_eq!(script.join().unwrap().expect(0), "");
    });
}

fn voter_with_finished_task() -> Voter {
    let voter = Voter::start(":", "");
    voter.lab.once("run a -- true").expect(0);
    voter
}

#[apply(test_case!)]
fn check_outlasts_an_outage() {
    let mut voter = voter_with_finished_task();
    voter.kill();
    assert_migration_is_skipped(&mut voter, ":", |voter| voter.start_again());
}

#[apply(test_case!)]
fn check_waits_for_a_usable_ticket() {
    let mut voter = voter_with_finished_task();
    assert_migration_is_skipped(&mut voter, "mv ticket away", |voter| {
        voter.lab.script("mv away ticket").expect(0);
    });
}

#[apply(test_case!)]
fn check_refuses_an_invalid_name() {
    let voter = voter_with_finished_task();
    let check = voter.lab.script("timeout 20 koncli once check ''");
    check.expect(64);
}

#[apply(test_case!)]
fn check_gives_up_only_on_request() {
    let mut voter = voter_with_finished_task();
    let lab = voter.lab.clone();
    lab.script("ONCE_TICKET_FILE= koncli once check a --answer-within 1s")
        .expect(64);

    voter.kill();
    lab.script("koncli once check a --answer-within 1s")
        .expect(69);
    lab.script("ONCE_ANSWER_WITHIN=1s timeout 5 koncli once check a")
        .expect(124);
}
