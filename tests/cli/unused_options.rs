//! An option or environment variable that has no effect is reported, and changes no exit code.

use super::voter::Voter;
use crate::support::once::Lab;

/// Each line has a script, `=>`, and the settings that it must report.
#[track_caller]
fn check(lab: &Lab, cases: &str) {
    for case in cases.lines() {
        let (script, expected) = case.split_once("=>").unwrap();
        let output = lab.script(script);
        let notes = output.err.lines().filter_map(|line| {
            let (start, _) = line.split_once(" has no effect")?;
            start.rsplit([' ', '"']).next()
        });
        let notes = notes.collect::<Vec<_>>().join(" ");
        assert_eq!(
            (output.code, &*notes),
            (Some(0), expected.trim()),
            "{script}: {output:?}"
        );
    }
}

#[apply(test_case!)]
fn settings_without_effect_in_local_mode_are_reported() {
    let cases = "\
once run a -n shop --as web --pass-ticket --ttl 1h -- true =>
once run b --quiet --answer-within 5s --pass-ticket -- true => --answer-within --pass-ticket
once lock a --ttl 5s -- true => --ttl
once lock a -- true =>
once cell -n prod key value => --namespace
ONCE_NAMESPACE=prod once cell key => ONCE_NAMESPACE
ONCE_NAMESPACE= once cell key =>
once --as web list => --as
once list --json -o yaml => --json
once list --json -o json =>
once create c --as web --ttl 1h =>
once claim c --ttl 2h => --ttl
once claim d --ttl 2h =>
once secret -n shop --ticket-file none --json => --ticket-file --namespace --json
ONCE_TICKET_FILE=none once secret =>
ONCE_TICKET_FILE=none once secret -v => ONCE_TICKET_FILE
once completions bash --as web => --as
once secret --out secret && ONCE_SECRET=other once ticket --secret-file secret => ONCE_SECRET
once ticket --secret-file secret -n shop =>
once apiservice --secret-file secret --other-secret-file secret => --other-secret-file
koncli once check a --as web => --as
once get b -o yaml | once apply -n shop -f - => shop";
    check(&Lab::new(), cases);
}

#[apply(test_case!)]
fn settings_without_effect_in_a_cluster_are_reported() {
    let voter = Voter::start(":", "");
    let cases = "\
once run a --as web --answer-within 1m --pass-ticket -- true =>
once lock a --ttl 5s -- true =>
once cell -n prod key value => --namespace
once cells -n prod => --namespace
once cells get key --raw --json => --json
once reset a --as web => --as
once jobs list -n shop --as web => --as
once backup -n shop saved => --namespace
once members -n shop => --namespace
ONCE_TICKET=other once list => ONCE_TICKET
ONCE_TICKET=other once list --ticket-file ticket =>";
    check(&voter.lab, cases);
}

#[apply(test_case!)]
fn voter_reports_the_settings_of_workers_if_it_runs_no_jobs() {
    let reported = |more: &str| {
        let setup = "export ONCE_ON_FAILURE=http://127.0.0.1:9/; exec 2> log";
        let log = Voter::start(setup, more).lab.lines("log");
        let notes = log
            .iter()
            .filter_map(|line| line.split_once(" has no effect"));
        notes
            .map(|(start, _)| start.replace("once: ", ""))
            .collect::<Vec<_>>()
    };
    assert_eq!(
        reported("--drain 5s -n shop"),
        ["ONCE_ON_FAILURE", "--namespace"]
    );
    assert_eq!(reported("--drain 5s --jobs shop -n shop"), [""; 0]);
}
