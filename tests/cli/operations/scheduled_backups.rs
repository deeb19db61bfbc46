//! The script in the CronJob of `examples/deploy/backup.yaml`, and the manual's drill. The systemd
//! timer is tested in `tests/system/platforms`.

use std::fs;

use serde_json::Value;

use crate::manual;
use crate::support::output::Finished;
use crate::support::ports::free_addr;
use crate::voter::Voter;

fn run_cron_job(voter: &Voter) -> Finished {
    run_cron_job_with_upload(voter, "true")
}

/// Runs the CronJob's command with its environment, except for the paths and the voters.
fn run_cron_job_with_upload(voter: &Voter, upload: &str) -> Finished {
    let manifest = manual::text("examples/deploy/backup.yaml");
    let (_claim, cron_job) = manifest.split_once("\n---\n").unwrap();
    let cron_job: Value = serde_saphyr::from_str(cron_job).unwrap();
    let container = &cron_job["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"][0];
    let text = |value: &Value| value.as_str().unwrap().to_owned();

    let mut script = String::from("unset ONCE_TICKET_FILE\n");
    for variable in container["env"].as_array().unwrap() {
        let (name, value) = (text(&variable["name"]), text(&variable["value"]));
        script += &format!("export {name}={value}\n");
    }
    let voters = voter.voters.trim_start_matches("--voters ");
    script += &format!("ONCE_VOTERS={voters} ONCE_SECRET_FILE=$PWD/secret\n");

    let [shell, options, code] = [0, 1, 2].map(|at| text(&container["command"][at]));
    let code = code.replace("cd /backups", "cd backups");
    let code = code.replace("# Encrypt and upload", &format!("{upload} #"));
    fs::write(voter.lab.path("code"), code).unwrap();
    fs::create_dir_all(voter.lab.path("backups")).unwrap();
    script += &format!("{shell} {options} \"$(cat code)\"");
    voter.lab.script(&script)
}

fn add_older_backups(voter: &Voter, days: u32) {
    fs::create_dir_all(voter.lab.path("backups")).unwrap();
    for day in 1..=days {
        let name = format!("backups/orders-2001010{day}-030000.backup");
        fs::write(voter.lab.path(&name), "").unwrap();
    }
}

fn files(voter: &Voter) -> Vec<String> {
    let listed = voter.lab.script("ls backups").expect(0);
    listed.lines().map(Into::into).collect()
}

#[apply(test_case!)]
fn cron_job_keeps_seven_backups_and_removes_none_when_it_fails() {
    let voter = Voter::start(":", "");
    add_older_backups(&voter, 7);
    let before = files(&voter);

    // A run that was killed has left this.
    fs::write(voter.lab.path("backups/next.new"), "").unwrap();
    run_cron_job(&voter).expect(0);
    let after = files(&voter);
    assert_eq!((after.len(), &after[..6]), (7, &before[1..]));
    let inspect = format!("inspect backups/{}", after[6]);
    voter.lab.once(&inspect).expect(0);

    voter.lab.once("tickets revoke backup").expect(0);
    run_cron_job(&voter).expect(69);
    assert_eq!(files(&voter), after);
}

#[apply(test_case!)]
fn failed_uploads_and_files_of_the_user_displace_no_backup() {
    let voter = Voter::start(":", "");
    add_older_backups(&voter, 6);
    for name in ["by-hand", "0.1.7", "20010101-before", "3.0-upgrade"] {
        fs::write(voter.lab.path(&format!("backups/orders-{name}.backup")), "").unwrap();
    }
    let before = files(&voter);

    for _ in 0..2 {
        run_cron_job_with_upload(&voter, "false").expect(1);
    }
    assert_eq!(files(&voter)[0], "next");
    assert_eq!(files(&voter)[1..], before);

    run_cron_job_with_upload(&voter, "once inspect next").expect(0);
    let (kept, added): (Vec<_>, Vec<_>) =
        (files(&voter).into_iter()).partition(|file| before.contains(file));
    assert_eq!((kept, added.len()), (before, 1));
}

#[apply(test_case!)]
fn drill_serves_the_tasks_and_cells_of_a_backup() {
    let voter = Voter::start(":", "");
    voter.lab.once("run saved -- true").expect(0);
    voter.lab.once("cell seed 7").expect(0);
    run_cron_job(&voter).expect(0);
    voter.lab.once("run later -- true").expect(0);

    let drill = manual::block("docs/recovery.md", "--data-dir drill");
    let script = format!(
        "set -e; trap 'kill $!' EXIT
         export ONCE_VOTERS=a={} HOME=$PWD; backup=$(ls backups/*)
         {drill}",
        free_addr()
    );
    let listed = voter.lab.script(&script).expect(0);
    let is_saved = |line: &str| line.starts_with("saved") && line.contains("succeeded");
    assert!(listed.lines().any(is_saved), "{listed}");
    assert!(listed.contains("seed"), "{listed}");
    assert!(!listed.contains("later"), "{listed}");
}
