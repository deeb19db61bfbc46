//! Hosts with systemd: containers that boot the systemd of this machine, from its `/usr`.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use crate::support::container::engine::{Engine, until};
use crate::support::container::images::{example, replaced};
use crate::support::container::page;
use crate::support::output::Finished;

pub const NAMES: [&str; 3] = ["a", "b", "c"];

/// The files of `examples/deploy` that the guide installs.
const EXAMPLES: [&str; 6] = [
    "once.service",
    "archiver.service",
    "archiver.timer",
    "once-backup.service",
    "once-backup.timer",
    "once-backup.sh",
];

/// What a host needs besides `/usr`.
const FILES: [(&str, &str); 5] = [
    ("passwd", "root:x:0:0:root:/root:/bin/sh\n"),
    ("group", "root:x:0:\n"),
    (
        "nsswitch.conf",
        "passwd: files systemd\ngroup: files systemd\nhosts: files dns\n",
    ),
    // Without it systemd takes this for a first boot, and enables all units.
    ("machine-id", "0123456789abcdef0123456789abcdef\n"),
    // Docker shows it when a test has failed.
    ("systemd/journald.conf", "[Journal]\nForwardToConsole=yes\n"),
];

/// systemd needs a shared mount for the credentials of services, and writes to its cgroups.
const BOOT: &str = "mount --make-rshared /
for dir in /sys/fs/cgroup /sys/fs/cgroup/systemd; do
    if [ -d $dir ]; then mount -o remount,rw,bind $dir; fi
done
exec /usr/lib/systemd/systemd --unit=multi-user.target --show-status=no";

/// A stub of Docker, which the archiver's unit calls.
const DOCKER: &str = "#!/bin/sh\necho \"$ONCE_KEY by docker $*\"\n";

/// The voters on the guide.
const VOTERS: &str = "a=a.internal:7400,b=b.internal:7400,c=c.internal:7400";

/// The hosts `a`, `b` and `c`. The directory `/files` has what the guide says to copy to all of them.
pub struct Hosts {
    engine: Engine,
    pub voters: String,
}

impl Hosts {
    pub fn boot(names: &[&str]) -> Self {
        let engine = Engine::new();
        let voters = NAMES.map(|name| format!("{name}={}:7400", engine.name(name)));
        let voters = voters.join(",");
        let hosts = Self { engine, voters };
        hosts.prepare();
        for name in names {
            hosts.start_host(name);
        }
        for name in names {
            hosts.until_booted(name);
        }
        hosts
    }

    fn until_booted(&self, name: &str) {
        until(&format!("{name} has booted"), || {
            let state = self.on(name, "systemctl is-system-running").out;
            ["running\n", "degraded\n"].contains(&&*state).then_some(())
        });
    }

    /// Shuts a host down, and boots it again.
    pub fn reboot(&self, name: &str) {
        let line = format!("docker restart -t 60 $P-{name}");
        self.engine.sh(&line).expect(0);
        self.until_booted(name);
    }

    /// Makes the image, and the files.
    fn prepare(&self) {
        let root = self.engine.dir().join("root");
        for dir in ["etc/systemd/system", "root", "run", "tmp", "usr", "var"] {
            fs::create_dir_all(root.join(dir)).expect("a directory");
        }
        for (name, text) in FILES {
            fs::write(root.join("etc").join(name), text).expect("a file");
        }
        for dir in ["bin", "lib", "lib64", "sbin"] {
            symlink(Path::new("usr").join(dir), root.join(dir)).expect("a link");
        }
        symlink("/run", root.join("var/run")).expect("a link");
        self.engine.import("image", &root, &[]);
        self.engine.write("docker", DOCKER);
        for file in EXAMPLES {
            self.engine.write(&format!("files/{file}"), &example(file));
        }
        let secrets = self.block("--voters a=");
        let line = format!(
            "set -e; chmod 755 docker; docker network create $P-net; cd files
             once() {{ '{}' \"$@\"; }}; {secrets}",
            env!("CARGO_BIN_EXE_once"),
        );
        self.engine.sh(&line).expect(0);
    }

    fn start_host(&self, name: &str) {
        // These units would manage devices of this machine.
        let hidden = ["sysinit", "multi-user"];
        let hidden =
            hidden.map(|unit| format!("--tmpfs /usr/lib/systemd/system/{unit}.target.wants"));
        let line = format!(
            "docker run -dt --name $P-{name} --hostname {name} --network $P-net \
             --cap-add SYS_ADMIN --security-opt seccomp=unconfined \
             --security-opt apparmor=unconfined --cgroupns private -e container=docker \
             --stop-signal SIGRTMIN+3 \
             --tmpfs /run --tmpfs /tmp -v /usr:/usr:ro --tmpfs /usr/local:exec {} \
             -v '{}':/usr/local/bin/once:ro -v $PWD/docker:/usr/bin/docker:ro \
             -v $P-lib-{name}:/var/lib -v $PWD/files:/files:ro $P-image sh -c '{BOOT}'",
            hidden.join(" "),
            env!("CARGO_BIN_EXE_once"),
        );
        self.engine.sh(&line).expect(0);
    }

    /// A block of the guide, with the voters of this test.
    fn block(&self, text: &str) -> String {
        replaced(&page::block(text), VOTERS, &self.voters)
    }

    /// Does what the guide says about a voter. Ends when the voter has started.
    pub fn install_voter(&self, name: &str) {
        let code = self.block("install -D");
        let code = replaced(&code, "ONCE_VOTER=a\n", &format!("ONCE_VOTER={name}\n"));
        self.on(name, &format!("set -e; cd /files; {code}"))
            .expect(0);
    }

    /// Does what the guide says about the first start.
    pub fn init(&self) {
        let code = page::block("once --ticket-file admin init");
        let started = self.on("a", &format!("cd /files; {code}")).expect(0);
        assert!(started.starts_with("started the cluster"), "{started}");
    }

    /// Installs the voters on all hosts concurrently, and starts their cluster.
    pub fn install_voters(&self) {
        std::thread::scope(|scope| {
            for name in NAMES {
                scope.spawn(move || self.install_voter(name));
            }
        });
        self.init();
    }

    /// Does what the guide says about a timer.
    pub fn install_timer(&self, name: &str) {
        let code = page::block("cp archiver.service");
        self.on(name, &format!("set -e; cd /files; {code}"))
            .expect(0);
    }

    /// Does what the guide says about backups, which takes the first one.
    pub fn install_backups(&self, name: &str) {
        let code = page::block("install once-backup.sh");
        self.on(name, &format!("set -e; cd /files; {code}"))
            .expect(0);
    }

    /// Runs a line for `sh` on a host, as root. It may wait for other hosts, but not forever.
    pub fn on(&self, name: &str, line: &str) -> Finished {
        let mut command = self.engine.command("exec docker exec \"$@\"");
        command.args([
            "sh",
            &self.engine.name(name),
            "timeout",
            "120",
            "sh",
            "-c",
            line,
        ]);
        Finished::run(&mut command)
    }

    /// A property of a unit.
    pub fn property(&self, name: &str, unit: &str, property: &str) -> String {
        let line = format!("systemctl show --value -p {property} {unit}");
        self.on(name, &line).expect(0).trim().to_owned()
    }

    /// Waits until a unit is `active`, `inactive`, and so on.
    pub fn until_state(&self, name: &str, unit: &str, state: &str) {
        until(&format!("{unit} is {state} on {name}"), || {
            let is = self.property(name, unit, "ActiveState");
            (is == state).then_some(())
        });
    }
}
