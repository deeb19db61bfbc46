//! First starts among random faults: machines, disks and links fail, and one network begins.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::*;

/// A place where a voter runs. Two may claim one name.
struct Machine {
    name: &'static str,
    addr: SocketAddr,
    disk: Disk,
    running: Option<Running>,
}

/// Voters whose machines, disks and links fail, and what became of their networks.
struct World {
    net: SimNet,
    random: StdRng,
    machines: Vec<Machine>,
    /// Every identity that ever was on a disk that is gone.
    lost: Vec<Identity>,
    /// Networks that a majority of their members took part in at some time.
    lived: BTreeMap<NetworkId, Vec<NodeId>>,
    log: Vec<String>,
}

impl World {
    fn new(seed: u64, names: &[&'static str]) -> Self {
        let net = SimNet::new(seed);
        net.set_delay(Duration::ZERO, Duration::from_millis(40));
        let machine = |(n, name): (usize, &&'static str)| Machine {
            name,
            // The first machine of a name is where the others look for it.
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
            random: StdRng::seed_from_u64(seed),
            machines: names.iter().enumerate().map(machine).collect(),
            lost: Vec::new(),
            lived: BTreeMap::new(),
            log: Vec::new(),
        }
    }

    fn start(&mut self, n: usize, names: &str) {
        let machine = &mut self.machines[n];
        if machine.running.is_none() {
            self.log.push(format!("start {n} {names}"));
            let place = (machine.name, machine.addr);
            let links = start(voter_config(&self.net, place, &machine.disk, names));
            machine.running = Some(Running::new(links));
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

    /// The disk is lost, unless voters have agreed to begin, and a majority of their disks would
    /// be gone, or claimed by other machines.
    fn remake(&mut self, n: usize) {
        let Some(identity) = self.machines[n].disk.identity() else {
            return;
        };
        let there = self.identities();
        let is_sure = |member: &&Member| {
            let named = there.iter().filter(|one| one.name == member.name);
            named.map(|one| one.id).eq([member.id]) && member.id != identity.id
        };
        for proposal in there.iter().flat_map(|one| &one.proposals) {
            let left = proposal.members.iter().filter(is_sure).count();
            if left <= proposal.members.len() / 2 {
                return;
            }
        }
        self.kill(n);
        self.log.push(format!("remake {n}"));
        self.lost.push(identity);
        self.machines[n].disk = Disk::default();
    }

    /// What may never happen, and what a majority does by itself.
    fn check(&mut self) {
        let all: Vec<_> = self
            .identities()
            .into_iter()
            .chain(self.lost.clone())
            .collect();
        for one in &all {
            let Some(network) = one.network else { continue };
            let members: Vec<_> = one.proposals[0]
                .members
                .iter()
                .map(|member| member.id)
                .collect();
            let takes_part = |id: &&NodeId| {
                all.iter()
                    .any(|one| one.id == **id && one.network == Some(network))
            };
            if members.iter().filter(takes_part).count() > members.len() / 2 {
                self.lived.insert(network, members);
            }
        }
    }

    fn assert_one_network(&mut self) {
        self.check();
        assert!(self.lived.len() <= 1, "{:?} {:#?}", self.lived, self.log);
    }

    /// A random fault, or the end of one.
    fn disturb(&mut self, names: &str) {
        let n = self.random.random_range(0..self.machines.len());
        let other = self.random.random_range(0..self.machines.len());
        let (one, two) = (self.machines[n].addr, self.machines[other].addr);
        match self.random.random_range(0..12) {
            0..5 => self.start(n, names),
            5..7 => self.kill(n),
            7 => self.remake(n),
            8 | 9 if n != other => self.net.cut(one, two),
            8 | 9 => self.net.isolate(one),
            10 => self
                .net
                .set_loss(*[0, 0, 50, 300].choose(&mut self.random).unwrap()),
            _ => self.net.heal_all(),
        }
    }

    async fn pass_time(&mut self) {
        let ms = *[0, 1, 10, 30, 100, 1_000].choose(&mut self.random).unwrap();
        sleep(Duration::from_millis(self.random.random_range(0..=ms))).await;
    }

    /// Everything works again. A majority takes part in one network in the end, and who does not
    /// is a guest. Only where two machines claim one name, a person may have to say which one is
    /// meant.
    async fn settles(&mut self, names: &str) {
        self.net.heal_all();
        self.net.set_loss(0);
        self.log.push("settle".into());
        for n in 0..self.machines.len() {
            self.start(n, names);
        }
        let began = tokio::time::Instant::now();
        loop {
            self.assert_one_network();
            let identities = self.identities();
            let networks: Vec<_> = identities.iter().filter_map(|one| one.network).collect();
            let waits = |machine: &Machine| {
                let running = machine.running.as_ref().unwrap();
                let waiting = running.waiting.borrow().clone();
                let is_guest = matches!(waiting, Waiting::Guest { .. } | Waiting::Guests { .. });
                let has_network = machine.disk.identity().unwrap().network.is_some();
                // A second machine may see nobody who knows the network.
                !is_guest && !has_network && machine.addr == addr_of(machine.name)
            };
            let majority = identities.len().min(names.len()) / 2 + 1;
            if networks.len() >= majority && !self.machines.iter().any(waits) {
                return;
            }
            let is_bound =
                |machine: &Machine| match &*machine.running.as_ref().unwrap().waiting.borrow() {
                    Waiting::For(voters) => voters
                        .iter()
                        .any(|(_, why)| *why == Missing::Disagrees(Disagreement::Bound)),
                    _ => false,
                };
            if self.machines.len() > names.len() && self.machines.iter().any(is_bound) {
                return;
            }
            assert!(
                began.elapsed() < Duration::from_secs(60),
                "{identities:#?} {:#?}",
                self.log
            );
            sleep(Duration::from_millis(50)).await;
        }
    }
}

/// Returns a digest of all that was said.
async fn random_schedule(seed: u64, names: &[&'static str], list: &str) -> u64 {
    let mut world = World::new(seed, names);
    let steps = world.random.random_range(5..60);
    for _ in 0..steps {
        world.disturb(list);
        world.pass_time().await;
        world.assert_one_network();
    }
    world.settles(list).await;
    for n in 0..world.machines.len() {
        world.kill(n);
    }
    world.net.history()
}

fn on_seeds<F: Future<Output = u64>>(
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
fn crashes_cuts_and_lost_disks_lead_to_one_network() {
    on_seeds(0..100, |seed| {
        random_schedule(seed, &["a", "b", "c"], "abc")
    });
}

#[test]
fn five_voters_begin_one_network_too() {
    let names = ["a", "b", "c", "d", "e"];
    on_seeds(0..30, |seed| random_schedule(seed, &names, "abcde"));
}

/// Schedule 16: an orchestrator starts a voter elsewhere while its old machine lives on.
#[test]
fn two_machines_under_one_name_lead_to_one_network() {
    for machines in [&["a", "b", "c", "a"][..], &["a", "b", "c", "a", "b"]] {
        on_seeds(0..50, |seed| random_schedule(seed, machines, "abc"));
    }
}

/// Else a failure could not be looked at again.
#[test]
fn one_seed_gives_one_history() {
    let histories = || on_seeds(0..5, |seed| random_schedule(seed, &["a", "b", "c"], "abc"));
    assert_eq!(histories(), histories());
}
