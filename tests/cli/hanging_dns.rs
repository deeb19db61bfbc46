//! Commands on a host whose DNS lookups never return.

use crate::support::once::{Cluster, Lab, ended};
use crate::support::output::Finished;

/// Runs `once` with a ticket for these voters. `/etc/hosts` is a FIFO without a writer, so every
/// lookup of a name blocks before it reaches the network.
fn once_with_hanging_dns(lab: &Lab, voters: &str, line: &str) -> Finished {
    let ticket = format!("ticket --voters {voters} --secret-file secret");
    lab.write_private("ticket", &lab.once(&ticket).expect(0));
    let script = r#"mkfifo hosts && echo 'hosts: files' > nsswitch &&
        mount --bind hosts /etc/hosts &&
        { [ ! -e /etc/nsswitch.conf ] || mount --bind nsswitch /etc/nsswitch.conf; } &&
        exec "$@""#;
    let mut command = lab.command_with_own_mounts("sh");
    command
        .args(["-c", script, "sh"])
        .arg(env!("CARGO_BIN_EXE_once"))
        .args(line.split(' '));
    ended(command.spawn().unwrap())
}

#[apply(test_case!)]
#[requires(MOUNT_NAMESPACES)]
fn command_runs_and_exits_while_the_lookup_of_one_voter_hangs() {
    let cluster = Cluster::start();
    let (others, _) = cluster.voters.rsplit_once(',').unwrap();
    let voters = format!("{others},c=c.test:7400");
    let ran = once_with_hanging_dns(&cluster.lab, &voters, "run t -- echo ran");
    assert_eq!(ran.expect(0), "ran\n");
}

#[apply(test_case!)]
#[requires(MOUNT_NAMESPACES)]
fn command_gives_up_and_names_the_pending_lookups() {
    let cluster = Cluster::prepare("");
    let voters = "a=a.test:7400,b=b.test:7400,c=c.test:7400";
    let failed = once_with_hanging_dns(&cluster.lab, voters, "run t --answer-within 1s -- true");
    let error = failed.err.lines().last().unwrap_or_default();
    assert!(error.contains("the DNS lookup of "), "{failed:?}");
    assert!(error.contains(".test:7400 is still pending"), "{failed:?}");
    failed.expect(69);
}
