//! A continuous workload from both builds, and the checks of its results.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use futures::StreamExt;
use raft_once::{Network, Ticket};
use tokio::runtime::Runtime;

use super::client;
use crate::support::once::Build::{Current, Released};
use crate::support::once::{Cluster, Lab, ended, released_program};
use crate::support::wait::until;

/// Leaves CPU time for the voters.
const ROUND_INTERVAL: Duration = Duration::from_millis(200);

/// The winner of each cell, as one client sees it.
type Winners = Arc<Mutex<Vec<String>>>;

pub struct Load {
    is_stopped: Arc<AtomicBool>,
    /// Returns how many tasks both builds have run to the end.
    commands: JoinHandle<usize>,
    old_client: Child,
    new_client: Runtime,
    /// By build: old, new.
    winners: [Winners; 2],
}

impl Load {
    pub fn start(cluster: &Cluster) -> Self {
        for name in ["AT_MOST_ONCE", "AT_LEAST_ONCE"] {
            let script = format!("echo $ONCE_IDEMPOTENCY_KEY >> {name}");
            let job = format!(
                r#"{{"schedule": "* * * * * *", "type": "{name}", "isRecurring": true,
                    "command": ["sh", "-c", "{script}"]}}"#
            );
            cluster.lab.write_private(&format!("{name}.json"), &job);
        }
        let apply = "jobs apply -f AT_MOST_ONCE.json AT_LEAST_ONCE.json";
        cluster.lab.using(Released).once(apply).expect(0);

        let is_stopped = Arc::new(AtomicBool::new(false));
        let (lab, stopped) = (cluster.lab.clone(), is_stopped.clone());
        let commands = std::thread::spawn(move || run_commands(&lab, &stopped));

        let winners: [Winners; 2] = Default::default();
        let mut old_client = Command::new(released_program("client"))
            .arg(cluster.lab.path("ticket"))
            .arg("old")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("a program of the release");
        let stdout = BufReader::new(old_client.stdout.take().expect("a pipe"));
        let known = winners[0].clone();
        std::thread::spawn(move || {
            for line in stdout.lines().map_while(Result::ok) {
                known.lock().unwrap().push(line);
            }
        });
        let new_client = Runtime::new().expect("a runtime");
        let (ticket, known) = (cluster.lab.lines("ticket").concat(), winners[1].clone());
        new_client.spawn(async move {
            client::run(&ticket, "new", |winner| known.lock().unwrap().push(winner)).await;
        });
        Self {
            is_stopped,
            commands,
            old_client,
            new_client,
            winners,
        }
    }

    /// Waits until every workload has made progress.
    pub fn wait_for_progress(&self, cluster: &Cluster) {
        let done = || {
            let files = ["ran", "tokens", "AT_MOST_ONCE", "AT_LEAST_ONCE"];
            let lines = files.map(|file| cluster.lab.lines(file).len());
            let known = self
                .winners
                .each_ref()
                .map(|known| known.lock().unwrap().len());
            [&lines[..], &known].concat()
        };
        let before = done();
        until("both builds make progress", || {
            let now = done();
            before
                .iter()
                .zip(now)
                .all(|(before, now)| *before < now)
                .then_some(())
        });
    }

    /// Stops the load, and asserts that no acknowledged write is lost and nothing ran twice.
    pub fn check(mut self, cluster: &Cluster) {
        self.is_stopped.store(true, Relaxed);
        let tasks = self.commands.join().expect("all commands are right");
        for name in ["AT_MOST_ONCE", "AT_LEAST_ONCE"] {
            cluster.lab.once(&format!("jobs pause {name}")).expect(0);
        }
        self.old_client.kill().expect("it runs");
        self.old_client.wait().expect("it ends");
        self.new_client.shutdown_timeout(Duration::from_secs(10));

        let [old, new] = self.winners.map(|known| known.lock().unwrap().clone());
        let both = old.iter().zip(&new);
        let same = both.clone().filter(|(old, new)| old == new).count();
        assert_eq!(same, both.len(), "the clients disagree on a winner");
        let longer = if old.len() > new.len() { old } else { new };
        for client in ["old", "new"] {
            let won = longer.iter().filter(|winner| *winner == client).count();
            assert!(
                won > 0,
                "client {client} has won no cell of {}",
                longer.len()
            );
        }
        assert_eq!(read_winners(cluster, longer.len()), longer);

        for file in ["ran", "AT_MOST_ONCE"] {
            let lines = cluster.lab.lines(file);
            let different: BTreeSet<_> = lines.iter().collect();
            assert_eq!(
                different.len(),
                lines.len(),
                "{file}: something ran twice: {lines:?}"
            );
        }
        let ran = cluster.lab.lines("ran").len();
        assert!(ran >= tasks, "{tasks} tasks have succeeded, and {ran} ran");
        assert_eq!(
            cluster.lab.lines("two"),
            [""; 0],
            "two commands had one lock"
        );
        let tokens = cluster.lab.lines("tokens");
        let tokens = tokens
            .iter()
            .map(|token| token.parse::<u64>().expect("a token"));
        assert!(
            tokens.is_sorted_by(|one, next| one < next),
            "a fencing token decreased"
        );
        println!("{} cells, {tasks} tasks", longer.len());
    }
}

#[tokio::main]
async fn read_winners(cluster: &Cluster, count: usize) -> Vec<String> {
    let ticket: Ticket = cluster
        .lab
        .lines("ticket")
        .concat()
        .parse()
        .expect("a ticket");
    let network = Network::join(ticket).await.expect("a node");
    let reads = futures::stream::iter(0..count).map(|number| {
        let cell = client::cell(&network, number);
        async move {
            cell.read_linearizable()
                .await
                .expect("a read")
                .unwrap_or_default()
        }
    });
    let winners = reads.buffered(64).collect().await;
    network.shutdown().await;
    winners
}

/// Runs `once` of both builds concurrently, with the same task and lock names.
fn run_commands(lab: &Lab, is_stopped: &AtomicBool) -> usize {
    let mut succeeded = 0;
    for number in 0.. {
        if is_stopped.load(Relaxed) {
            break;
        }
        let lines = [
            format!("run task-{number} --answer-within 5m -- echo {number} >> ran"),
            "lock one --ttl 5m --answer-within 5m -- mkdir busy || echo x >> two; \
             echo $ONCE_VERSION >> tokens; rmdir busy"
                .into(),
        ];
        for line in lines {
            let both = [Released, Current].map(|build| lab.using(build).start_line(&line));
            for output in both.map(ended) {
                output.expect(0);
            }
        }
        succeeded += 1;
        std::thread::sleep(ROUND_INTERVAL);
    }
    succeeded
}
