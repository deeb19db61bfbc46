//! Randomized bootstrap: under crashes, disk loss and partitions, at most one cluster ever forms.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::*;

/// A host that runs a voter. Two hosts may claim the same name.
struct Machine {
    name: &'static str,
    addr: SocketAddr,
    disk: Disk,
    running: Option<RunningVoter>,
}

/// The simulated machines, and the clusters that they have formed.
struct World {
    net: SimNet,
    rng: StdRng,
    machines: Vec<Machine>,
    /// The identities of all disks that have been wiped.
    lost: Vec<Identity>,
    /// Every cluster that a quorum of its founders has ever joined.
    formed: BTreeMap<NetworkId, Vec<NodeId>>,
    log: Vec<String>,
}

impl World {
    fn new(seed: u64, names: &[&'static str]) -> Self {
        let net = SimNet::new(seed);
        net.set_delay(Duration::ZERO, Duration::from_millis(40));
        let machine = |(n, name): (usize, &&'static str)| Machine {
            name,
            // Only the first machine with a name gets the address that the others dial.
            addr: if names[..n].contains(name) {
                SocketAddr::from(([127, 0, 0, 2], n as u16))
            } else {
                addr_of(name)
            },
            disk: Disk::default(),
            running: None,
        };
        Self {
            net,
            rng: StdRng::seed_from_u64(seed),
            machines: names.iter().enumerate().map(machine).collect(),
            lost: Vec::new(),
            formed: BTreeMap::new(),
            log: Vec::new(),
        }
    }

    fn start(&mut self, n: usize, names: &str) {
        let machine = &mut self.machines[n];
        if machine.running.is_none() {
            self.log.push(format!("start {n} {names}"));
            let name_and_addr = (machine.name, machine.addr);
            let links = start(voter_config(&self.net, name_and_addr, &machine.disk, names));
            machine.running = Some(RunningVoter::new(links));
        }
    }

    fn kill(&mut self, n: usize) {
        let machine = &mut self.machines[n];
        if let Some(running) = machine.running.take() {
            self.log.push(format!("kill {n}"));
            running.kill(&self.net, machine.addr);
        }
    }

    fn identities(&self) -> Vec<Identity> {
        let machines = self.machines.iter();
        machines
            .filter_map(|machine| machine.disk.identity())
            .collect()
    }

    /// Wipes the machine's disk, unless an accepted proposal would be left without a quorum of
    /// disks that still exist and are the only ones with their name.
    fn wipe_disk(&mut self, n: usize) {
        let Some(identity) = self.machines[n].disk.identity() else {
            return;
        };
        let identities = self.identities();
        let survives = |member: &&Member| {
            let named = identities
                .iter()
                .filter(|candidate| candidate.name == member.name);
            named.map(|candidate| candidate.id).eq([member.id]) && member.id != identity.id
        };
        for proposal in identities.iter().flat_map(|candidate| &candidate.proposals) {
            let survivors = proposal.members.iter().filter(survives).count();
            if survivors <= proposal.members.len() / 2 {
                return;
            }
        }
        self.kill(n);
        self.log.push(format!("remake {n}"));
        self.lost.push(identity);
        self.machines[n].disk = Disk::default();
    }

    /// Records each cluster that a quorum of its founders has joined, including on lost disks.
    fn record_formed(&mut self) {
        let all: Vec<_> = self
            .identities()
            .into_iter()
            .chain(self.lost.clone())
            .collect();
        for identity in &all {
            let Some(network) = identity.network else {
                continue;
            };
            let members: Vec<_> = identity.proposals[0]
                .members
                .iter()
                .map(|member| member.id)
                .collect();
            let has_joined = |id: &&NodeId| {
                all.iter()
                    .any(|candidate| candidate.id == **id && candidate.network == Some(network))
            };
            if members.iter().filter(has_joined).count() > members.len() / 2 {
                self.formed.insert(network, members);
            }
        }
    }

    fn assert_one_network(&mut self) {
        self.record_formed();
        assert!(self.formed.len() <= 1, "{:?} {:#?}", self.formed, self.log);
    }

    /// Injects or heals a random fault.
    fn inject_fault(&mut self, names: &str) {
        let n = self.rng.random_range(0..self.machines.len());
        let other = self.rng.random_range(0..self.machines.len());
        let (from, to) = (self.machines[n].addr, self.machines[other].addr);
        match self.rng.random_range(0..12) {
            0..5 => self.start(n, names),
            5..7 => self.kill(n),
            7 => self.wipe_disk(n),
            8 | 9 if n != other => self.net.cut(from, to),
            8 | 9 => self.net.isolate(from),
            10 => self
                .net
                .set_loss(*[0, 0, 50, 300].choose(&mut self.rng).unwrap()),
            _ => self.net.heal_all(),
        }
    }

    async fn pass_time(&mut self) {
        let ms = *[0, 1, 10, 30, 100, 1_000].choose(&mut self.rng).unwrap();
        sleep(Duration::from_millis(self.rng.random_range(0..=ms))).await;
    }

    /// Heals all faults and waits until a quorum has joined one cluster and the remaining voters
    /// report being unjoined. Only if two machines claim one name may the bootstrap stay blocked
    /// for an operator.
    async fn assert_converges(&mut self, names: &str) {
        self.net.heal_all();
        self.net.set_loss(0);
        self.log.push("settle".into());
        for n in 0..self.machines.len() {
            self.start(n, names);
        }
        let started_at = tokio::time::Instant::now();
        loop {
            self.assert_one_network();
            let identities = self.identities();
            let networks: Vec<_> = identities
                .iter()
                .filter_map(|candidate| candidate.network)
                .collect();
            let is_bootstrapping = |machine: &Machine| {
                let running = machine.running.as_ref().unwrap();
                let waiting = running.wait_rx.borrow().clone();
                let is_unjoined = matches!(
                    waiting,
                    WaitReason::Unjoined { .. } | WaitReason::QuorumUnjoined { .. }
                );
                let has_network = machine.disk.identity().unwrap().network.is_some();
                // A duplicate machine may never reach a member of the cluster.
                !is_unjoined && !has_network && machine.addr == addr_of(machine.name)
            };
            let quorum = identities.len().min(names.len()) / 2 + 1;
            if networks.len() >= quorum && !self.machines.iter().any(is_bootstrapping) {
                return;
            }
            let is_blocked =
                |machine: &Machine| match &*machine.running.as_ref().unwrap().wait_rx.borrow() {
                    WaitReason::MissingVoters(voters) => voters.iter().any(|(_, reason)| {
                        *reason == MissingReason::Rejected(ProposalRejection::AlreadyPromised)
                    }),
                    _ => false,
                };
            if self.machines.len() > names.len() && self.machines.iter().any(is_blocked) {
                return;
            }
            assert!(
                started_at.elapsed() < Duration::from_secs(60),
                "{identities:#?} {:#?}",
                self.log
            );
            sleep(Duration::from_millis(50)).await;
        }
    }
}

/// Runs one random schedule and returns a digest of all delivered messages.
async fn random_schedule(seed: u64, names: &[&'static str], list: &str) -> u64 {
    let mut world = World::new(seed, names);
    let steps = world.rng.random_range(5..60);
    for _ in 0..steps {
        world.inject_fault(list);
        world.pass_time().await;
        world.assert_one_network();
    }
    world.assert_converges(list).await;
    for n in 0..world.machines.len() {
        world.kill(n);
    }
    world.net.history()
}

fn run_seeds<F: Future<Output = u64>>(
    seeds: std::ops::Range<u64>,
    run: impl Fn(u64) -> F,
) -> Vec<u64> {
    let run = |seed: u64| {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .start_paused(true)
            .rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()))
            .build();
        runtime.unwrap().block_on(run(seed))
    };
    seeds.map(run).collect()
}

#[test]
fn crashes_partitions_and_disk_loss_yield_one_network() {
    run_seeds(0..100, |seed| {
        random_schedule(seed, &["a", "b", "c"], "abc")
    });
}

#[test]
fn five_voters_yield_one_network() {
    let names = ["a", "b", "c", "d", "e"];
    run_seeds(0..30, |seed| random_schedule(seed, &names, "abcde"));
}

/// An orchestrator starts a voter elsewhere while its old machine is still running.
#[test]
fn two_machines_with_one_name_yield_one_network() {
    for machines in [&["a", "b", "c", "a"][..], &["a", "b", "c", "a", "b"]] {
        run_seeds(0..50, |seed| random_schedule(seed, machines, "abc"));
    }
}

/// Failures are reproducible only if runs are deterministic.
#[test]
fn same_seed_gives_same_history() {
    let histories = || run_seeds(0..5, |seed| random_schedule(seed, &["a", "b", "c"], "abc"));
    assert_eq!(histories(), histories());
}
