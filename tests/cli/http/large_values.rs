//! A burst of large values at a follower.

use std::io::Read;
use std::thread;

use crate::support::once::{Cluster, NAMES};
use crate::support::wait::until;
use crate::web::{Connection, addr_of};

#[apply(test_case!)]
fn large_values_at_a_follower_are_stored_or_get_429_without_effect() {
    let cluster = Cluster::start_with("--http 127.0.0.1:0");
    let leader = until("there is a leader", || {
        let status = cluster.lab.once("status --json").out;
        let status: serde_json::Value = serde_json::from_str(&status).ok()?;
        status["leader"].as_str().map(Cluster::at)
    });
    let follower = addr_of(&cluster.lab, &format!("{}.log", NAMES[(leader + 1) % 3]));
    let (ticket, value) = (&cluster.lab.lines("ticket")[0], "x".repeat(1_000_000));
    let send = |method: &str, number: usize, body: &str| {
        let mut connection = Connection::open(follower);
        let line = format!("{method} /api/cells/{number}");
        connection.send(&line, ticket, body.len(), body).unwrap();
        let mut start = [0; 12];
        connection.0.read_exact(&mut start).unwrap();
        String::from_utf8_lossy(&start[9..]).into_owned()
    };
    let statuses: Vec<String> = thread::scope(|scope| {
        let (send, value) = (&send, &value);
        let writers = (0..100).map(|number| scope.spawn(move || send("PUT", number, value)));
        let writers: Vec<_> = writers.collect();
        writers.into_iter().map(|it| it.join().unwrap()).collect()
    });
    assert!(statuses.contains(&"200".into()), "{statuses:?}");
    for (number, status) in statuses.iter().enumerate() {
        let results = (&**status, &*send("GET", number, ""));
        assert!(
            matches!(results, ("200", "200") | ("429", "404")),
            "{results:?} in {statuses:?}"
        );
    }
}
