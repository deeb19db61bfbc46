//! Authorization by tickets, and what commands can learn of them.

use crate::support::once::ended;
use crate::support::wait::until;
use crate::voter::Voter;

/// Makes a ticket, which the next commands use.
fn take_ticket(voter: &mut Voter, args: &str) {
    voter.lab.write_private("other-ticket", &voter.ticket(args));
    voter.lab.ticket = Some(voter.lab.path("other-ticket"));
}

#[apply(test_case!)]
fn tickets_are_listed_and_revoked_by_name() {
    let mut voter = Voter::start(":", "");
    take_ticket(&mut voter, "--name web --expires 30d");
    voter.lab.once("run t -- true").expect(0);
    let denied = voter.lab.once("delete t");
    assert!(denied.err.contains("--may admin"), "{}", denied.err);
    denied.expect(1);
    voter.lab.once("tickets").expect(1);
    let web = voter.lab.ticket.replace(voter.lab.path("ticket"));
    let listed = until("both tickets were used", || {
        let listed = voter.lab.json("tickets --json");
        (listed.as_array()?.len() == 2).then_some(listed)
    });
    let web_is = |listed: &serde_json::Value| {
        assert_eq!(listed[1]["name"], "web");
        (listed[1]["may"].clone(), listed[1]["state"].clone())
    };
    assert_eq!(web_is(&listed), ("run".into(), "good".into()));
    assert!(listed[1]["expires"].is_string());
    voter.lab.once("tickets revoke web").expect(0);
    let listed = voter.lab.json("tickets --json");
    assert_eq!(web_is(&listed), ("run".into(), "revoked".into()));
    voter.lab.ticket = web;
    assert_refused(&voter, "the ticket web was revoked");
}

#[apply(test_case!)]
fn wait_ends_on_revocation_and_continues_without_a_quorum() {
    let mut voter = Voter::start(":", "");
    take_ticket(&mut voter, "--name web");
    let waiter = voter.lab.start_line("wait t --for-creation");
    voter.lab.ticket = Some(voter.lab.path("ticket"));
    until("the waiter is connected", || {
        let listed = voter.lab.json("tickets --json");
        (listed.as_array()?.len() == 2).then_some(())
    });
    voter.lab.once("tickets revoke web").expect(0);
    let refused = ended(waiter);
    assert!(refused.err.contains("web was revoked"), "{refused:?}");
    refused.expect(69);
    voter.process.kill().unwrap();
    let wait = "wait t --for-creation --answer-within 100ms --timeout 2s";
    voter.lab.once(wait).expect(75);
}

#[apply(test_case!)]
fn ticket_of_another_cluster_fails_with_that_reason() {
    let mut voter = Voter::start(":", "");
    voter.lab.once("secret --out other-secret").expect(0);
    let line = format!("ticket {} --secret-file other-secret", voter.voters);
    let ticket = voter.lab.once(&line).expect(0);
    voter.lab.write_private("other-ticket", &ticket);
    voter.lab.ticket = Some(voter.lab.path("other-ticket"));
    // An unreachable voter would be retried for the whole hour.
    let refused = voter.lab.once("run t --answer-within 1h -- echo ran");
    assert!(refused.err.contains("another cluster"), "{refused:?}");
    assert!(!refused.err.contains("start the missing"), "{refused:?}");
    refused.expect(69);
}

/// A dashboard would show old states forever.
#[apply(test_case!)]
fn watches_end_when_the_ticket_is_revoked() {
    let mut voter = Voter::start(":", "");
    take_ticket(&mut voter, "--name web");
    let watches = ["watch", "list -w"].map(|line| voter.lab.start_line(line));
    voter.lab.once("list").expect(0);
    voter.lab.ticket = Some(voter.lab.path("ticket"));
    voter.lab.once("tickets revoke web").expect(0);
    for watch in watches {
        let refused = ended(watch);
        assert!(refused.err.contains("web was revoked"), "{refused:?}");
        refused.expect(69);
    }
}

#[apply(test_case!)]
fn command_that_waits_for_a_lock_ends_when_its_ticket_is_revoked() {
    let mut voter = Voter::start(":", "");
    let holder = voter.lab.start_line("lock l -- echo x > held; until_go");
    voter.lab.until_written("held");
    take_ticket(&mut voter, "--name web");
    let mut waiter = voter.lab.command("sh");
    let line = "exec $0 lock l -- touch wrong 2> stderr";
    let waiter = waiter.args(["-c", line, env!("CARGO_BIN_EXE_once")]);
    let waiter = waiter.spawn().unwrap();
    until("it waits", || {
        let stderr = voter.lab.lines("stderr").concat();
        stderr.contains("waiting until").then_some(())
    });
    voter.lab.ticket = Some(voter.lab.path("ticket"));
    voter.lab.once("tickets revoke web").expect(0);
    ended(waiter).expect(69);
    let stderr = voter.lab.lines("stderr").concat();
    assert!(stderr.contains("web was revoked"), "{stderr}");
    std::fs::write(voter.lab.path("go"), "").unwrap();
    ended(holder).expect(0);
}

#[apply(test_case!)]
fn expired_ticket_is_named_as_the_cause() {
    let mut voter = Voter::start(":", "");
    take_ticket(&mut voter, "--expires 1s");
    until("the ticket has expired", || {
        (voter.lab.once("list").code != Some(0)).then_some(())
    });
    assert_refused(&voter, "the ticket has expired");
}

/// Asserts that no command retries, or blames the voters.
fn assert_refused(voter: &Voter, reason: &str) {
    for command in [
        "list",
        "run t -- true",
        "lock l -- true",
        "jobs list",
        "status",
        "backup b",
    ] {
        let refused = voter.lab.once(command);
        assert_eq!(refused.code, Some(69), "{refused:?}");
        assert!(refused.err.contains(reason), "{refused:?}");
        assert!(!refused.err.contains("no quorum"), "{refused:?}");
    }
}

#[apply(test_case!)]
fn ticket_of_a_namespace_is_refused_in_another() {
    let mut voter = Voter::start(":", "");
    take_ticket(&mut voter, "--namespace shop");
    voter.lab.once("run t -n shop -- true").expect(0);
    let denied = voter.lab.once("run t -n bank -- echo ran >> out");
    assert!(denied.err.contains("another namespace"), "{}", denied.err);
    denied.expect(1);
    assert!(voter.lab.lines("out").is_empty());
}

#[apply(test_case!)]
fn command_gets_the_ticket_only_with_pass_ticket() {
    let voter = Voter::start(":", "");
    let show = "echo \"[$ONCE_TICKET_FILE$ONCE_TICKET]\" >> out";
    voter.lab.once(&format!("run a -- {show}")).expect(0);
    voter
        .lab
        .once(&format!("run b --pass-ticket -- {show}"))
        .expect(0);
    let out = voter.lab.lines("out");
    assert_eq!(out[0], "[]");
    assert!(out[1].contains("ticket"), "{out:?}");
}

/// Three hosts deploy in turn, and each one's script runs the migration.
#[apply(test_case!)]
fn once_in_a_command_uses_the_same_cluster_and_namespace() {
    let mut voter = Voter::start(":", "");
    let ticket = voter.lab.ticket.take();
    let calls = [
        ("file", "once --ticket-file ticket"),
        ("pipe", "cat ticket | once --ticket-file /dev/stdin"),
    ];
    for (way, once) in calls {
        for subcommand in ["lock", "run"] {
            let migrate = format!("cd / && once run {way}-{subcommand} -- true");
            let line = format!(
                "{once} -n shop {subcommand} deploy-{way} --pass-ticket -- sh -c '{migrate}'"
            );
            voter.lab.script(&line).expect(0);
        }
    }
    voter.lab.ticket = ticket;
    for task in ["file-lock", "file-run", "pipe-lock", "pipe-run"] {
        voter.lab.once(&format!("-n shop check {task}")).expect(0);
    }
}

#[apply(test_case!)]
fn ticket_file_that_others_can_read_is_refused() {
    use std::os::unix::fs::PermissionsExt;
    let voter = Voter::start(":", "");
    let mode = |mode| {
        let mode = std::fs::Permissions::from_mode(mode);
        std::fs::set_permissions(voter.lab.path("ticket"), mode).unwrap();
    };
    mode(0o644);
    let refused = voter.lab.once("list");
    assert!(refused.err.contains("chmod 600"), "{}", refused.err);
    refused.expect(64);
    mode(0o600);
    voter.lab.once("list").expect(0);
}

/// The attack: a job reads its voter's environment and the secret file that it names.
#[apply(test_case!)]
fn job_cannot_read_the_secret() {
    // Only root can run commands as another user.
    let is_root = nix::unistd::getuid().is_root();
    let user = if is_root { "--command-user nobody" } else { "" };
    let setup = "chmod 755 . && mkdir -m 777 loot; export ONCE_SECRET=x";
    let voter = Voter::start(setup, &format!("--jobs default --allow-commands {user}"));
    let loot = voter.lab.path("loot");
    let script = format!(
        "cd {loot}; cat /proc/$PPID/environ {secret} > stolen; echo done > end",
        loot = loot.display(),
        secret = voter.lab.path("secret").display(),
    );
    let job = serde_json::json!({
        "schedule": "* * * * * *", "isRecurring": false,
            "type": "AT_MOST_ONCE", "command": ["sh", "-c", script]
    });
    std::fs::write(voter.lab.path("job"), job.to_string()).unwrap();
    voter.lab.once("jobs create -f job").expect(0);
    until("it has run", || {
        (voter.lab.lines("loot/end") == ["done"]).then_some(())
    });
    let stolen = voter.lab.lines("loot/stolen");
    if is_root {
        assert!(stolen.is_empty(), "{stolen:?}");
    } else {
        assert!(!stolen.concat().contains("ONCE_SECRET=x"));
    }
}

#[apply(test_case!)]
fn job_runs_only_allowed_programs() {
    let voter = Voter::start(":", "--jobs default --allow-commands=/bin/true,/bin/echo");
    let create = |program: &str| {
        let job = serde_json::json!({
            "schedule": "* * * * * *", "isRecurring": false,
                "type": "AT_MOST_ONCE", "command": [program]
        });
        std::fs::write(voter.lab.path("job"), job.to_string()).unwrap();
        voter.lab.once("jobs create -f job")
    };
    for program in ["/bin/sh", "true", "/bin/../bin/true"] {
        create(program).expect(64);
    }
    let id = create("/bin/true").expect(0);
    until("it has run", || {
        let history = voter.lab.json(&format!("jobs history {id} --json"));
        (history[0]["status"] == "SUCCESS").then_some(())
    });
    let history = voter.lab.json("history --json");
    assert_eq!(
        (&history[0]["action"], &history[0]["by"]),
        (&"job created".into(), &"admin".into())
    );
}

#[apply(test_case!)]
fn ticket_file_may_begin_with_a_byte_order_mark() {
    let voter = Voter::start(":", "");
    let ticket = &voter.lab.lines("ticket")[0];
    voter
        .lab
        .write_private("marked", &format!("\u{feff}{ticket}\r\n"));
    voter.lab.once("list --ticket-file marked").expect(0);
}

#[apply(test_case!)]
fn holder_whose_ticket_is_revoked_does_not_blame_the_quorum() {
    let mut voter = Voter::start(":", "");
    take_ticket(&mut voter, "--name web");
    let holder = voter
        .lab
        .start_line("lock l --ttl 10s -- echo x > held; until_go");
    voter.lab.until_written("held");

    voter.lab.ticket = Some(voter.lab.path("ticket"));
    voter.lab.once("tickets revoke web").expect(0);

    let stopped = ended(holder);
    let cause = "the lock is lost, because the ticket web was revoked";
    assert!(stopped.err.contains(cause), "{stopped:?}");
}
