//! Voters whose host name has an IPv6 and an IPv4 address.

use std::fs::File;
use std::process::{Command, Stdio};

use crate::support::once::{KillOnDrop, Lab};
use crate::support::ports::free_port;
use crate::support::wait::until;

const V6: &str = "::1 localhost\n";
const V4: &str = "127.0.0.1 localhost\n";

/// Returns a `once` command in a mount namespace whose `/etc/hosts` has these lines.
fn once_with_hosts(lab: &Lab, lines: &[&str]) -> Command {
    let hosts = lab.path(&lines.concat().replace(char::is_whitespace, "-"));
    if !hosts.exists() {
        std::fs::write(&hosts, lines.concat()).unwrap();
    }
    let mut command = lab.command_with_own_mounts("sh");
    let mount = r#"mount --bind "$0" /etc/hosts && exec "$@""#;
    command
        .args(["-c", mount])
        .arg(hosts)
        .arg(env!("CARGO_BIN_EXE_once"));
    command
}

#[apply(test_case!)]
#[requires(IPV6, MOUNT_NAMESPACES)]
fn voters_are_reached_at_each_address_of_their_name() {
    check_reachability("");
}

#[apply(test_case!)]
#[requires(IPV6, MOUNT_NAMESPACES)]
fn voters_that_bind_the_wildcard_are_reached_by_both_families() {
    check_reachability("0.0.0.0");
}

fn check_reachability(wildcard: &str) {
    let mut lab = Lab::new();
    let ports = (0..3).filter_map(|_| free_port(&["::1", "127.0.0.1"]));
    let ports: Vec<u16> = ports.collect();
    assert_eq!(ports.len(), 3);
    let names = ["a", "b", "c"];
    let binds: Vec<String> = ports
        .iter()
        .map(|port| match wildcard {
            "" => String::new(),
            wildcard => format!(" --bind {wildcard}:{port} --empty-disk bootstrap"),
        })
        .collect();
    let voters = names.iter().zip(ports);
    let voters: Vec<_> = voters
        .map(|(name, port)| format!("{name}=localhost:{port}"))
        .collect();
    let voters = format!("--voters {} --secret-file secret", voters.join(","));
    lab.once("secret --out secret").expect(0);
    let ticket = lab.once(&format!("ticket --may admin {voters}")).expect(0);
    lab.write_private("ticket", &ticket);
    let _voters = [0, 1, 2].map(|at| {
        let (name, bind) = (names[at], &binds[at]);
        let args = format!("serve --voter {name} {voters} --data-dir data-{name}{bind}");
        let voter = once_with_hosts(&lab, &[V6, V4])
            .args(args.split(' '))
            .stdout(Stdio::null())
            .stderr(File::create(lab.path(name)).unwrap())
            .spawn();
        KillOnDrop(voter.unwrap())
    });
    lab.ticket = Some(lab.path("ticket"));
    for hosts in [&[V6, V4][..], &[V4], &[V6]] {
        until(
            format!("a client with the hosts {hosts:?} gets a response"),
            || {
                let output = once_with_hosts(&lab, hosts).arg("list").output().unwrap();
                output.status.success().then_some(())
            },
        );
    }
}
