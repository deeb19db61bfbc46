//! `examples/http/idempotency.py` as three processes beside three voters.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::process::Stdio;
use std::thread::{self, JoinHandle};

use nix::sys::signal::Signal;

use crate::support::once::{Cluster, KillOnDrop, signal};
use crate::support::wait::until;
use crate::web::{addr_of, request};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// An order whose charge has its effect, and then waits for [`Service::finish_charges`].
const SLOW: &str = "slow";

type Response = (u16, String);

/// The response to a charge that followed those of the other replicas in `names`.
fn charged_by(names: &str) -> Response {
    (201, format!("charged by {names}"))
}

struct Service {
    cluster: Cluster,
    voters: [SocketAddr; 3],
}

impl Service {
    /// Starts the voters, and replicas that each prefer another one. `hold` is in seconds.
    fn start(hold: u32) -> (Self, [Replica; 3]) {
        let cluster = Cluster::start_with("--http 127.0.0.1:0");
        let voters = ["a.log", "b.log", "c.log"].map(|log| addr_of(&cluster.lab, log));
        let service = Self { cluster, voters };
        let replicas = [0, 1, 2].map(|at| service.replica(at, hold));
        for replica in &replicas {
            assert_eq!(replica.pay_with_retries("ready", "x").0, 201);
        }
        (service, replicas)
    }

    fn replica(&self, at: usize, hold: u32) -> Replica {
        let (lab, name) = (&self.cluster.lab, ["a", "b", "c"][at]);
        let mut urls = self.voters.map(|addr| format!("http://{addr}"));
        urls.rotate_left(at);
        let mut command = lab.command("python3");
        command
            .args([
                "-B",
                &format!("{ROOT}/tests/cli/http/idempotency/replica.py"),
                name,
            ])
            .env("PYTHONPATH", format!("{ROOT}/examples/http"))
            .env("ONCE_URLS", urls.join(","))
            .env("HOLD", hold.to_string())
            .envs([("HTTP", "127.0.0.1:0"), ("no_proxy", "127.0.0.1")])
            .stdout(File::create(lab.path(name)).unwrap())
            .stderr(Stdio::inherit());
        let mut process = KillOnDrop(command.spawn().unwrap());
        let addr = until("the replica listens", || {
            assert_eq!(process.try_wait().unwrap(), None);
            let output = fs::read_to_string(lab.path(name)).unwrap();
            let line = output.strip_prefix("HTTP at ")?.strip_suffix('\n')?;
            line.parse().ok()
        });
        Replica { process, addr }
    }

    /// Returns the names of the replicas that have charged for `key`, in order.
    fn ledger(&self, key: &str) -> String {
        self.cluster.lab.lines(&format!("{key}.ledger")).concat()
    }

    /// Sends a slow order, and waits until its charge has had its effect.
    fn start_charge(&self, replica: &Replica, key: &'static str) -> JoinHandle<Response> {
        let addr = replica.addr;
        let request = thread::spawn(move || pay(addr, key, SLOW));
        until("the charge starts", || !self.ledger(key).is_empty());
        request
    }

    fn finish_charges(&self) {
        fs::write(self.cluster.lab.path("finish"), "").unwrap();
    }
}

struct Replica {
    process: KillOnDrop,
    addr: SocketAddr,
}

impl Replica {
    fn pay(&self, key: &str, order: &str) -> Response {
        pay(self.addr, key, order)
    }

    /// Retries as a client does, while the payment is in progress or the cluster is unavailable.
    fn pay_with_retries(&self, key: &str, order: &str) -> Response {
        until("the payment has a result", || {
            Some(self.pay(key, order)).filter(|(status, _)| ![409, 503].contains(status))
        })
    }

    fn expect_clean_exit(&mut self) {
        assert!(until("the replica exits", || self.process.try_wait().unwrap()).success());
    }
}

fn pay(addr: SocketAddr, key: &str, order: &str) -> Response {
    let headers = [("Idempotency-Key", key)];
    let response = request(addr, "POST", "/payments", &headers, Some(order));
    (response.status, response.body)
}

#[apply(test_case!)]
#[requires(PYTHON)]
fn duplicates_charge_once_and_only_a_failed_charge_is_repeated() {
    let (service, replicas) = Service::start(60);
    let [a, b, c] = &replicas;
    thread::scope(|scope| {
        let racing = [a, b, c, a, b, c].map(|it| scope.spawn(|| it.pay_with_retries("race", "x")));
        let responses = racing.map(|request| request.join().unwrap());
        assert_eq!(service.ledger("race").len(), 1);
        assert_eq!(responses[..], vec![charged_by(&service.ledger("race")); 6]);
    });

    let first = service.start_charge(a, "k");
    assert_eq!([a, b, c].map(|it| it.pay("k", SLOW).0), [409; 3]);
    service.finish_charges();
    assert_eq!(first.join().unwrap(), charged_by("a"));
    assert_eq!(b.pay("k", SLOW), charged_by("a"));
    assert_eq!(c.pay("k", "another order").0, 422);
    assert_eq!(a.pay("", "x").0, 400);
    assert_eq!(a.pay(&"k".repeat(256), "x").0, 400);

    assert_eq!(a.pay("failing", "fails at a").0, 502);
    assert_eq!(b.pay("failing", "fails at a"), charged_by("ab"));
    for replica in [a, b] {
        assert_eq!(replica.pay("large", "huge"), (201, String::new()));
        assert_eq!(replica.pay("empty", "silent"), (201, String::new()));
    }
    assert_eq!([service.ledger("large"), service.ledger("empty")], ["a"; 2]);
}

#[apply(test_case!)]
#[requires(PYTHON)]
fn charge_is_stored_although_the_quorum_restarts_before_its_commit() {
    let (mut service, [a, b, _c]) = Service::start(60);
    let first = service.start_charge(&a, "k");
    service.cluster.kill(1);
    service.cluster.kill(2);
    service.finish_charges();
    assert_eq!(b.pay("new", "x").0, 503);
    service.cluster.serve(1);
    assert_eq!(first.join().unwrap(), charged_by("a"));
    assert_eq!(b.pay_with_retries("k", SLOW), charged_by("a"));
}

#[apply(test_case!)]
#[requires(PYTHON)]
fn key_is_renewed_while_its_replica_lives_and_passes_on_when_it_is_killed() {
    let (service, [a, b, c]) = Service::start(2);
    let _first = service.start_charge(&a, "k");
    let bearer = format!("Bearer {}", service.cluster.lab.lines("ticket")[0]);
    let send = |method, path: &str| {
        let headers = [("Authorization", &*bearer)];
        request(service.voters[0], method, path, &headers, None)
    };
    // Without renewals, the charge's reservation would expire before this later and longer one.
    send("POST", "/api/cells/timer/reserve?id=first&hold=3s").expect(202);
    send("POST", "/api/cells/timer/reserve?id=second&wait=50s").expect(202);
    send("POST", "/api/cells/timer/release?id=second").expect(204);
    until("the charge holds its key", || {
        send("GET", "/api/leases?namespace=raft-once.init").json()["total"] == 1
    });

    drop(a);
    service.finish_charges();
    assert_eq!(b.pay_with_retries("k", SLOW), charged_by("ab"));
    assert_eq!(c.pay_with_retries("k", SLOW), charged_by("ab"));
}

#[apply(test_case!)]
#[requires(PYTHON)]
fn charge_is_stored_despite_sigterm_and_the_death_of_its_voter() {
    let (mut service, [mut a, b, _c]) = Service::start(60);
    let first = service.start_charge(&a, "k");
    service.cluster.kill(0);
    assert_eq!(b.pay_with_retries("other", "x"), charged_by("b"));
    signal(&a.process, Signal::SIGTERM);
    until("the replica drains", || {
        service.cluster.lab.lines("a").contains(&"draining".into())
    });
    service.finish_charges();
    assert_eq!(first.join().unwrap(), charged_by("a"));
    a.expect_clean_exit();
    assert_eq!(b.pay_with_retries("k", SLOW), charged_by("a"));
}

/// The charge never ends, so the test waits for the example's drain timeout.
#[apply(test_case!)]
#[requires(PYTHON)]
fn replica_without_a_quorum_replays_responses_and_still_exits() {
    let (mut service, [mut a, b, _c]) = Service::start(60);
    assert_eq!(b.pay("k", "x"), charged_by("b"));
    // The voter that will remain has applied the response once it has replayed it.
    assert_eq!(a.pay("k", "x"), charged_by("b"));
    let _hanging = service.start_charge(&a, "hanging");
    service.cluster.kill(1);
    service.cluster.kill(2);
    signal(&a.process, Signal::SIGTERM);
    assert_eq!(b.pay("new", "x").0, 503);
    assert_eq!(service.ledger("new"), "");
    assert_eq!(b.pay("k", "x"), charged_by("b"));
    a.expect_clean_exit();
}
