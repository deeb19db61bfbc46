//! `koncli once check` exits only with an answer, because scripts take a failure for "no".

use crate::support::once::Lab;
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
fn check_with_a_timeout_outlasts_a_missing_ticket() {
    let mut voter = voter_with_finished_task();
    let setup = "mv ticket away; koncli() { command koncli \"$@\" --timeout 1ms; }";
    assert_migration_is_skipped(&mut voter, setup, |voter| {
        voter.lab.script("mv away ticket").expect(0);
    });
}

#[apply(test_case!)]
fn check_prints_its_sentence_with_the_options_of_konductor() {
    let lab = Lab::new();
    lab.once("run a -- true").expect(0);

    for line in [
        "once check a --timeout 10s",
        "once check a -o json",
        "once check --output=text a --log-level debug",
        "once --kubeconfig config check a",
        "-ojson --log-level error --kubeconfig config once check a",
    ] {
        let checked = lab.script(&format!("koncli {line}"));
        assert!(checked.err.contains("has no effect"), "{line}: {checked:?}");
        assert_eq!(checked.expect(0), "once a has been executed\n", "{line}");
    }
}

#[apply(test_case!)]
fn other_subcommands_refuse_the_options_of_konductor() {
    let lab = Lab::new();
    lab.once("run check -- true").expect(0);

    for line in [
        "--kubeconfig staging once delete check",
        "once delete check --kubeconfig staging",
    ] {
        lab.script(&format!("koncli {line}")).expect(64);
    }
    assert_eq!(
        lab.script("koncli once list -o name").expect(0),
        "once/check\n"
    );
}

#[apply(test_case!)]
fn check_waits_after_a_usage_error_until_its_reader_is_gone() {
    for line in [
        "koncli once check a --unknown",
        "koncli --unknown once check a",
        "koncli -n list once check a --unknown",
        "koncli once -n check a",
        "koncli once check",
        "koncli once check ''",
        "ONCE_ANSWER_WITHIN=soon koncli once check a",
    ] {
        // The reader leaves once the check has either exited or announced its wait.
        let script = format!(
            "({line} 2> errors; echo $? > code) | {{
                until [ -e code ] || grep -qs waiting errors; do sleep 0.01; done
                [ -e code ] || echo waits
            }}
            cat code"
        );
        assert_eq!(
            Lab::new().script(&script).expect(0),
            "waits\n64\n",
            "{line}"
        );
    }
}

#[apply(test_case!)]
fn only_a_negative_answer_names_once_run() {
    let lab = Lab::new();
    let pending = lab.script("koncli once check a -n shop");
    assert!(
        pending.err.contains("`once -n shop run a -- "),
        "{pending:?}"
    );
    assert!(!pending.err.contains("been executed"), "{pending:?}");
    assert_eq!(pending.expect(0), "once a has not been executed\n");

    lab.once("-n shop run a -- true").expect(0);
    assert_eq!(lab.script("koncli once check a -n shop").err, "");
}

#[apply(test_case!)]
fn check_gives_up_only_on_request() {
    let mut voter = voter_with_finished_task();
    let lab = voter.lab.clone();
    lab.script("ONCE_TICKET_FILE= koncli once check a --answer-within 1s")
        .expect(64);
    lab.script("koncli once check '' --answer-within 1s")
        .expect(64);

    voter.kill();
    lab.script("koncli once check a --answer-within 1s")
        .expect(69);
    lab.script("ONCE_ANSWER_WITHIN=1s timeout 5 koncli once check a")
        .expect(124);
}
