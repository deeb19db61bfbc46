//! A renamed job file does not create a second job that does the same work.

use serde_json::Value;

use super::files::job;
use crate::support::once::Lab;
use crate::voter::Voter;

fn names(lab: &Lab) -> Vec<Value> {
    let jobs = lab.json("jobs list --json");
    let jobs = jobs.as_array().unwrap().iter();
    jobs.map(|job| job["name"].clone()).collect()
}

/// Applies `jobs/charge.json`, and renames the file to `jobs/bill.json`.
fn apply_and_rename() -> (Voter, Value) {
    let voter = Voter::start("mkdir jobs", "");
    let lab = &voter.lab;
    let mut job = job("@monthly");
    job["headers"]["Authorization"] = "shop-1".into();

    lab.write_private("jobs/charge.json", &job.to_string());
    lab.once("jobs apply -f jobs").expect(0);
    std::fs::rename(lab.path("jobs/charge.json"), lab.path("jobs/bill.json")).unwrap();
    (voter, job)
}

#[apply(test_case!)]
fn renamed_file_is_refused_unless_its_old_job_is_pruned() {
    let (voter, _) = apply_and_rename();
    let lab = &voter.lab;
    lab.write_private("invalid.json", "{}");

    for line in [
        "jobs apply -f jobs",
        "jobs create -f jobs/bill.json",
        "jobs apply -f jobs invalid.json --prune",
    ] {
        let refused = lab.once(line);
        for way in ["--prune", r#""name": "charge""#, r#""name": "bill""#] {
            assert!(refused.err.contains(way), "{line}: {refused:?}");
        }
        refused.expect(64);
        assert_eq!(names(lab), ["charge"]);
    }

    let pruned = lab.once("jobs apply -f jobs --prune").expect(0);
    assert_eq!(pruned, "job bill created\njob charge deleted\n");
}

#[apply(test_case!)]
fn renamed_file_is_refused_if_a_later_file_cancels_the_pruning() {
    let (voter, _) = apply_and_rename();
    let lab = &voter.lab;

    // The file is valid, and only its job is refused.
    let mut refused_job = job("@weekly");
    refused_job
        .as_object_mut()
        .unwrap()
        .remove("isRecurring")
        .unwrap();
    lab.write_private("jobs/later.json", &refused_job.to_string());

    let refused = lab.once("jobs apply -f jobs --prune");
    assert!(refused.err.contains("would run twice"), "{refused:?}");
    refused.expect(64);
    assert_eq!(names(lab), ["charge"]);
}

#[apply(test_case!)]
fn name_keeps_the_old_job_or_adds_a_second_one() {
    let (voter, mut job) = apply_and_rename();

    for (name, result) in [("charge", "unchanged"), ("bill", "created")] {
        job["name"] = name.into();
        voter.lab.write_private("jobs/bill.json", &job.to_string());
        let applied = voter.lab.once("jobs apply -f jobs").expect(0);
        assert_eq!(applied, format!("job {name} {result}\n"));
    }
}

#[apply(test_case!)]
fn job_with_other_work_or_beside_its_original_is_created() {
    let (voter, job) = apply_and_rename();
    let lab = &voter.lab;

    for (name, from, to) in [
        ("schedule", "@monthly", "@weekly"),
        ("header", "shop-1", "shop-2"),
        ("zone", r#""type""#, r#""timezone":"Asia/Tokyo","type""#),
    ] {
        lab.write_private(&format!("{name}.json"), &job.to_string().replace(from, to));
        lab.once(&format!("jobs apply -f {name}.json")).expect(0);
    }

    lab.write_private("jobs/charge.json", &job.to_string());
    let applied = lab.once("jobs apply -f jobs").expect(0);
    assert_eq!(applied, "job bill created\njob charge unchanged\n");
}

#[apply(test_case!)]
fn prune_does_not_excuse_the_copy_of_a_job_without_a_name() {
    let voter = Voter::start(":", "");
    let lab = &voter.lab;
    lab.write_private("bill.json", &job("@monthly").to_string());
    let id = lab.script("once jobs create -f - < bill.json").expect(0);

    let refused = lab.once("jobs apply -f bill.json --prune");
    let delete = format!("jobs delete {}", id.trim());
    assert!(refused.err.contains(&delete), "{refused:?}");
    refused.expect(64);

    lab.once(&delete).expect(0);
    lab.once("jobs apply -f bill.json").expect(0);
}
