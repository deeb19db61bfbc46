//! The shipped alert rules, evaluated by Prometheus's own `promtool`: on written series, and on
//! those of real voters.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use rcgen::{CertificateParams, KeyPair};

use super::health::{stall, stallable_cluster};
use super::scrapes::{History, SCRAPE_INTERVAL, Scrape, get, test_rules};
use crate::support::once::{Cluster, KillOnDrop, Lab, NAMES};
use crate::support::ports::free_addr;
use crate::support::wait::until;
use crate::voter::Voter;

const HEALTH: &str = "--health 127.0.0.1:0";

/// Longer than any rule waits.
const LONG: Duration = Duration::from_mins(20);

#[apply(test_case!)]
#[requires(PROMTOOL)]
fn alerts_fire_for_dead_voters_no_leader_corruption_and_skew() {
    test_rules(Path::new("tests/cli/operations/alerts.yaml"));
}

#[apply(test_case!)]
#[requires(PROMTOOL)]
fn alerts_fire_if_no_backup_has_succeeded_for_two_days_or_ever() {
    test_rules(Path::new("tests/cli/operations/cron_job_alerts.yaml"));
    test_rules(Path::new("tests/cli/operations/timer_alerts.yaml"));
}

/// Returns the health port of a running voter, once it has logged that.
fn health_addr(cluster: &Cluster, at: usize) -> Option<String> {
    let log = cluster.lab.lines(&format!("{}.log", NAMES[at]));
    let addr = log.iter().find_map(|line| line.split_once("probes at "))?.1;
    Some(addr.into())
}

/// Scrapes all running voters until `condition` holds.
fn scrape_when(cluster: &Cluster, what: &str, condition: impl Fn(&Scrape) -> bool) -> Scrape {
    until(what, || {
        let mut running = (0..3).filter(|at| cluster.nodes[*at].is_some());
        let add = |scrape: Scrape, at| scrape.with_voter(&health_addr(cluster, at)?);
        running.try_fold(Scrape::default(), add).filter(&condition)
    })
}

fn are_linked(scrape: &Scrape) -> bool {
    scrape.sum(&["raft_once_links{", "kind=\"voter\""]) == 6.0
}

fn scrape_when_healthy(cluster: &Cluster) -> Scrape {
    for at in 0..3 {
        until("a voter is ready", || {
            get(&health_addr(cluster, at)?, "/readyz")
        });
    }

    scrape_when(cluster, "all voters have a leader", |scrape| {
        are_linked(scrape) && scrape.sum(&["raft_once_has_leader"]) == 3.0
    })
}

/// Starts a history with a cluster that has been healthy for a long time.
fn healthy_history(cluster: &Cluster) -> History {
    let mut history = History::default();
    history.hold(scrape_when_healthy(cluster), LONG);
    history
}

fn leader(cluster: &Cluster) -> usize {
    until("there is a leader", || {
        let status = cluster.lab.once("status --json").out;
        let status: serde_json::Value = serde_json::from_str(&status).ok()?;
        status["leader"].as_str().map(Cluster::at)
    })
}

/// Restarts the voter `c` without its data, and waits until the others know that.
fn lose_disk(cluster: &mut Cluster) {
    cluster.kill(2);
    fs::remove_dir_all(cluster.lab.path("data-c")).unwrap();
    cluster.serve(2);

    until("c has no data", || {
        let members = cluster.lab.once("members").out;
        members.contains("once members replace c")
    });
}

/// Each restart is that of the Raft leader if possible, which causes the most elections.
#[apply(test_case!)]
#[requires(PROMTOOL)]
fn no_alert_fires_in_a_rolling_restart() {
    let mut cluster = Cluster::start_with(HEALTH);
    let mut history = healthy_history(&cluster);

    let mut remaining = vec![0, 1, 2];
    while !remaining.is_empty() {
        let leader = leader(&cluster);
        let next = remaining.iter().position(|at| *at == leader);
        let at = remaining.remove(next.unwrap_or(0));

        cluster.terminate(at);
        assert_eq!(cluster.wait_for_exit(at, false), Some(0));
        let stopped = scrape_when(&cluster, "the others respond", |_| true);
        history.hold(stopped, SCRAPE_INTERVAL);

        cluster.serve(at);
        let starting = scrape_when(&cluster, "the voter responds", |_| true);
        history.hold(starting, SCRAPE_INTERVAL);
        history.hold(scrape_when_healthy(&cluster), SCRAPE_INTERVAL);
    }

    history.hold(scrape_when_healthy(&cluster), LONG);
    history.assert_fired(&[]);
}

#[apply(test_case!)]
#[requires(PROMTOOL)]
fn dead_voter_is_reported() {
    let mut cluster = Cluster::start_with(HEALTH);
    let mut history = healthy_history(&cluster);

    cluster.kill(2);
    let without_c = scrape_when(&cluster, "a and b have only each other", |scrape| {
        scrape.sum(&["raft_once_links{", "kind=\"voter\""]) == 2.0
            && scrape.sum(&["raft_once_has_leader"]) == 2.0
    });
    history.hold(without_c, LONG);
    history.assert_fired(&["OnceVoterNotLinked"]);
}

#[apply(test_case!)]
#[requires(PROMTOOL)]
fn empty_voter_is_reported() {
    let mut cluster = Cluster::start_with(HEALTH);
    let mut history = healthy_history(&cluster);

    lose_disk(&mut cluster);
    let empty = scrape_when(&cluster, "c is connected", |scrape| {
        are_linked(scrape) && scrape.sum(&["raft_once_has_leader"]) == 2.0
    });
    history.hold(empty, LONG);
    history.assert_fired(&["OnceVoterEmptyOrBehind"]);
}

#[apply(test_case!)]
#[requires(PROMTOOL, PRELOAD)]
fn lagging_voter_is_reported() {
    let (cluster, _library) = stallable_cluster(HEALTH);
    let mut history = healthy_history(&cluster);

    stall(&cluster, (leader(&cluster) + 1) % 3);
    let mut writes = 0;
    let lagging = until("the follower lags", || {
        writes += 1;
        cluster.lab.once(&format!("run {writes} -- true")).expect(0);

        let scrape = scrape_when(&cluster, "the voters respond", |_| true);
        let is_stalled = scrape.sum(&["raft_once_store_stalled_seconds_total"]) > 0.0;
        (is_stalled && scrape.sum(&["raft_once_has_leader"]) == 2.0).then_some(scrape)
    });
    history.hold(lagging, LONG);
    history.assert_fired(&["OnceDiskStalled", "OnceVoterEmptyOrBehind"]);
}

/// Returns a voter without peers, and the address of its health port.
fn sole_voter(setup: &str, more: &str) -> (Voter, String) {
    let addr = free_addr();
    let voter = Voter::start(setup, &format!("--health {addr} {more}"));
    until("the voter is ready", || get(&addr, "/readyz"));
    (voter, addr)
}

fn scrape_sole_voter(addr: &str, metric: &str) -> Scrape {
    until(format!("{metric} is above 0"), || {
        let scrape = Scrape::default().with_voter(addr)?;
        (scrape.sum(&[metric]) > 0.0).then_some(scrape)
    })
}

#[apply(test_case!)]
#[requires(PROMTOOL)]
fn sole_voter_raises_no_alert_until_it_refuses_a_ticket() {
    let (voter, addr) = sole_voter(":", "");
    let mut history = History::default();
    history.hold(scrape_sole_voter(&addr, "raft_once_has_leader"), LONG);
    history.assert_fired(&[]);

    voter.use_ticket("--expires 1s");
    until("the ticket is refused", || {
        voter.lab.once("list").err.contains("has expired")
    });

    history.hold(scrape_sole_voter(&addr, "reason=\"secret\""), LONG);
    history.assert_fired(&["OnceCredentialRefused"]);
}

#[apply(test_case!)]
#[requires(PROMTOOL)]
fn certificate_is_reported_two_weeks_before_it_expires() {
    let (files, key) = (Lab::new(), KeyPair::generate().unwrap());
    files.write_private("key.pem", &key.serialize_pem());
    let setup = format!("cp {}/*.pem .", files.path("").display());
    let options = "--http 127.0.0.1:0 --http-cert-file chain.pem --http-key-file key.pem";

    for (days, alerts) in [(15, &[][..]), (13, &["OnceCertificateExpiring"])] {
        let mut params = CertificateParams::new(["voter.example".into()]).unwrap();
        params.not_after = (SystemTime::now() + Duration::from_hours(24 * days)).into();
        files.write_private("chain.pem", &params.self_signed(&key).unwrap().pem());

        let (_voter, addr) = sole_voter(&setup, options);
        let mut history = History::default();
        history.hold(scrape_sole_voter(&addr, "certificate_expiry"), LONG);
        history.assert_fired(alerts);
    }
}

#[apply(test_case!)]
#[requires(PROMTOOL, PRELOAD)]
fn learner_that_is_never_promoted_is_reported() {
    let (mut cluster, _library) = stallable_cluster(HEALTH);
    scrape_when_healthy(&cluster);
    lose_disk(&mut cluster);

    // The stall keeps the replacement from finishing before its command is interrupted.
    let marker = stall(&cluster, 2);
    let replace = KillOnDrop(cluster.lab.start_line("members replace c"));
    until("c is added", || {
        let members = cluster.lab.once("members").out;
        members.contains("guest") || members.contains("learner")
    });
    drop(replace);

    // The leader continues a request that has begun, so it must forget it.
    let leader = leader(&cluster);
    cluster.kill(leader);
    cluster.serve(leader);
    fs::remove_file(marker).unwrap();

    let learning = scrape_when(&cluster, "c has caught up", |scrape| {
        are_linked(scrape)
            && scrape.sum(&["raft_once_is_learner"]) == 1.0
            && scrape.sum(&["raft_once_has_leader"]) == 3.0
    });

    // The history begins only now, so that it lacks the stall.
    let mut history = History::default();
    history.hold(learning, LONG);
    history.assert_fired(&["OnceLearnerNotPromoted"]);
}

#[apply(test_case!)]
#[requires(PROMTOOL)]
fn automatic_replacement_is_reported() {
    let mut cluster = Cluster::start_with(HEALTH);
    let mut history = healthy_history(&cluster);

    cluster.more = "--health 127.0.0.1:0 --empty-disk rejoin";
    cluster.kill(2);
    fs::remove_dir_all(cluster.lab.path("data-c")).unwrap();
    cluster.serve(2);
    scrape_when(&cluster, "c is replaced", |scrape| {
        scrape.sum(&["raft_once_automatic_replacements_total"]) == 1.0
    });

    history.hold(scrape_when_healthy(&cluster), LONG);
    history.assert_fired(&["OnceVoterReplaced"]);
}
