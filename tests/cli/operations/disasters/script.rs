//! Runs `examples/deploy/recover.sh`, of which only the settings are changed.
//!
//! `ssh` and `systemctl` are stand-ins on the PATH. The latter passes each request to the test in a
//! file, so that the voters remain children of the test.

use std::fs;
use std::io::Write;
use std::process::Stdio;

use serde_json::Value;

use super::hosts::{ALL, DATA_DIR, Hosts};
use crate::manual;
use crate::support::once::KillOnDrop;
use crate::support::wait::{Polling, REAL_TIME, SESSION_TIMEOUT};

const SSH: &str = r#"#!/bin/sh
cd "$LAB/hosts/${1#root@}" && exec env -i PATH="$PATH" sh -c "$2"
"#;

const SYSTEMCTL: &str = r#"#!/bin/sh
echo "$1" > request.new && /bin/mv request.new request
while [ -e request ]; do sleep 0.02; done
"#;

const PROMPT: &str = "Type the name of the backup";

/// Runs the script to its end, and chooses the backup that `once inspect` recommends. Later
/// commands use the new admin ticket.
pub fn recover(hosts: &mut Hosts) {
    let (is_success, output) = run(hosts, &[]);
    assert!(is_success, "the script has failed");
    use_new_ticket(hosts, &output);
}

/// Makes later commands use the admin ticket that a successful run names in its `output`.
pub fn use_new_ticket(hosts: &mut Hosts, output: &str) {
    let ticket = output.rsplit_once("Its tickets are ").unwrap().1;
    let ticket = ticket.split(' ').next().unwrap();
    hosts.lab.ticket = Some(hosts.lab.path("recovery").join(ticket));
}

/// Runs the script after the operator's `edits`, each of which replaces a text with another.
/// Returns whether it has succeeded, and its output. Programs in `faults/` precede all others.
pub fn run(hosts: &mut Hosts, edits: &[(&str, &str)]) -> (bool, String) {
    let mut script = spawn(hosts, edits);
    let mut keyboard = script.stdin.take();
    let output_path = hosts.lab.path("recovery/output");
    let output = || fs::read_to_string(&output_path).unwrap();

    // A leader that lacks the space for two copies of its state retries only once a minute.
    let polling = Polling {
        timeout: SESSION_TIMEOUT,
        ..REAL_TIME
    };
    let status = polling.until("the script ends", || {
        serve_systemctl(hosts);

        if let Some(mut keyboard) = keyboard.take_if(|_| output().contains(PROMPT)) {
            writeln!(keyboard, "{}", recommended_backup(hosts)).unwrap();
        }
        script.try_wait().unwrap()
    });

    let output = output();
    hosts.transcript.push(format!("$ sh recover.sh\n{output}"));
    (status.success(), output)
}

fn spawn(hosts: &Hosts, edits: &[(&str, &str)]) -> KillOnDrop {
    let lab = &hosts.lab;
    lab.stub("ssh", SSH);
    lab.stub("systemctl", SYSTEMCTL);

    let mut text = manual::text("examples/deploy/recover.sh");
    let voters = hosts.voters.join(",");
    let settings = [
        (
            "a=a.internal:7400,b=b.internal:7400,c=c.internal:7400",
            &*voters,
        ),
        ("/var/lib/once/voter", DATA_DIR),
        ("/etc/once/secret", "secret"),
    ];
    for (printed, here) in settings.iter().chain(edits) {
        assert_eq!(text.matches(printed).count(), 1, "{printed}");
        text = text.replace(printed, here);
    }
    fs::create_dir_all(lab.path("recovery")).unwrap();
    fs::write(lab.path("recovery/recover.sh"), text).unwrap();

    let output = fs::File::create(lab.path("recovery/output")).unwrap();
    let inherited = std::env::var("PATH").unwrap();
    let (faults, bin) = (lab.path("faults"), lab.path("bin"));
    let path = format!("{}:{}:{inherited}", faults.display(), bin.display());
    let mut command = lab.command("/bin/sh");
    command
        .arg("recover.sh")
        .current_dir(lab.path("recovery"))
        .env("PATH", path)
        .env("LAB", lab.path(""))
        .stdin(Stdio::piped())
        .stdout(output.try_clone().unwrap())
        .stderr(output);
    KillOnDrop(command.spawn().unwrap())
}

fn serve_systemctl(hosts: &mut Hosts) {
    for at in ALL {
        let request = hosts.path(at, "request");
        match fs::read_to_string(&request).as_deref().map(str::trim) {
            Ok("disable") => hosts.stop(at),
            Ok("enable") if hosts.is_running(at) => {}
            Ok("enable") => hosts.start(at),
            Ok(other) => panic!("unknown request: systemctl {other}"),
            Err(_) => continue,
        }
        fs::remove_file(request).unwrap();
    }
}

fn recommended_backup(hosts: &Hosts) -> String {
    let inspect = "cd recovery && once inspect --json *.backup";
    let report: Value = serde_json::from_str(&hosts.lab.script(inspect).expect(0)).unwrap();

    report["recommended"].as_str().unwrap().into()
}
