//! Job files as editors save them, and schedules in the syntax of other tools.

use serde_json::{Value, json};

use crate::support::output::Finished;
use crate::voter::Voter;

/// Starts a voter without a worker, so that no job ever runs.
fn voter() -> Voter {
    Voter::start(":", "")
}

pub(super) fn job(schedule: &str) -> Value {
    let api = "http://127.0.0.1:9/";
    json!({"schedule": schedule, "type": "AT_MOST_ONCE", "isRecurring": true, "api": api})
}

/// Applies one job, which is called `x`.
fn apply(voter: &Voter, job: &Value) -> Finished {
    std::fs::write(voter.lab.path("x.json"), job.to_string()).unwrap();
    voter.lab.once("jobs apply -f x.json")
}

#[apply(test_case!)]
fn valid_files_of_a_directory_are_applied_and_each_invalid_one_is_named() {
    let voter = voter();
    let dir = voter.lab.path("jobs");
    std::fs::create_dir(&dir).unwrap();
    let write = |name: &str, text: &[u8]| std::fs::write(dir.join(name), text).unwrap();
    let good = job("@yearly").to_string();
    write("good.json", good.as_bytes());
    // macOS leaves such files on shares.
    write("._good.json", b"\0\x05\x16\x07Mac OS X");
    write("wrong.json", job("0 0 25 * * *").to_string().as_bytes());
    write("cut.json", &good.as_bytes()[..20]);
    write("large.json", &[b' '; 70_000]);
    let mut named = job("@yearly");
    named["name"] = "twice".into();
    write("one.json", named.to_string().as_bytes());
    write("other.json", named.to_string().as_bytes());
    let applied = voter.lab.once("jobs apply -f jobs");
    for (file, reason) in [
        ("wrong", "schedule:"),
        ("cut", "invalid JSON"),
        ("large", "64 KiB"),
        ("one", "another file also defines the job \"twice\""),
        ("other", "another file also defines the job \"twice\""),
    ] {
        let prefix = format!("jobs/{file}.json: ");
        let line = applied.err.lines().find(|line| line.contains(&prefix));
        let line = line.unwrap_or_else(|| panic!("{file}: {}", applied.err));
        assert!(line.contains(reason), "{reason}: {line}");
    }
    assert!(!applied.err.contains("._good"), "{}", applied.err);
    assert_eq!(applied.expect(64), "job good created\n");
}

#[apply(test_case!)]
fn yaml_files_and_extensions_in_capitals_are_applied() {
    let voter = voter();
    let lab = &voter.lab;
    let yaml = "schedule: '@yearly'\ntype: AT_MOST_ONCE\nisRecurring: true\n\
                api: http://127.0.0.1:9/\nbody: {country: NO}\n";
    std::fs::create_dir(lab.path("jobs")).unwrap();
    lab.write_private("jobs/a.JSON", &job("@yearly").to_string());
    lab.write_private("jobs/b.yaml", yaml);
    lab.write_private("jobs/c.YML", yaml);
    lab.write_private("jobs/two.yaml", &format!("{yaml}---\n{yaml}"));

    let applied = lab.once("jobs apply -f jobs");
    assert!(applied.err.contains("two.yaml: invalid"), "{applied:?}");
    let created = "job a created\njob b created\njob c created\n";
    assert_eq!(applied.expect(64), created);
    assert_eq!(lab.json("jobs get b")["body"], r#"{"country":"NO"}"#);
}

#[apply(test_case!)]
fn yaml_number_is_sent_as_written_or_refused() {
    let voter = voter();
    let lab = &voter.lab;
    let apply = |value: &str| {
        let job = "schedule: '@yearly'\ntype: AT_MOST_ONCE\nisRecurring: true\n\
                   api: http://127.0.0.1:9/";
        lab.write_private("a.yaml", &format!("{job}\nbody: {{a: [{value}]}}\n---\n"));
        lab.once("jobs apply -f a.yaml")
    };

    let aliased = "{&key 3.10: a}, *key";
    for value in ["01234", "1.10", "1.10, 1.1", "12345e67", "0x1F", aliased] {
        let refused = apply(value);
        assert!(refused.err.contains("in line 5"), "{value}: {refused:?}");
        assert!(refused.err.contains("in quotes"), "{value}: {refused:?}");
        refused.expect(64);
    }

    apply("'01234', 1.5, '1.50', !!str 1.50, -7, 'é', {01: jan}").expect(0);
    let body = r#"{"a":["01234",1.5,"1.50","1.50",-7,"é",{"01":"jan"}]}"#;
    assert_eq!(lab.json("jobs get a")["body"], body);
}

#[apply(test_case!)]
fn prune_deletes_named_jobs_without_a_file_unless_a_file_is_invalid() {
    let voter = voter();
    let lab = &voter.lab;
    for (name, schedule) in [
        ("old", "@yearly"),
        ("new", "@monthly"),
        ("wrong", "0 0 25 * * *"),
    ] {
        std::fs::write(lab.path(&format!("{name}.json")), job(schedule).to_string()).unwrap();
    }
    lab.once("jobs apply -f old.json").expect(0);
    let names = || {
        let all = lab.json("jobs list --json");
        let all = all.as_array().unwrap().iter();
        let names = all.map(|job| job["name"].as_str().unwrap().to_owned());
        names.collect::<Vec<_>>()
    };
    lab.once("jobs apply -f new.json wrong.json --prune")
        .expect(64);
    assert_eq!(names(), ["old", "new"]);
    let pruned = lab.once("jobs apply -f new.json --prune").expect(0);
    assert_eq!(pruned, "job new unchanged\njob old deleted\n");
    assert_eq!(names(), ["new"]);
}

#[apply(test_case!)]
fn file_with_a_byte_order_mark_is_read() {
    let voter = voter();
    let text = job("@yearly").to_string();
    let marked = format!("\u{feff}{text}\r\n");
    let wide = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (name, bytes) in [
        ("notepad", marked.clone().into_bytes()),
        ("powershell", wide),
    ] {
        std::fs::write(voter.lab.path(&format!("{name}.json")), bytes).unwrap();
        let applied = voter.lab.once(&format!("jobs apply -f {name}.json"));
        assert_eq!(applied.expect(0), format!("job {name} created\n"));
        voter.lab.once(&format!("jobs delete {name}")).expect(0);
    }
}

#[apply(test_case!)]
fn apply_prints_weekdays_and_warns_that_a_job_is_paused() {
    let voter = voter();
    let applied = apply(&voter, &job("0 0 9 * * TUE"));
    assert_eq!(applied.err.matches("Tue 2").count(), 5, "{applied:?}");
    assert!(!applied.err.contains("paused"), "{applied:?}");
    voter.lab.once("jobs pause x").expect(0);
    let applied = apply(&voter, &job("0 0 10 * * TUE"));
    assert!(applied.err.contains("job x is paused"), "{applied:?}");
    assert_eq!(applied.expect(0), "job x changed\n");
}

#[apply(test_case!)]
fn schedule_that_other_tools_read_differently_is_refused_or_explained() {
    let voter = voter();
    for (schedule, advice) in [
        ("0 9 */100,1-7 * MON", "MON#1"),
        ("0 */90 * * * *", "@every 90m"),
    ] {
        let refused = apply(&voter, &job(schedule));
        assert!(refused.err.contains(advice), "{refused:?}");
        refused.expect(64);
    }
    let explained = apply(&voter, &job("0 0 9 13 * FRI"));
    assert!(explained.err.contains("write +FRI"), "{explained:?}");
    explained.expect(0);
}

#[apply(test_case!)]
fn job_output_escapes_control_characters_and_stays_valid_json() {
    let voter = voter();
    let mut job = job("@yearly");
    let text = "a\u{200f}\u{202e}\u{2028}\u{85}\u{7f}b";
    job["description"] = text.into();
    apply(&voter, &job).expect(0);
    for line in ["jobs get x", "jobs get x --json"] {
        let shown = voter.lab.once(line).expect(0);
        assert!(!shown.contains(['\u{200f}', '\u{202e}']), "{shown}");
        let shown: Value = serde_json::from_str(&shown).unwrap();
        assert_eq!(shown["description"], text);
    }
}

#[apply(test_case!)]
fn javascript_timestamp_is_accepted() {
    let voter = voter();
    let mut job = job("2099-01-01T09:00:00.000Z");
    job["isRecurring"] = false.into();
    let applied = apply(&voter, &job);
    assert!(
        applied.err.contains("Thu 2099-01-01T09:00:00 UTC"),
        "{applied:?}"
    );
    assert_eq!(applied.expect(0), "job x created\n");
    assert_eq!(apply(&voter, &job).expect(0), "job x unchanged\n");
}

#[apply(test_case!)]
fn many_files_are_reported_and_created_in_their_order() {
    let voter = voter();
    let lab = &voter.lab;
    std::fs::create_dir(lab.path("jobs")).unwrap();
    let write = |number: usize, schedule: &str| {
        lab.write_private(&format!("jobs/j{number}.json"), &job(schedule).to_string());
    };
    let report = |result_of: fn(usize) -> &'static str| -> String {
        let lines = (10..80).map(|number| format!("job j{number} {}\n", result_of(number)));
        lines.collect()
    };

    (10..80).for_each(|number| write(number, "@yearly"));
    let created = lab.once("jobs apply -f jobs").expect(0);
    assert_eq!(created, report(|_| "created"));
    let by_id = lab.json("jobs list --json");
    let by_id = by_id.as_array().unwrap();
    assert!(by_id.is_sorted_by_key(|job| job["name"].to_string()));

    write(50, "@monthly");
    let applied = lab.once("jobs apply -f jobs").expect(0);
    let result_of = |number| if number == 50 { "changed" } else { "unchanged" };
    assert_eq!(applied, report(result_of));
}
