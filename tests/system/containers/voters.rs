//! What happens to voters in containers, and what their operators do.

use crate::support::container::cluster::{Cluster, NAMES, Writer};
use crate::support::container::engine::Engine;

#[apply(test_case!)]
#[requires(DOCKER)]
fn rolling_restart_fails_no_write() {
    let engine = Engine::with_image();
    let cluster = Cluster::start(engine);
    let writer = Writer::start(&cluster);
    for name in NAMES {
        let line = format!("docker restart -t 30 $P-{name}");
        cluster.engine.sh(&line).expect(0);
        cluster.until_healthy();
        writer.until_more();
    }
    writer.stop();
}

#[apply(test_case!)]
#[requires(DOCKER)]
fn disconnected_voter_stops_no_write_and_returns() {
    let engine = Engine::with_image();
    let cluster = Cluster::start(engine);
    let writer = Writer::start(&cluster);
    for name in NAMES {
        let line = format!("docker network disconnect $P-net $P-{name}");
        cluster.engine.sh(&line).expect(0);
        cluster.until_status(1, "1 of 3 voters down");
        writer.until_more();
        let line = format!("docker network connect $P-net $P-{name}");
        cluster.engine.sh(&line).expect(0);
        cluster.until_healthy();
    }
    writer.stop();
}

#[apply(test_case!)]
#[requires(DOCKER)]
fn voter_with_a_lost_volume_is_replaced() {
    let engine = Engine::with_image();
    let cluster = Cluster::start(engine);
    cluster.client("once run before -- true").expect(0);
    let remove = "docker rm -f $P-c && docker volume rm $P-data-c";
    cluster.engine.sh(remove).expect(0);
    cluster.serve("c", "");
    cluster.until_status(1, "once members replace c");
    cluster.client("once members replace c").expect(0);
    cluster.until_healthy();
    // It has all data: with it alone as a second voter the cluster stays available.
    cluster.engine.sh("docker stop -t 30 $P-a").expect(0);
    let rerun = cluster.client("once run before -- echo ran again");
    assert!(rerun.err.contains("nothing to do"), "{rerun:#?}");
    rerun.expect(0);
    cluster.client("once run after -- true").expect(0);
}

/// The container `$P-disk` keeps this file system when the voter stops.
const SMALL_DISK: &str = "\
    docker volume create --opt type=tmpfs --opt device=tmpfs --opt o=size=64m $P-data-c
    docker run -d --name $P-disk -v $P-data-c:/state $IMAGE sleep 1000";

#[apply(test_case!)]
#[requires(DOCKER)]
fn voter_with_a_full_disk_stops_and_returns_when_space_is_freed() {
    let engine = Engine::with_image();
    engine.sh(SMALL_DISK).expect(0);
    // `once init` refuses tmpfs.
    let cluster = Cluster::start_with(engine, "-e ONCE_EMPTY_DISK=bootstrap");
    let writer = Writer::start(&cluster);
    // `dd` fails when the disk is full.
    let fill = "docker exec $P-disk dd if=/dev/zero of=/state/other bs=4k";
    let filled = cluster.engine.sh(fill);
    assert!(filled.err.contains("No space left"), "{filled:#?}");
    // The log has set aside 1 MiB.
    let job = format!(
        r#"{{"schedule": "0 0 0 1 1 *", "isRecurring": false,
            "type": "AT_MOST_ONCE", "api": "https://a",
            "body": "{}"}}"#,
        "x".repeat(7_000)
    );
    for number in 0..200 {
        cluster
            .engine
            .write(&format!("jobs/job-{number}.json"), &job);
    }
    let copy = "docker cp jobs $P-client:/tmp/jobs";
    cluster.engine.sh(copy).expect(0);
    cluster.client("once jobs apply -f /tmp/jobs").expect(0);
    let code = cluster.engine.sh("docker wait $P-c").expect(0);
    assert_eq!(code.trim(), "69");
    let log = cluster.log("c");
    assert!(log.contains("the voter has stopped"), "{log}");
    writer.until_more();
    let free_space = "docker exec $P-disk rm /state/other && docker start $P-c";
    cluster.engine.sh(free_space).expect(0);
    cluster.until_healthy();
    writer.stop();
}

#[apply(test_case!)]
#[requires(DOCKER)]
fn voter_moves_to_another_address() {
    let engine = Engine::with_image();
    let mut cluster = Cluster::start(engine);
    let writer = Writer::start(&cluster);
    // The same name has another address.
    let address = |cluster: &Cluster| {
        let part = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}";
        let line = format!("docker inspect -f '{part}' $P-c");
        cluster.engine.sh(&line).expect(0)
    };
    let before = address(&cluster);
    let other = "docker run -d --name $P-other --network $P-net $IMAGE sleep 1000";
    let take = format!("docker rm -f $P-c && {other}");
    cluster.engine.sh(&take).expect(0);
    cluster.serve("c", "");
    assert_ne!(address(&cluster), before);
    cluster.until_healthy();
    writer.stop();

    // Another name and port, which only its own list has.
    cluster.engine.sh("docker rm -f $P-c").expect(0);
    let (old, new) = (cluster.engine.name("c:7400"), "moved:7500");
    cluster.voters = cluster.voters.replace(&old, new);
    cluster.serve("c", "--network-alias moved -e ONCE_BIND=0.0.0.0:7500");
    cluster.until_status(0, new);
}

#[apply(test_case!)]
#[requires(DOCKER)]
fn voters_connect_over_ipv6() {
    let engine = Engine::with_image();
    // Other tests, and other networks of this machine, have other ones.
    let subnet = format!(
        "fd{:02x}:{:x}",
        std::process::id() >> 16 & 0xff,
        std::process::id() & 0xffff
    );
    let create = format!("docker network create --ipv6 --subnet {subnet}::/64 $P-net");
    engine.sh(&create).expect(0);
    let address = |at: usize| format!("{subnet}::{:x}", 0xa + at);
    let voters = [0, 1, 2].map(|at| format!("{}=[{}]:7400", NAMES[at], address(at)));
    let cluster = Cluster::prepare(engine, voters.join(","));
    for (at, name) in NAMES.into_iter().enumerate() {
        cluster.serve(name, &format!("--ip6 {}", address(at)));
    }
    cluster.init();
    cluster.until_status(0, &subnet);
    cluster.client("once run task -- true").expect(0);
}
