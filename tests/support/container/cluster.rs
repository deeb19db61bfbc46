//! Three voters, each a container with an address, a name and a volume of its own.

use super::engine::{Engine, until};
use crate::support::output::Finished;

pub const NAMES: [&str; 3] = ["a", "b", "c"];

pub struct Cluster {
    pub engine: Engine,
    /// Names with addresses, as `--voters` takes them.
    pub voters: String,
}

impl Cluster {
    /// In a network of its own, where the names of containers are known.
    pub fn start(engine: Engine) -> Self {
        Self::start_with(engine, "")
    }

    /// Works like [`start`](Self::start), with these options of `docker run` for every voter.
    pub fn start_with(engine: Engine, more: &str) -> Self {
        engine.sh("docker network create $P-net").expect(0);
        let voters = NAMES.map(|name| format!("{name}={}:7400", engine.name(name)));
        let cluster = Self::prepare(engine, voters.join(","));
        for name in NAMES {
            cluster.serve(name, more);
        }
        cluster.init();
        cluster.until_healthy();
        cluster
    }

    /// Lets the voters start their cluster.
    pub fn init(&self) {
        self.client("once init --answer-within 2m").expect(0);
    }

    /// Makes the secret, a ticket and a client; starts no voter.
    pub fn prepare(engine: Engine, voters: String) -> Self {
        let cluster = Self { engine, voters };
        let make = format!(
            "once secret --out /files/secret && umask 077 && \
             once ticket --may admin --voters {} --secret-file /files/secret > /files/ticket",
            cluster.voters
        );
        let line = format!("docker run --rm -v $PWD:/files $IMAGE sh -c '{make}'");
        cluster.engine.sh(&line).expect(0);
        let client = "docker run -d --name $P-client --network $P-net -v $PWD/ticket:/ticket:ro \
                      -e ONCE_TICKET_FILE=/ticket $IMAGE sleep 1000";
        cluster.engine.sh(client).expect(0);
        cluster
    }

    /// Starts a voter with its volume. `more` are options of `docker run`, which replace these.
    pub fn serve(&self, name: &str, more: &str) {
        self.serve_in(name, &format!("--network $P-net {more}"));
    }

    /// Works like [`serve`](Self::serve), in the network that `more` names.
    pub fn serve_in(&self, name: &str, more: &str) {
        let line = format!(
            "docker run -d --name $P-{name} -v $P-data-{name}:/state \
             -v $PWD/secret:/secret:ro -e ONCE_SECRET_FILE=/secret -e ONCE_DATA_DIR=/state/voter \
             -e ONCE_BIND=[::]:7400 -e ONCE_VOTER={name} -e ONCE_VOTERS={} {more} \
             $IMAGE once serve",
            self.voters
        );
        self.engine.sh(&line).expect(0);
    }

    /// Runs a line for `sh` in a container that has a ticket.
    pub fn client(&self, line: &str) -> Finished {
        self.engine
            .sh(&format!("docker exec $P-client sh -c '{line}'"))
    }

    /// What a voter has logged.
    pub fn log(&self, name: &str) -> String {
        self.engine.sh(&format!("docker logs $P-{name} 2>&1")).out
    }

    pub fn until_status(&self, code: i32, text: &str) -> String {
        until(&format!("the status is {code}, {text:?}"), || {
            let status = self.client("once status");
            let is_it = status.code == Some(code) && status.out.contains(text);
            is_it.then_some(status.out)
        })
    }

    /// Waits until all voters are up.
    pub fn until_healthy(&self) {
        self.until_status(0, "up");
    }
}

/// Runs tasks from a container, one at a time, until it is stopped.
pub struct Writer<'a>(&'a Cluster);

const WRITE: &str = r#"
i=0
while [ ! -e /tmp/stop ]; do
    once run "task-$i" -- true || { echo "failed: $i"; exit 1; }
    i=$((i + 1))
    echo "$i"
    sleep 0.2 # The voters need CPU time too.
done
"#;

impl<'a> Writer<'a> {
    pub fn start(cluster: &'a Cluster) -> Self {
        cluster.engine.write("write", WRITE);
        let line = "docker run -d --name $P-writer --network $P-net -v $PWD/ticket:/ticket:ro \
                    -v $PWD/write:/write:ro -e ONCE_TICKET_FILE=/ticket $IMAGE sh /write";
        cluster.engine.sh(line).expect(0);
        let writer = Self(cluster);
        writer.until_more();
        writer
    }

    fn count(&self) -> usize {
        self.0.log("writer").lines().count()
    }

    /// Waits until some more tasks have run.
    pub fn until_more(&self) {
        let before = self.count();
        until("more tasks", || (self.count() > before + 3).then_some(()));
    }

    /// Fails the test if a task has failed.
    pub fn stop(self) {
        let engine = &self.0.engine;
        engine.sh("docker exec $P-writer touch /tmp/stop").expect(0);
        let code = engine.sh("docker wait $P-writer").expect(0);
        assert_eq!(code.trim(), "0", "{}", self.0.log("writer"));
    }
}
