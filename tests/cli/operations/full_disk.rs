//! A voter whose disk is nearly full, as the command and HTTP clients see it.

use serde_json::json;

use crate::support::prerequisites::unshare_mounts;
use crate::support::wait::until;
use crate::voter::Voter;
use crate::web::request;

const MIB: u64 = 1024 * 1024;

/// Keeps the mount in the voter's own namespace.
const ON_SMALL_DISK: &str = "mkdir data; cat > mounted <<'END'
mount -t tmpfs -o size=64m,mode=700 none data && exec \"$@\"
END
:";

/// Fills the rest of the voter's disk with another file, until `free_bytes` are left.
fn leave_free(voter: &Voter, free_bytes: u64) {
    let data = format!("/proc/{}/cwd/data", voter.process.id());
    let script = format!(
        "set -e; rm -f {data}/ballast
         fallocate -l $(($(stat -f -c '%a * %S' {data}) - {free_bytes})) {data}/ballast"
    );
    voter.lab.script(&script).expect(0);
}

#[apply(test_case!)]
#[requires(MOUNT_NAMESPACES)]
fn operator_is_warned_before_new_data_is_refused_and_a_reservation_still_commits() {
    let wrapper = format!("{} sh mounted", unshare_mounts());
    let voter = Voter::with_http_under(&wrapper, ON_SMALL_DISK, "");
    let lab = &voter.lab;
    let send = |method, path, body| request(voter.api(), method, path, &[], body);
    let value = "x".repeat(1_000_000);
    for path in ["/api/cells/a", "/api/cells/b", "/api/cells/c"] {
        assert_eq!(send("PUT", path, Some(&value)).status, 200);
    }
    assert_eq!(
        send("POST", "/api/maps/m/k/reserve?id=1&hold=1h", None).status,
        202
    );
    assert!(!lab.once("status").expect(0).contains("its disk"));

    // An idle voter flushes, after which its data no longer changes.
    let data_bytes = until("the values are flushed", || {
        Some(voter.metric("raft_once_disk_data_bytes", "")).filter(|bytes| *bytes > 9_000_000)
    });
    leave_free(&voter, data_bytes + MIB);
    let warned = lab.once("status").expect(0);
    assert!(warned.contains("a: its disk has room for only"), "{warned}");

    leave_free(&voter, data_bytes / 2);
    until("the leader notices", || voter.has_logged("nearly full"));
    assert_eq!(voter.metric("raft_once_disk_room_bytes", ""), 0);
    assert!(lab.once("status").expect(1).contains("new data is refused"));

    for (method, path, body) in [
        ("PUT", "/api/cells/new", Some("1")),
        ("PUT", "/api/maps/new/k", Some("1")),
        ("PUT", "/api/expiring-maps/new/k?ttl=1h", Some("1")),
        ("POST", "/api/cells/new/reserve?id=2", None),
    ] {
        assert_eq!(send(method, path, body).status, 507, "{path}");
    }
    let job = json!({"schedule": "@yearly", "type": "AT_MOST_ONCE", "isRecurring": true, "api": "http://127.0.0.1:9/"});
    lab.write_private("job.json", &job.to_string());
    for line in [
        "cell new 1",
        "run new -- echo ran",
        "claim new",
        "jobs apply -f job.json",
    ] {
        let refused = lab.once(line);
        assert!(refused.err.contains("nearly full"), "{line}: {refused:?}");
        assert_eq!(refused.expect(69), "");
    }

    assert_eq!(send("PUT", "/api/maps/m/k?id=1", Some("work")).body, "work");
    assert!(send("PUT", "/api/cells/a", Some("late")).body == value);
    assert_eq!(lab.once("lock l -- echo ran").expect(0), "ran\n");
    lab.once("backup full.backup").expect(0);

    leave_free(&voter, 40 * MIB);
    until("writes resume", || lab.once("cell new 1").code == Some(0));
}
