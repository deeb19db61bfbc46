//! What only a terminal shows: progress bars, and tables that fit. A pipe gets neither.

use serde_json::json;

use crate::supervision::terminal::on_terminal;
use crate::support::once::{Lab, ended};
use crate::support::wait::until;
use crate::voter::Voter;

const ERASE_LINE: &str = "\x1b[2K";

/// Runs a shell line on a terminal of this width, and returns all that it wrote.
fn shown(lab: &Lab, columns: usize, line: &str) -> String {
    let setup = format!("export TERM=xterm; unset NO_COLOR; stty cols {columns} rows 24");
    let mut terminal = on_terminal(lab, &format!("{setup}; {line}"));
    let _keyboard = terminal.stdin.take();
    ended(terminal).expect(0).replace('\r', "")
}

/// Asserts that a bar has shown each of `steps`, and returns what stays on the screen after it.
#[track_caller]
fn after_bar<'a>(output: &'a str, steps: &[&str]) -> &'a str {
    let (bar, rest) = output.rsplit_once(ERASE_LINE).expect(output);
    for step in steps {
        assert!(bar.contains(step), "no {step:?} in {output:?}");
    }
    rest
}

fn headings(table: &str) -> Vec<&str> {
    table.lines().next().unwrap().split_whitespace().collect()
}

#[track_caller]
fn assert_fits(text: &str, columns: usize) {
    let is_fitting = |line: &str| line.chars().count() <= columns;
    assert!(text.lines().all(is_fitting), "{text}");
}

#[apply(test_case!)]
fn backup_restore_and_inspect_show_a_bar_and_erase_it() {
    let mut voter = Voter::start(":", "");
    voter.lab.once("cell seed 1").expect(0);
    let saved = shown(&voter.lab, 80, "once backup saved");
    let summary = after_bar(&saved, &["saving: ", "verifying [", " left"]);
    assert!(summary.starts_with("saved: cluster"), "{saved:?}");

    voter.kill();
    let lab = &voter.lab;
    let stopped = shown(lab, 80, "once backup --data-dir data stopped");
    assert!(after_bar(&stopped, &["saving: ", "verifying ["]).contains("saved: cluster"));

    let restored = shown(lab, 80, "once restore saved --data-dir new");
    let summary = after_bar(&restored, &["verifying [", "restoring ["]);
    assert!(summary.starts_with("restored: cluster"), "{restored:?}");

    let inspected = shown(lab, 80, "once inspect saved stopped");
    let report = after_bar(
        &inspected,
        &["reading stopped (2 of 2)", "processing entries ["],
    );
    assert_eq!(report, lab.once("inspect saved stopped").expect(0));
}

#[apply(test_case!)]
fn pipes_json_and_dumb_terminals_get_no_bar() {
    let voter = Voter::start(":", "");
    for line in [
        "once backup saved 2>&1 | cat",
        "once backup saved --json",
        "TERM=dumb once backup saved",
    ] {
        let output = shown(&voter.lab, 80, line);
        let is_one_plain_line = output.lines().count() == 1 && !output.contains('\x1b');
        assert!(is_one_plain_line, "{line}: {output:?}");
    }

    let notes = shown(&voter.lab, 80, "once inspect saved 2>&1 >/dev/null | cat");
    assert!(
        notes.starts_with("once: reading saved (1 of 1)\n"),
        "{notes:?}"
    );
}

#[apply(test_case!)]
fn lines_that_are_printed_under_a_bar_stay_whole() {
    let voter = Voter::start(":", "");
    voter.lab.once("cell seed 1").expect(0);
    voter.lab.once("backup saved").expect(0);

    let entries = voter.lab.once("inspect --entries saved").expect(0);
    let output = shown(&voter.lab, 80, "once inspect --entries saved");
    assert!(
        output.contains(&format!("{ERASE_LINE}{entries}")),
        "{output:?}"
    );
}

fn lab_with_a_long_failure() -> Lab {
    let lab = Lab::new();
    let failure = "the database refused the connection, because it has too many clients already";
    let claim = "once claim migrate-orders-v42 --as web-7d9f8b6c5-x2k4j";
    let finish = format!("once finish migrate-orders-v42 --claim $({claim}) --failed '{failure}'");
    lab.script(&finish).expect(0);
    lab
}

#[apply(test_case!)]
fn task_table_fits_the_terminal_with_ages_and_colors() {
    let lab = lab_with_a_long_failure();

    let narrow = shown(&lab, 80, "NO_COLOR=1 once list");
    assert_fits(&narrow, 80);
    assert_eq!(headings(&narrow), ["NAME", "STATE", "STARTED", "OUTCOME"]);
    for part in ["migrate-orders-v42", " ago ", "already"] {
        assert!(narrow.contains(part), "{narrow}");
    }

    let wide = shown(&lab, 120, "NO_COLOR=1 once list");
    assert_fits(&wide, 120);
    assert!(wide.contains("web-7d9f8b6c5-x2k4j"), "{wide}");

    assert!(shown(&lab, 80, "once list").contains("\x1b[31mfailed\x1b[0m"));
}

#[apply(test_case!)]
fn pipe_and_wide_output_have_every_column_and_exact_times() {
    let lab = lab_with_a_long_failure();
    let for_cron = lab.once("list").expect(0);
    assert_eq!(
        (for_cron.lines().count(), headings(&for_cron).len()),
        (2, 7)
    );
    assert!(for_cron.contains("Z   "), "{for_cron}");

    assert_eq!(shown(&lab, 40, "once list | cat"), for_cron);
    assert_eq!(
        shown(&lab, 40, "NO_COLOR=1 once list -o wide"),
        lab.once("list -o wide").expect(0)
    );
}

#[apply(test_case!)]
fn apply_shows_a_bar_and_erases_it() {
    let voter = Voter::start(":", "");
    let task = "apiVersion: konductor.io/v1\nkind: Once\nmetadata:\n  name: a\n";
    std::fs::write(voter.lab.path("once.yaml"), task).unwrap();

    let output = shown(&voter.lab, 80, "once apply -f once.yaml");
    let result = after_bar(&output, &["checking [", "applying ["]);
    assert_eq!(result, "once a created\n");

    let job = json!({"schedule": "0 0 3 1 1 *", "isRecurring": true, "type": "AT_MOST_ONCE",
        "api": "https://example.com/report"});
    std::fs::write(voter.lab.path("report.json"), job.to_string()).unwrap();
    let output = shown(&voter.lab, 80, "once jobs apply -f report.json");
    assert_eq!(after_bar(&output, &["applying [", "report created\n"]), "");
}

#[apply(test_case!)]
fn job_tables_fit_the_terminal_and_keep_the_error() {
    let voter = Voter::with_http("--jobs default --allow-commands");
    let lab = &voter.lab;
    let script = "echo the mail server of the billing department does not respond; exit 1";
    let job = json!({"name": "monthly-invoices", "schedule": "0 0 3 1 1 *", "isRecurring": true,
        "timezone": "Europe/Berlin", "type": "AT_MOST_ONCE", "command": ["sh", "-c", script]});
    voter.create(&job).expect(201);
    lab.once("jobs run-now monthly-invoices").expect(0);
    until("the job fails", || {
        lab.once("jobs list").out.contains("FAILED")
    });

    let list = shown(lab, 80, "NO_COLOR=1 once jobs list");
    assert_fits(&list, 80);
    assert!(list.contains("  in ") && !list.contains("ACTION"), "{list}");
    let history = shown(lab, 80, "NO_COLOR=1 once jobs history monthly-invoices");
    assert_fits(&history, 80);
    assert!(
        history.contains(" ago ") && history.contains("respond"),
        "{history}"
    );
    assert!(shown(lab, 80, "once jobs list").contains("\x1b[31mFAILED\x1b[0m"));

    let piped = shown(lab, 80, "once jobs list | cat");
    assert!(
        piped.contains("03:00:00") && piped.contains(script),
        "{piped}"
    );
}
