//! The manual's figures for memory hold as the limits of containers.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Barrier;
use std::thread;

use futures::{StreamExt, stream};
use raft_once::{Network, OnceMap, Pending, Ticket};

use crate::support::container::engine::{Engine, until};
use crate::support::container::images::example;
use crate::support::container::page;
use crate::support::ports::free_addr;
use crate::support::wait::{HANG_TIMEOUT, SESSION_TIMEOUT, within};

/// What a voter takes for its own work, and the limit that also covers its clients' buffers.
const OWN_MIB: u32 = 256;
const LIMIT_GIB: u32 = 1;

const NAMES: [&str; 3] = ["a", "b", "c"];

#[apply(test_case!)]
fn manual_and_examples_give_the_tested_figures() {
    let manual = page::text("docs/operations.md");
    assert!(manual.contains(&format!("memory limit of {LIMIT_GIB} GiB")));
    assert!(manual.contains(&format!("at most {OWN_MIB} MiB, half of that")));

    let resources = format!("memory: {OWN_MIB}Mi}}, limits: {{memory: {LIMIT_GIB}Gi}}");
    for (file, setting) in [
        ("kubernetes.yaml", resources.clone()),
        ("service.yaml", resources),
        ("compose.cluster.yaml", format!("mem_limit: {LIMIT_GIB}g")),
        ("once.service", format!("MemoryMax={LIMIT_GIB}G")),
    ] {
        assert!(example(file).contains(&setting), "{file}");
    }
}

/// The state outgrows the limit, so no step can hold all of it in memory.
#[apply(test_case!)]
#[requires(DOCKER)]
fn voters_stay_within_their_memory_with_values_of_any_size() {
    let voters = Voters::start();

    // Without `c`, the others keep their logs, and `c` later needs the whole state.
    voters.docker("kill", "c");
    for (value_bytes, count) in [(10_000, 4_000), (100_000, 800), (1_000_000, 180)] {
        voters.write(value_bytes, count);
    }
    voters.report("writes", &["a", "b"]);

    voters.docker("kill", "a");
    voters.docker("start", "a");
    voters.docker("start", "c");
    voters.until_succeeds("status");
    voters.until_succeeds("backup backup");
    voters.report("replay, catch-up and backup", &NAMES);

    let raise = format!("update --memory {LIMIT_GIB}g --memory-swap {LIMIT_GIB}g");
    for name in NAMES {
        voters.docker(&raise, name);
    }
    voters.send_burst(600);
    voters.until_succeeds("status");
    voters.report("a burst over HTTP", &NAMES);
}

/// Three voters on the loopback interface, each in a container that is limited to [`OWN_MIB`].
struct Voters {
    engine: Engine,
    ticket: String,
    /// The HTTP address of `a`.
    http: String,
}

impl Voters {
    fn start() -> Self {
        let engine = Engine::with_image();
        let list = NAMES
            .map(|name| format!("{name}={}", free_addr()))
            .join(",");
        let cluster = format!("--voters {list} --secret-file secret");
        let once = env!("CARGO_BIN_EXE_once");
        let line = format!("'{once}' secret --out secret && '{once}' ticket --may admin {cluster}");
        let ticket = engine.sh(&line).expect(0).trim().to_owned();

        let [http, ..] = NAMES.map(|name| {
            let http = free_addr();
            let line = format!(
                "docker run -d --name $P-{name} --network host -v $PWD/secret:/secret:ro \
                 --memory {OWN_MIB}m --memory-swap {OWN_MIB}m $IMAGE \
                 once serve --voter {name} {cluster} --data-dir /data --http {http}"
            );
            engine.sh(&line).expect(0);
            http
        });

        let voters = Self {
            engine,
            ticket,
            http,
        };
        voters.until_succeeds("status");
        voters
    }

    fn docker(&self, command: &str, name: &str) {
        let line = format!("docker {command} $P-{name}");
        self.engine.sh(&line).expect(0);
    }

    /// Repeats a command of `once` until it succeeds.
    fn until_succeeds(&self, line: &str) {
        let once = env!("CARGO_BIN_EXE_once");
        let command = format!("ONCE_TICKET={} '{once}' {line}", self.ticket);
        until(line, || {
            self.assert_none_was_killed();
            self.engine.sh(&command).code == Some(0)
        });
    }

    fn assert_none_was_killed(&self) {
        let line = "docker inspect -f '{{.State.OOMKilled}}' $P-a $P-b $P-c";
        assert_eq!(self.engine.sh(line).expect(0), "false\n".repeat(3));
    }

    /// Prints the peak memory of these voters, which fails unless they are running.
    fn report(&self, step: &str, names: &[&str]) {
        self.assert_none_was_killed();
        for name in names {
            let line = format!("docker exec $P-{name} grep VmHWM /proc/1/status");
            print!("{name} after {step}: {}", self.engine.sh(&line).expect(0));
        }
    }

    /// Writes `count` values from eight concurrent callers.
    #[tokio::main(flavor = "current_thread")]
    async fn write(&self, value_bytes: usize, count: u32) {
        let ticket: Ticket = self.ticket.parse().unwrap();
        let network = Network::join(ticket).await.unwrap();
        let map = &OnceMap::<u32, String>::writer(&network, value_bytes.to_string());

        let claim = |key| async move {
            let mut pending = Pending::from("x".repeat(value_bytes));
            while let Err(error) = map.claim_pending(key, &mut pending).await {
                assert!(error.is_retryable(), "{error}");
                self.assert_none_was_killed();
            }
        };
        let claims = stream::iter(0..count).for_each_concurrent(8, claim);
        within("the writes", SESSION_TIMEOUT, claims).await;
        network.shutdown().await;
    }

    /// Sends one value of 1 MB from each of `clients` at the same time. The voter may refuse any of
    /// them, also by closing its connection.
    fn send_burst(&self, clients: usize) {
        let (value, all_ready) = (vec![b'x'; 1_000_000], Barrier::new(clients));
        let put = |key: usize| {
            let head = format!(
                "PUT /api/maps/burst/{key} HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {}\r\n\
                 Content-Length: {}\r\n\r\n",
                self.ticket,
                value.len()
            );
            all_ready.wait();

            let mut stream = TcpStream::connect(&self.http)?;
            stream.set_read_timeout(Some(HANG_TIMEOUT))?;
            stream.set_write_timeout(Some(HANG_TIMEOUT))?;
            stream.write_all(head.as_bytes())?;
            stream.write_all(&value)?;
            let mut status = [0; 12];
            stream.read_exact(&mut status).map(|()| status)
        };

        let statuses: Vec<_> = thread::scope(|scope| {
            let put = &put;
            let senders = (0..clients).map(|key| scope.spawn(move || put(key)));
            let senders: Vec<_> = senders.collect();
            let responses = senders.into_iter().flat_map(|it| it.join().unwrap());
            responses.collect()
        });

        // Any other response would mean that the requests never reached the buffers.
        assert!(!statuses.is_empty());
        for status in &statuses {
            let code = String::from_utf8_lossy(&status[9..]);
            assert!(["200", "429", "503"].contains(&&*code), "{code}");
        }
    }
}
