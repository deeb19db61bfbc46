//! What a voter needs in order to start, before an upgrade and after a rollback.

use std::fs::{self, File};

use crate::support::once::Build::{self, Current, Released};
use crate::support::once::{Cluster, KillOnDrop, Lab};
use crate::support::ports::free_addr;
use crate::support::wait::until;

/// A sole voter on loopback, and a ticket for it.
struct Sole {
    lab: Lab,
    cluster: String,
}

impl Sole {
    fn new() -> Self {
        let mut lab = Lab::new();
        let cluster = format!("--voters a={} --secret-file secret", free_addr());
        lab.once("secret --out secret").expect(0);

        lab.write_private("ticket", &lab.once(&format!("ticket {cluster}")).expect(0));
        lab.ticket = Some(lab.path("ticket"));
        Self { lab, cluster }
    }

    /// Starts the voter, with the changelog's step for one that serves HTTP to a network.
    fn serve(&self, build: Build, more: &str) -> KillOnDrop {
        let line = format!("serve {} --data-dir data {more}", self.cluster);
        let mut command = self.lab.command(build.once());
        command
            .args(line.split_whitespace())
            .env("ONCE_HTTP_PLAIN", "allow")
            .env_remove("ONCE_TICKET_FILE")
            .stderr(File::create(self.lab.path("log")).unwrap());
        KillOnDrop(command.spawn().unwrap())
    }

    fn until_it_waits(&self) {
        until("the voter waits", || {
            let log = self.lab.lines("log").concat();
            log.contains("this voter has no data")
        });
    }
}

#[apply(test_case!)]
#[requires(LATEST_RELEASE)]
fn voter_that_serves_http_to_a_network_upgrades_and_rolls_back_without_init() {
    let sole = Sole::new();

    for (round, build) in [Released, Current, Released].into_iter().enumerate() {
        let _voter = sole.serve(build, "--http 0.0.0.0:0");
        assert_eq!(sole.lab.once(&format!("cell seed {round}")).expect(0), "0");
    }
}

#[apply(test_case!)]
#[requires(LATEST_RELEASE)]
fn directory_whose_names_were_corrected_opens_after_a_rollback() {
    let sole = Sole::new();

    for (build, more) in [
        (Released, "--empty-disk wait --cluster typo"),
        (Current, "--empty-disk wait"),
    ] {
        let _voter = sole.serve(build, more);
        sole.until_it_waits();
    }

    let _voter = sole.serve(Released, "");
    sole.lab.once("cell seed 1").expect(0);
}

#[apply(test_case!)]
#[requires(LATEST_RELEASE, SHARED_MEMORY_DIR)]
fn released_command_learns_why_a_voter_on_tmpfs_is_refused() {
    let mut cluster = Cluster::of([Current; 3]);
    cluster.kill(2);

    let memory = tempfile::tempdir_in("/dev/shm").unwrap();
    let dir = cluster.lab.path("data-c");
    fs::remove_dir_all(&dir).unwrap();
    std::os::unix::fs::symlink(memory.path(), dir).unwrap();
    cluster.more = "--empty-disk wait";
    cluster.serve(2);

    until("the replacement is refused", || {
        let refused = cluster.lab.using(Released).once("members replace c");
        assert_ne!(refused.code, Some(0));
        refused.err.contains("give it a persistent volume")
    });
}
