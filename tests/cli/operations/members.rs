//! `once members`: a cluster grows from one voter, loses a disk, and shrinks.

use std::fs::File;
use std::os::unix::net::UnixDatagram;
use std::process::{Child, Stdio};

use nix::sys::signal::Signal;

use crate::support::once::{Lab, NAMES, ended, signal, three_voters};
use crate::support::output::Finished;
use crate::support::wait::until;

struct Voters {
    lab: Lab,
    list: String,
    nodes: [Option<Child>; 3],
}

impl Drop for Voters {
    fn drop(&mut self) {
        for node in self.nodes.iter_mut().flatten() {
            let _ = node.kill();
            let _ = node.wait();
        }
    }
}

impl Voters {
    /// Starts the first voter alone, with only a free address as its arguments.
    fn start_one() -> Self {
        let list = three_voters();
        let mut voters = Self {
            lab: Lab::new(),
            list: list.join(","),
            nodes: Default::default(),
        };
        let first = format!("--voters {}", list[0]);
        voters.serve(0, &first);
        let ticket = until("there is a secret", || {
            let ticket = voters.lab.once(&format!("ticket --may admin {first}"));
            (ticket.code == Some(0)).then_some(ticket.out)
        });
        voters.lab.write_private("ticket", &ticket);
        voters.lab.ticket = Some(voters.lab.path("ticket"));
        voters
    }

    fn serve(&mut self, at: usize, args: &str) {
        let log = File::create(self.lab.path(&format!("{}.log", NAMES[at]))).unwrap();
        let mut command = self.lab.command(env!("CARGO_BIN_EXE_once"));
        command
            .arg("serve")
            .args(args.split(' '))
            .env_remove("ONCE_TICKET_FILE")
            .stdout(Stdio::null())
            .stderr(log);
        self.nodes[at] = Some(command.spawn().unwrap());
    }

    /// Starts a voter with the full list. All but the first get their own data directory.
    fn serve_listed(&mut self, at: usize) {
        let name = NAMES[at];
        let args = format!("--voter {name} --voters {}", self.list);
        match at {
            0 => self.serve(at, &args),
            _ => self.serve(at, &format!("{args} --data-dir data-{name}")),
        }
    }

    fn stop(&mut self, at: usize) {
        let node = self.nodes[at].take().unwrap();
        signal(&node, Signal::SIGTERM);
        ended(node).expect(0);
    }

    fn log(&self, at: usize) -> String {
        self.lab.lines(&format!("{}.log", NAMES[at])).join("\n")
    }

    fn until_status(&self, code: i32, text: &str) -> Finished {
        until(format!("the status is {code}, {text}"), || {
            let output = self.lab.once("status");
            (output.code == Some(code) && output.out.contains(text)).then_some(output)
        })
    }
}

#[apply(test_case!)]
fn cluster_grows_from_one_voter_loses_a_disk_and_shrinks() {
    let mut voters = Voters::start_one();
    voters.lab.once("run k -- echo x >> out").expect(0);
    voters.until_status(0, "all voters are up");

    let all = format!("members set {}", voters.list);
    voters.serve_listed(1);
    voters.serve_listed(2);
    let refused = voters.lab.once(&all);
    assert!(
        refused.err.contains("restart it with a list"),
        "{refused:?}"
    );
    refused.expect(1);
    voters.stop(0);
    voters.serve_listed(0);
    let table = voters.lab.once(&all).expect(0);
    assert_eq!(
        table.lines().filter(|line| line.ends_with(" up")).count(),
        3
    );
    voters.until_status(0, "all voters are up");

    voters.stop(2);
    voters.until_status(1, "1 of 3 voters down: the next loss stops all writes");
    std::fs::remove_dir_all(voters.lab.path("data-c")).unwrap();
    voters.serve_listed(2);
    voters.until_status(1, "is lost, run `once members replace c`");
    voters.lab.once("members replace c").expect(0);
    voters.until_status(0, "all voters are up");
    let members = voters.lab.json("members --json");
    assert_eq!(members[2]["name"], "c");
    assert_eq!(members[2]["up"], true);

    let first = voters.list.split(',').next().unwrap().to_owned();
    // A remaining voter's own address takes precedence.
    let (name, addr) = first.split_once('=').unwrap();
    let alone = voters.lab.once(&format!("members set {name}=127.0.0.1:9"));
    let note = format!("{name} is at {addr}, not at 127.0.0.1:9");
    assert!(alone.err.contains(&note), "{alone:?}");
    alone.expect(0);
    for at in [1, 2] {
        let node = voters.nodes[at].take().unwrap();
        ended(node).expect(0);
        assert!(
            voters
                .log(at)
                .contains("the network has removed this voter")
        );
    }
    // Restarted with its old data, it prints what to do. systemd must count this as a success, or
    // it would restart the voter forever.
    let socket = UnixDatagram::bind(voters.lab.path("notify")).unwrap();
    socket.set_nonblocking(true).unwrap();
    let mut serve = voters.lab.command(env!("CARGO_BIN_EXE_once"));
    let args = format!("serve --voter b --voters {} --data-dir data-b", voters.list);
    serve.args(args.split(' ')).env_remove("ONCE_TICKET_FILE");
    serve.env("NOTIFY_SOCKET", voters.lab.path("notify"));
    let output = ended(serve.spawn().unwrap());
    assert!(
        output.err.contains("move this directory aside"),
        "{output:?}"
    );
    output.expect(0);
    let mut notification = [0; 64];
    let length = socket.recv(&mut notification).unwrap();
    assert_eq!(&notification[..length], b"READY=1\n");
    voters.lab.once("run k -- echo x >> out").expect(0);
    assert_eq!(voters.lab.lines("out"), ["x"]);
}

#[apply(test_case!)]
fn invalid_membership_change_is_refused_with_a_reason() {
    let voters = Voters::start_one();
    let lab = &voters.lab;
    for (line, code, message) in [
        ("members set a", 64, "NAME=HOST:PORT"),
        ("members set a=h:1,b=h:2", 64, "name 1, 3 or 5 voters"),
        (
            "members replace x",
            1,
            "there is no voter \"x\"; the voters are a",
        ),
    ] {
        let output = lab.once(line);
        assert!(output.err.contains(message), "{line}: {output:?}");
        output.expect(code);
    }
    let new = format!("members set {}", voters.list);
    let output = lab.once(&new);
    assert!(output.err.contains("b: no answer from"), "{output:?}");
    output.expect(1);
}

#[apply(test_case!)]
fn voter_logs_why_a_peer_is_unreachable() {
    let mut voters = Voters::start_one();
    voters.stop(0);
    voters.lab.once("secret --out other").expect(0);
    voters.serve_listed(0);
    let list = voters.list.clone();
    voters.serve(
        1,
        &format!("--voter b --voters {list} --secret-file other --data-dir data-b"),
    );
    let reasons = [
        "does not hold this voter's key; give all nodes the same secret",
        "c\" reason=",
    ];
    for reason in reasons {
        until(format!("a logs {reason}"), || {
            voters.log(0).contains(reason).then_some(())
        });
    }
}
