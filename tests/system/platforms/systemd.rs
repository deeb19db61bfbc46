//! The units of `examples/deploy`, under systemd.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::systemd_host::{Hosts, NAMES};
use crate::support::container::engine::until;

const VOTER: &str = "once.service";

#[apply(test_case!)]
#[requires(DOCKER, SYSTEMD)]
fn systemd_accepts_the_units() {
    let hosts = Hosts::boot(&["a"]);
    let checked = hosts.on(
        "a",
        "install /files/once-backup.sh /usr/local/bin
         systemd-analyze verify /files/*.service /files/*.timer",
    );
    assert_eq!(checked.err, "");
    checked.expect(0);
}

#[apply(test_case!)]
#[requires(DOCKER, SYSTEMD)]
fn empty_voter_blocks_no_start_of_its_unit_and_shows_the_next_step() {
    let hosts = Hosts::boot(&NAMES);
    let until_status = |name: &str, text: &str| {
        until(&format!("the status of {name} says {text:?}"), || {
            let status = hosts.property(name, VOTER, "StatusText");
            status.contains(text).then_some(())
        });
    };

    for name in NAMES {
        hosts.install_voter(name);
        until_status(name, "`once init`");
    }

    hosts.init();
    for name in NAMES {
        until_status(name, "serving");
        assert_eq!(hosts.property(name, VOTER, "ActiveState"), "active");
        let pid = hosts.property(name, VOTER, "MainPID");
        let user = hosts.on(name, &format!("stat -c %U /proc/{pid}"));
        assert_eq!(user.expect(0), "once\n");
    }
}

#[apply(test_case!)]
#[requires(DOCKER, SYSTEMD)]
fn voter_returns_after_a_crash_and_a_reboot_and_not_after_its_removal() {
    let hosts = Hosts::boot(&NAMES);
    hosts.install_voters();
    let pid = hosts.property("b", VOTER, "MainPID");
    hosts.on("b", &format!("kill -KILL {pid}")).expect(0);
    until("b is started again", || {
        let restarts = hosts.property("b", VOTER, "NRestarts");
        (restarts == "1").then_some(())
    });
    hosts.until_state("b", VOTER, "active");
    hosts.reboot("c");
    hosts.until_state("c", VOTER, "active");

    let secret = "--secret-file /etc/once/secret";
    let ticket = format!("once ticket --may admin {secret} --voters {}", hosts.voters);
    let admin = |line: &str| hosts.on("a", &format!("ONCE_TICKET=$({ticket}) once {line}"));
    until("all voters are up", || {
        (admin("status").code == Some(0)).then_some(())
    });
    let first = hosts.voters.split(',').next().unwrap();
    admin(&format!("members set {first}")).expect(0);
    for name in ["b", "c"] {
        hosts.until_state(name, VOTER, "inactive");
        assert_eq!(hosts.property(name, VOTER, "Result"), "success");
    }
    hosts.on("a", "systemctl stop once").expect(0);
    assert_eq!(hosts.property("a", VOTER, "Result"), "success");
}

/// Makes a voter a worker.
const RUN_JOBS: &str = "printf '%s\\n' ONCE_JOBS=default ONCE_ALLOW_COMMANDS=/usr/bin/touch \\
    >> /etc/once/voter.env && systemctl restart once";

const JOB: &str = r#"{"schedule": "* * * * * *", "type": "AT_MOST_ONCE", "isRecurring": true,
    "command": ["/usr/bin/touch", "/var/lib/once/ran"]}"#;

#[apply(test_case!)]
#[requires(DOCKER, SYSTEMD)]
fn voter_works_under_the_system_call_filter_of_its_unit() {
    let hosts = Hosts::boot(&NAMES);
    hosts.install_voters();
    for name in NAMES {
        hosts.on(name, RUN_JOBS).expect(0);
    }
    let save_job = format!("echo '{JOB}' > /tmp/job.json");
    hosts.on("a", &save_job).expect(0);

    let secret = "--secret-file /etc/once/secret";
    let ticket = format!("once ticket --may admin {secret} --voters {}", hosts.voters);
    for line in ["jobs apply -f /tmp/job.json", "backup /tmp/backup"] {
        let line = format!("ONCE_TICKET=$({ticket}) once {line}");
        until(&line, || {
            (hosts.on("a", &line).code == Some(0)).then_some(())
        });
    }
    until("the job has run", || {
        let has_run_on = |name| hosts.on(name, "test -e /var/lib/once/ran").code == Some(0);
        NAMES.into_iter().any(has_run_on)
    });

    for name in NAMES {
        // A filter has no effect on a kernel without seccomp.
        let pid = hosts.property(name, VOTER, "MainPID");
        let filtered = format!("grep -x 'Seccomp:.2' /proc/{pid}/status");
        hosts.on(name, &filtered).expect(0);
        assert_eq!(hosts.property(name, VOTER, "NRestarts"), "0");

        hosts.on(name, "systemctl stop once").expect(0);
        assert_eq!(hosts.property(name, VOTER, "Result"), "success");
    }
}

/// Dumps a database, and processes the dump with programs that a stricter filter kills or fails.
const DUMP: &str = r#"set -eux
mkdir /var/lib/once/dumps; cd /var/lib/once/dumps
sqlite3 db 'create table plans(name); insert into plans values (41)'
nice sqlite3 db .dump > dump.sql
sed -i s/41/42/ dump.sql
for compress in gzip xz zstd; do $compress -k dump.sql; done
mkdir copy; cp -a dump.sql.gz copy; cp -a copy again
printf 'dumps.tar:\n\ttar cf $@ again\n' | make -f -
node -e 1
(ulimit -v 100000; ps aux)
"#;

#[apply(test_case!)]
#[requires(DOCKER, SYSTEMD, JOB_PROGRAMS)]
fn job_dumps_and_compresses_a_database_under_the_unit() {
    let hosts = Hosts::boot(&NAMES);
    hosts.install_voters();
    for name in NAMES {
        let run_jobs = RUN_JOBS.replace("/usr/bin/touch", "/bin/sh");
        hosts.on(name, &run_jobs).expect(0);
    }

    let job = json!({"schedule": "@yearly", "isRecurring": false,
        "type": "AT_MOST_ONCE", "timeout": "2m",
        "command": ["/bin/sh", "-c", DUMP]});
    let save_job = format!("cat > /tmp/dump.json <<'END'\n{job}\nEND");
    hosts.on("a", &save_job).expect(0);

    let secret = "--secret-file /etc/once/secret";
    let ticket = format!("once ticket --may admin {secret} --voters {}", hosts.voters);
    let admin = |line: &str| hosts.on("a", &format!("ONCE_TICKET=$({ticket}) once {line}"));
    until("the job is created", || {
        (admin("jobs apply -f /tmp/dump.json").code == Some(0)).then_some(())
    });
    admin("jobs run-now dump").expect(0);

    let last = until("the job has ended", || {
        let job: Value = serde_json::from_str(&admin("jobs get dump").out).ok()?;
        let status = job["last"]["status"].as_str()?;
        (status != "RUNNING").then(|| job["last"].clone())
    });
    assert_eq!(last["status"], "SUCCESS", "{last}");
    let worker = last["worker"].as_str().unwrap();
    let dump = hosts.on(worker, "gzip -dc /var/lib/once/dumps/dump.sql.gz");
    assert!(dump.expect(0).contains("VALUES(42)"));

    // systemd sees an OOM kill only with the memory controller of cgroup v2, which a container
    // may lack, so this checks the setting and not its effect.
    assert_eq!(hosts.property("a", VOTER, "OOMPolicy"), "continue");
}

/// Makes the timer fire every second instead of every night.
const SOON: &str = "mkdir /etc/systemd/system/archiver.timer.d
cat > /etc/systemd/system/archiver.timer.d/soon.conf <<END
[Timer]
OnCalendar=
OnCalendar=*:*:*
AccuracySec=1ms
END";

#[apply(test_case!)]
#[requires(DOCKER, SYSTEMD)]
fn timer_on_three_hosts_runs_one_job() {
    let hosts = Hosts::boot(&NAMES);
    hosts.install_voters();
    for name in NAMES {
        hosts.on(name, SOON).expect(0);
        hosts.install_timer(name);
    }
    let mut runs = Vec::new();
    for name in NAMES {
        let log = until(&format!("the timer has fired twice on {name}"), || {
            let log = hosts.on(name, "journalctl -o cat -u archiver").expect(0);
            (log.matches("Finished").count() >= 2).then_some(log)
        });
        let of_host = log.lines().filter(|line| line.contains("by docker run"));
        runs.extend(of_host.map(str::to_owned));
    }
    assert!(!runs.is_empty());
    // Each has the date in its name, and midnight may have come between.
    let names: BTreeSet<_> = runs.iter().collect();
    assert_eq!(runs.len(), names.len(), "{runs:?}");
}

const BACKUP: &str = "once-backup.service";

/// Its time tells the alert rule when the last backup succeeded.
const SUCCESS_FILE: &str = "/var/lib/prometheus/node-exporter/once-backup.prom";

/// Makes the timer fire once, immediately, instead of every night.
const BACK_UP_NOW: &str = "mkdir /etc/systemd/system/once-backup.timer.d
cat > /etc/systemd/system/once-backup.timer.d/now.conf <<END
[Timer]
OnCalendar=
OnActiveSec=1ms
AccuracySec=1ms
END
systemctl daemon-reload && systemctl restart once-backup.timer";

#[apply(test_case!)]
#[requires(DOCKER, SYSTEMD)]
fn timer_keeps_seven_backups_and_records_only_a_success() {
    let hosts = Hosts::boot(&NAMES);
    hosts.install_voters();
    hosts.install_backups("a");
    let in_backups = |line: &str| hosts.on("a", &format!("cd /var/backups/once && {line}"));
    let has_succeeded = || in_backups(&format!("test -e {SUCCESS_FILE}")).code == Some(0);
    assert!(has_succeeded());

    // The first backup becomes seven old ones.
    let age =
        "mv *.backup first; for day in $(seq 7); do cp first once-2001010$day-030000.backup; done";
    in_backups(&format!("{age}; rm first {SUCCESS_FILE}")).expect(0);
    hosts.on("a", BACK_UP_NOW).expect(0);
    until("the timer has taken a backup", || {
        has_succeeded().then_some(())
    });
    hosts.until_state("a", BACKUP, "inactive");

    let kept = in_backups("ls").expect(0);
    let names: Vec<&str> = kept.lines().collect();
    assert_eq!((names.len(), names[0]), (7, "once-20010102-030000.backup"));
    in_backups(&format!("once inspect {}", names[6])).expect(0);
    let modes = in_backups(&format!("stat -c %a {} {SUCCESS_FILE}", names[6]));
    assert_eq!(modes.expect(0), "600\n644\n");

    until("a voter has recorded the ticket's use", || {
        let listed = in_backups("once --ticket-file /files/admin tickets");
        listed.out.contains("backup")
    });
    let revoke = "once --ticket-file /files/admin tickets revoke backup";
    in_backups(&format!("{revoke} && rm {SUCCESS_FILE}")).expect(0);
    in_backups("systemctl start once-backup").expect(1);
    assert!(!has_succeeded());
    assert_eq!(in_backups("ls").expect(0), kept);
}
