//! `once init` and `ONCE_BOOTSTRAP`: the two ways in which waiting voters start a cluster.
//!
//! These voters are on loopback, so they get `--empty-disk wait`, which is the default elsewhere.

use std::fs;

use crate::support::once::{Cluster, KillOnDrop, Lab, NAMES, ended};
use crate::support::ports::free_addr;
use crate::support::wait::until;
use crate::voter::Voter;

const WAIT: &str = "--empty-disk wait";

const STARTED: &str = "a new cluster has started";

fn waiting() -> Cluster {
    let mut cluster = Cluster::prepare(WAIT);
    (0..3).for_each(|at| cluster.serve(at));
    cluster
}

/// Kills all voters, and starts them again with empty data directories.
fn lose_all_disks(cluster: &mut Cluster) {
    for (at, name) in NAMES.into_iter().enumerate() {
        cluster.kill(at);
        fs::remove_dir_all(cluster.lab.path(&format!("data-{name}"))).unwrap();
    }
    (0..3).for_each(|at| cluster.serve(at));
}

/// Waits until a voter has logged the setting that starts the cluster, and returns its ID.
fn logged_id(cluster: &Cluster, name: &str) -> String {
    until("the voter logs the ID", || {
        let log = cluster.lab.lines(&format!("{name}.log")).concat();
        let (_, rest) = log.split_once("set ONCE_BOOTSTRAP=")?;
        Some(rest.get(..16)?.to_owned())
    })
}

#[apply(test_case!)]
#[requires(PERSISTENT_TMP)]
fn sole_voter_that_other_machines_can_reach_waits_for_init() {
    let lab = Lab::new();
    let addr = free_addr();
    let voters = format!("--voters a={addr}");
    let bind = addr.replace("127.0.0.1", "0.0.0.0");
    let _voter = KillOnDrop(lab.start_line(&format!("serve {voters} --bind {bind}")));

    let ticket = until("the voter has made its secret", || {
        let made = lab.once(&format!("ticket {voters}"));
        (made.code == Some(0)).then_some(made.out)
    });
    lab.write_private("ticket", &ticket);
    until("a write names the step", || {
        let write = lab.once("--ticket-file ticket --answer-within 1s cell seed first");
        assert_ne!(write.code, Some(0));
        write.err.contains("if it is new, run `once init`")
    });

    // It finds the secret that the voter has generated.
    lab.once(&format!("init {voters}")).expect(0);
    let write = lab.once("--ticket-file ticket cell seed second");
    assert_eq!(write.expect(0).trim(), "second");
}

/// Its address as a voter is on loopback, but the values reach other hosts.
#[apply(test_case!)]
#[requires(PERSISTENT_TMP)]
fn sole_voter_that_serves_http_to_a_network_gives_no_second_value_without_its_volume() {
    let lab = Lab::new();
    let cluster = format!("--voters a={} --secret-file secret", free_addr());
    lab.once("secret --out secret").expect(0);
    lab.write_private("ticket", &lab.once(&format!("ticket {cluster}")).expect(0));

    let serve = || {
        let line = format!("serve {cluster} --data-dir volume/voter --http 0.0.0.0:0");
        let mut command = lab.command(env!("CARGO_BIN_EXE_once"));
        command
            .args(line.split(' '))
            .env("ONCE_HTTP_PLAIN", "refuse");
        KillOnDrop(command.spawn().unwrap())
    };
    let until_it_waits = || {
        until("a write names the step", || {
            let write = lab.once("--ticket-file ticket --answer-within 1s cell seed early");
            assert_ne!(write.code, Some(0));
            write.err.contains("put the original disks back") && write.err.contains("`once init`")
        });
    };

    let voter = serve();
    until_it_waits();
    lab.once(&format!("init {cluster}")).expect(0);
    lab.once("--ticket-file ticket cell seed first").expect(0);
    drop(voter);

    lab.script("mv volume unmounted").expect(0);
    let voter = serve();
    until_it_waits();
    drop(voter);

    lab.script("rm -r volume && mv unmounted volume").expect(0);
    let _voter = serve();
    let write = lab.once("--ticket-file ticket cell seed second");
    assert_eq!(write.expect(0), "first");
}

#[apply(test_case!)]
fn disposable_voter_that_serves_http_to_a_network_starts_by_itself() {
    let more = "--http 0.0.0.0:0 --empty-disk bootstrap";
    let voter = Voter::start("export ONCE_HTTP_PLAIN=refuse", more);
    assert_eq!(voter.lab.once("cell seed first").expect(0), "first");
}

#[apply(test_case!)]
fn only_the_start_of_a_cluster_warns_with_the_absolute_directory() {
    let mut voter = Voter::with_http("");
    let dir = voter.lab.path("data").canonicalize().unwrap();

    let log = voter.lab.lines("log");
    let start = log.iter().find(|line| line.contains(STARTED));
    let start = start.unwrap_or_else(|| panic!("{log:?}"));
    assert!(start.contains(&format!("dir={dir:?}")), "{start}");

    voter.restart();
    assert!(!voter.has_logged(STARTED));
}

#[apply(test_case!)]
#[requires(PERSISTENT_TMP)]
fn voter_that_has_waited_under_wrong_names_starts_under_the_right_ones() {
    let mut cluster = Cluster::prepare(WAIT);
    let common = format!(
        "serve {WAIT} --voters {} --secret-file secret",
        cluster.voters
    );
    let mistakes = [
        "--data-dir data-b --voter a",
        "--data-dir data-c --voter c --cluster typo",
    ];

    for mistake in mistakes {
        let mut command = cluster.lab.command(env!("CARGO_BIN_EXE_once"));
        command.args(format!("{common} {mistake}").split(' '));
        command.stderr(fs::File::create(cluster.lab.path("wrong.log")).unwrap());

        let _wrong = KillOnDrop(command.spawn().unwrap());
        until("the voter waits", || {
            let log = cluster.lab.lines("wrong.log").concat();
            log.contains("this voter has no data")
        });
    }

    (0..3).for_each(|at| cluster.serve(at));
    cluster.lab.once("init").expect(0);
    until("all voters are up", || {
        cluster.lab.once("status").code == Some(0)
    });

    // Now they have data.
    (0..3).for_each(|at| cluster.kill(at));
    for mistake in mistakes {
        let refused = cluster.lab.once(&format!("{common} {mistake}"));
        assert!(refused.err.contains("holds the data of"), "{refused:?}");
    }
}

#[apply(test_case!)]
#[requires(PERSISTENT_TMP)]
fn init_starts_the_cluster_once_and_prints_its_id() {
    let cluster = waiting();
    logged_id(&cluster, "a");

    let first = cluster.lab.json("--json init");
    let id = first["clusterId"].as_str().unwrap();
    assert_eq!(first["started"], true);
    cluster.lab.once("cell seed first").expect(0);
    until("the voter logs the cluster", || {
        cluster.has_logged(0, &format!("{STARTED} cluster_id={id}"))
    });

    let second = cluster.lab.once("init").expect(0);
    let unchanged = format!("the cluster {id} already exists, so nothing was changed\n");
    assert_eq!(second, unchanged);
}

#[apply(test_case!)]
#[requires(PERSISTENT_TMP)]
fn init_names_a_missing_voter_and_waits_for_it() {
    let mut cluster = Cluster::prepare(WAIT);
    (0..2).for_each(|at| cluster.serve(at));
    until("init names the missing voter", || {
        let init = cluster.lab.once("init --answer-within 1s");
        assert_eq!(init.code, Some(69));
        init.err.contains("does not reach c")
    });

    let init = cluster.lab.start_line("init --answer-within 2m");
    cluster.serve(2);
    assert!(ended(init).expect(0).starts_with("started the cluster "));
}

#[apply(test_case!)]
#[requires(PERSISTENT_TMP)]
fn init_takes_the_secret_but_no_application_ticket() {
    let mut cluster = waiting();
    let options = format!("--voters {} --secret-file secret", cluster.voters);
    let ticket = cluster.lab.once(&format!("ticket {options}")).expect(0);
    cluster.lab.write_private("ticket", &ticket);

    let denied = cluster.lab.once("init");
    assert_ne!(denied.code, Some(0));
    assert!(denied.err.contains("admin"), "{denied:?}");

    // An exported ticket may belong to another cluster than the command line.
    let ambiguous = cluster.lab.once(&format!("init {options}"));
    assert_eq!(ambiguous.code, Some(64));
    assert!(ambiguous.err.contains("two clusters"), "{ambiguous:?}");

    cluster.lab.ticket = None;
    cluster.lab.once(&format!("init {options}")).expect(0);
}

#[apply(test_case!)]
#[requires(PERSISTENT_TMP, SHARED_MEMORY_DIR)]
fn init_refuses_a_voter_on_tmpfs() {
    let mut cluster = Cluster::prepare(WAIT);
    let memory = tempfile::tempdir_in("/dev/shm").unwrap();
    std::os::unix::fs::symlink(memory.path(), cluster.lab.path("data-c")).unwrap();
    (0..3).for_each(|at| cluster.serve(at));

    until("init names the voter", || {
        let init = cluster.lab.once("init --answer-within 1s");
        assert_eq!(init.code, Some(69));
        init.err.contains("c keeps its data on temporary storage")
    });
}

#[apply(test_case!)]
#[requires(PERSISTENT_TMP)]
fn logged_id_starts_the_cluster_and_is_harmless_afterward() {
    let mut cluster = waiting();
    let id = logged_id(&cluster, "c");

    cluster.more = format!("{WAIT} --bootstrap {id}").leak();
    cluster.kill(2);
    cluster.serve(2);
    cluster.lab.once("cell seed first").expect(0);

    lose_all_disks(&mut cluster);
    until("the status says why", || {
        let status = cluster.lab.once("status").expect(69);
        status.contains("no voter has data")
    });
    assert!(cluster.has_logged(0, &format!("{id} belongs to no empty voter")));
}

#[apply(test_case!)]
#[requires(PERSISTENT_TMP)]
fn running_command_learns_that_its_cluster_was_replaced() {
    let mut cluster = waiting();
    cluster.lab.once("init").expect(0);
    let work = "sh -c 'echo > started; for n in $(seq 2000); do [ -e go ] || sleep 0.1; done'";
    let run = cluster.lab.start_line(&format!("run task -- {work}"));
    cluster.lab.until_written("started");

    lose_all_disks(&mut cluster);
    cluster.lab.once("init").expect(0);
    fs::write(cluster.lab.path("go"), "").unwrap();

    let run = ended(run);
    assert!(run.err.contains("bootstrapped again"), "{run:?}");
    run.expect(79);
}

#[apply(test_case!)]
fn value_that_is_no_id_is_refused() {
    let refused = Lab::new().script("ONCE_BOOTSTRAP=true once serve");
    assert!(refused.err.contains("16 hexadecimal digits"), "{refused:?}");
    refused.expect(64);
}

#[apply(test_case!)]
#[requires(PERSISTENT_TMP)]
fn backup_is_restored_into_a_directory_in_which_a_voter_has_waited() {
    let mut cluster = waiting();
    cluster.lab.once("init").expect(0);
    cluster.lab.once("cell seed first").expect(0);
    cluster.lab.once("backup nightly").expect(0);
    let restore = "restore nightly --voter a --data-dir data-a";

    // A member's directory stays refused.
    cluster.kill(0);
    let refused = cluster.lab.once(restore);
    assert!(
        refused.err.contains("contains a voter's data"),
        "{refused:?}"
    );
    cluster.serve(0);

    lose_all_disks(&mut cluster);
    logged_id(&cluster, "a");
    assert_ne!(cluster.lab.once(restore).code, Some(0), "it is running");

    cluster.kill(0);
    cluster.lab.once(restore).expect(0);
    cluster.serve(0);
    let grow = format!("members set {}", cluster.voters);
    until("the others are added", || {
        cluster.lab.once(&grow).code == Some(0)
    });
    assert_eq!(cluster.lab.once("cell seed").expect(0).trim(), "first");
}

/// Only the identity file is an old copy, so the log and the state may be the last copy of the
/// data.
#[apply(test_case!)]
#[requires(PERSISTENT_TMP)]
fn restore_keeps_data_beside_the_identity_of_an_empty_voter() {
    let mut cluster = waiting();
    logged_id(&cluster, "a");
    cluster.lab.script("cp data-a/identity empty").expect(0);
    cluster.lab.once("init").expect(0);
    until("all voters are up", || {
        cluster.lab.once("status").code == Some(0)
    });
    cluster.lab.once("backup nightly").expect(0);

    cluster.kill(0);
    let mix = "cp empty data-a/identity && cp -a data-a before";
    cluster.lab.script(mix).expect(0);
    let refused = cluster.lab.once("restore nightly --data-dir data-a");
    assert!(
        refused.err.contains("contains a voter's data"),
        "{refused:?}"
    );
    cluster.lab.script("diff -r before data-a").expect(0);
}
