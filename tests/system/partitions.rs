//! Real network partitions between voters and an observer, each in its own network namespace.

use crate::support::netns::{Netns, must, sweep};
use crate::support::process::{Node, Reply, SECRET, Spec};
use crate::support::wait::until;
use tempfile::TempDir;

const PORT: u16 = 7400;

const NAMES: [&str; 3] = ["a", "b", "c"];
const OBSERVER: usize = 3;

/// Three voters and an observer, each in a namespace.
struct Lab {
    // In this order: the processes end before their namespaces and directories go.
    nodes: Vec<Node>,
    namespaces: Vec<Netns>,
    /// Where the bridge is, if there is one.
    switch: Option<Netns>,
    dir: TempDir,
}

impl Lab {
    fn namespaces() -> Vec<Netns> {
        sweep();
        (0..4).map(|_| Netns::new().expect("a namespace")).collect()
    }

    /// All on one bridge, at 10.77.1.1 and so on.
    fn bridged() -> Self {
        let namespaces = Self::namespaces();
        let switch = Netns::new().expect("as the others");
        must(&format!("-n {} link add br0 type bridge", switch.0));
        must(&format!("-n {} link set br0 up", switch.0));
        for (at, netns) in namespaces.iter().enumerate() {
            let (netns, switch) = (&netns.0, &switch.0);
            must(&format!(
                "-n {netns} link add eth0 type veth peer name port{at} netns {switch}"
            ));
            must(&format!(
                "-n {netns} addr add 10.77.1.{}/24 dev eth0",
                at + 1
            ));
            must(&format!("-n {netns} link set eth0 up"));
            must(&format!("-n {switch} link set port{at} master br0 up"));
        }
        let mut lab = Self::empty(namespaces, Some(switch));
        lab.start("10.77.1");
        lab
    }

    /// A wire between every two, and an address of each, 10.77.2.1 and so on, reached over it.
    fn wired() -> Self {
        let lab = Self::empty(Self::namespaces(), None);
        for (at, netns) in lab.namespaces.iter().enumerate() {
            must(&format!(
                "-n {} addr add 10.77.2.{}/32 dev lo",
                netns.0,
                at + 1
            ));
        }
        for one in 0..4 {
            for two in one + 1..4 {
                let (here, there) = (&lab.namespaces[one].0, &lab.namespaces[two].0);
                must(&format!(
                    "-n {here} link add to{two} type veth peer name to{one} netns {there}"
                ));
                lab.heal(one, two);
            }
        }
        let mut lab = lab;
        lab.start("10.77.2");
        lab
    }

    fn empty(namespaces: Vec<Netns>, switch: Option<Netns>) -> Self {
        Self {
            nodes: Vec::new(),
            namespaces,
            switch,
            dir: tempfile::tempdir().expect("a temporary directory"),
        }
    }

    fn start(&mut self, net: &str) {
        let host = |at: usize| format!("{net}.{}:{PORT}", at + 1);
        let voters = NAMES.iter().enumerate();
        let voters: Vec<_> = voters
            .map(|(at, name)| (name.to_string(), host(at)))
            .collect();
        for at in 0..4 {
            let voter = NAMES.get(at).map(ToString::to_string);
            self.nodes.push(Node::spawn(&Spec {
                network: "lab".into(),
                voters: voters.clone(),
                dir: voter.as_ref().map(|name| self.dir.path().join(name)),
                voter,
                secret: Some(SECRET.into()),
                bind: Some(host(at)),
                write_timeout_ms: Some(3_000),
                netns: Some(self.namespaces[at].0.clone()),
                ..Spec::default()
            }));
        }
        for node in &self.nodes {
            node.ready();
        }
        for node in &self.nodes {
            node.linked_to(&NAMES);
        }
    }

    /// Pulls a node's plug out of the bridge: what it sends vanishes.
    fn unplug(&self, at: usize) {
        let switch = &self.switch.as_ref().expect("there is a bridge").0;
        must(&format!("-n {switch} link set port{at} nomaster"));
    }

    fn plug(&self, at: usize) {
        let switch = &self.switch.as_ref().expect("there is a bridge").0;
        must(&format!("-n {switch} link set port{at} master br0"));
    }

    /// Takes the veth pair between two nodes down, which the kernel reports to both.
    fn partition(&self, one: usize, two: usize) {
        must(&format!(
            "-n {} link set to{two} down",
            self.namespaces[one].0
        ));
        must(&format!(
            "-n {} link set to{one} down",
            self.namespaces[two].0
        ));
    }

    /// Brings the veth pair up again, with its routes.
    fn heal(&self, one: usize, two: usize) {
        for (at, other) in [(one, two), (two, one)] {
            must(&format!(
                "-n {} link set to{other} up",
                self.namespaces[at].0
            ));
        }
        for (at, other) in [(one, two), (two, one)] {
            must(&format!(
                "-n {} route replace 10.77.2.{}/32 dev to{other} src 10.77.2.{}",
                self.namespaces[at].0,
                other + 1,
                at + 1
            ));
        }
    }

    /// Waits until two voters are disconnected from each other.
    fn wait_until_disconnected(&self, one: usize, two: usize) {
        for (at, other) in [(one, two), (two, one)] {
            let name = NAMES[other];
            until(format!("{} loses {name}", self.nodes[at].name), || {
                let (is_connected, error) = self.nodes[at].status().voters[name].clone();
                !is_connected && !error.is_empty()
            });
        }
    }

    fn claim(&self, at: usize, cell: &str, value: &str) -> Reply {
        self.nodes[at].claim(cell, value)
    }

    fn all_read(&self, cell: &str, value: &str) {
        for node in &self.nodes {
            assert_eq!(
                node.call(&["wait", cell]),
                ["some", value],
                "{cell} on {}",
                node.name
            );
        }
    }
}

#[apply(test_case!)]
#[requires(NETWORK_NAMESPACES)]
fn minority_returns_proposals_while_the_quorum_commits() {
    let lab = Lab::bridged();
    assert_eq!(lab.claim(0, "before", "all")[0], "won");
    lab.all_read("before", "all");
    for minority in 0..3 {
        let (one, two) = ((minority + 1) % 3, (minority + 2) % 3);
        lab.unplug(minority);
        lab.wait_until_disconnected(minority, one);
        lab.wait_until_disconnected(minority, two);
        let alone = &lab.nodes[minority];
        until("the minority is disconnected", || {
            !alone.status().is_connected
        });

        let (cell, other) = (format!("cell-{minority}"), format!("other-{minority}"));
        // Both sides propose concurrently.
        let written = alone.begin(&["write", &cell, "minority"]);
        let claimed = alone.begin(&["claim", &other, "minority"]);
        let won = lab.claim(one, &cell, "majority");
        assert_eq!(won[0], "won", "{won:?}");
        let written = alone.receive("write", &written).expect("it lives");
        assert_eq!(written, ["offline", "minority"]);
        let claimed = alone.receive("claim", &claimed).expect("it lives");
        assert_eq!(claimed, ["offline", "minority"]);
        assert_eq!(alone.call(&["linear", &cell]), ["offline"]);
        assert_eq!(alone.call(&["read", &cell]), ["none"]);
        assert_eq!(alone.call(&["read", "before"]), ["some", "all"]);
        assert_eq!(lab.nodes[two].linear(&cell), ["some", "majority"]);
        assert_eq!(lab.nodes[OBSERVER].linear(&cell), ["some", "majority"]);
        let lost = lab.claim(OBSERVER, &cell, "late");
        assert_eq!(lost[0], "lost", "{lost:?}");
        assert_eq!(lab.claim(two, &other, "majority")[0], "won");

        lab.plug(minority);
        for voter in &lab.nodes[..3] {
            voter.linked_to(&NAMES);
        }
        lab.all_read(&cell, "majority");
        // The minority's pending claim has lost, and a retry reports that.
        let retried = lab.claim(minority, &other, "minority");
        assert_eq!((&*retried[0], &*retried[2]), ("lost", "majority"));
        assert_eq!(retried[1], won_version(&lab, two, &other));
    }
}

fn won_version(lab: &Lab, at: usize, cell: &str) -> String {
    lab.nodes[at].call(&["decision", cell])[1].clone()
}

#[apply(test_case!)]
#[requires(NETWORK_NAMESPACES)]
fn observer_that_loses_its_voter_fails_over() {
    let lab = Lab::wired();
    let observer = &lab.nodes[OBSERVER];
    for cell in 0..6 {
        assert_eq!(
            observer.call(&["online", &format!("cell-{cell}")]),
            ["Reached"]
        );
    }
    for (lost, name) in NAMES.iter().enumerate().take(2) {
        lab.partition(lost, OBSERVER);
        until("the observer notices", || {
            !observer.status().voters[*name].0
        });
    }
    // Whichever voter it had used, it still receives decisions and can write.
    for cell in 0..6 {
        let cell = format!("cell-{cell}");
        assert_eq!(lab.claim(0, &cell, "value")[0], "won");
        assert_eq!(observer.call(&["wait", &cell]), ["some", "value"]);
    }
    assert_eq!(lab.claim(OBSERVER, "own", "observer")[0], "won");
    lab.all_read("own", "observer");

    lab.partition(2, OBSERVER);
    until("the observer is alone", || !observer.status().is_connected);
    assert_eq!(
        observer.call(&["write", "alone", "mine"]),
        ["offline", "mine"]
    );
    assert_eq!(observer.call(&["read", "own"]), ["some", "observer"]);
    assert_eq!(lab.claim(1, "meanwhile", "majority")[0], "won");
    for voter in 0..3 {
        lab.heal(voter, OBSERVER);
    }
    observer.linked_to(&NAMES);
    lab.all_read("meanwhile", "majority");
}

#[apply(test_case!)]
#[requires(NETWORK_NAMESPACES)]
fn two_voters_that_only_see_the_third_still_write() {
    let lab = Lab::wired();
    for (one, two) in [(0, 1), (1, 2), (0, 2)] {
        // The result must not depend on which voter leads before or after the partition.
        let old = |n: usize| format!("old-{one}{two}-{n}");
        for n in 0..3 {
            assert_eq!(lab.claim(n, &old(n), "before")[0], "won");
        }
        lab.partition(one, two);
        lab.wait_until_disconnected(one, two);
        for n in 0..9 {
            let (at, cell) = (n % 3, format!("new-{one}{two}-{n}"));
            let won = lab.claim(at, &cell, "through");
            assert_eq!(won[0], "won", "{cell} at {}: {won:?}", NAMES[at]);
            lab.all_read(&cell, "through");
        }
        for n in 0..3 {
            for (at, node) in lab.nodes.iter().enumerate() {
                let ignored = node.call_until_confirmed(&["write", &old(n), "after"]);
                assert_eq!(ignored[0], "ok", "{} at node {at}: {ignored:?}", old(n));
            }
            lab.all_read(&old(n), "before");
        }
        lab.heal(one, two);
        for voter in &lab.nodes[..3] {
            voter.linked_to(&NAMES);
        }
        lab.all_read(&format!("new-{one}{two}-8"), "through");
    }
}
