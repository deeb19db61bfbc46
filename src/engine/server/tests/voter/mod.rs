//! Servers on a simulated network, in paused time. They have no client, which would hide a wrong
//! answer by asking again.

mod disk_reads;
mod leader;
mod requests;
mod serving;
mod subscriptions;

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::time::{Instant, sleep, timeout};

use super::super::{ATTEMPT, LeaderContact, Server};
use crate::clock::Clock;
use crate::engine::peer::{
    self, Access, Contact, FrameStream, Handler, Identity, Links, Member, MembershipPosition, Peer,
    Secret, TicketScope, VoterSetup, VoterStore,
};
use crate::engine::protocol::{Ask, Request, Response};
use crate::engine::raft::{AppliedChange, Blocking, Observer, Parts, Raft, StreamKind, Timing};
use crate::engine::state_machine::level::{FIRST, LEVEL};
use crate::engine::state_machine::{self, Command, Op, Place, Proposal};
use crate::engine::storage::{
    Disk, Log, LogConfig, LogPosition, LogWriter, SimDisk, StateConfig, VoterState,
};
use crate::engine::transport::public_key;
use crate::engine::transport::sim::SimNet;
use crate::id::{GroupId, NetworkId, NodeId, ProposalId, Version};
use crate::limits::{JobRules, Limits};
use crate::sync::lock;

const NETWORK: &str = "test";

/// Longer than anything takes that happens at all.
const LONG: Duration = Duration::from_secs(30);

const ELSEWHERE: Response = Response::Elsewhere { leader: None };

fn new_net() -> SimNet {
    crate::engine::raft::seed_elections(1);
    SimNet::new(1)
}

fn secret() -> Secret {
    Secret::try_from("a secret of the tests").unwrap()
}

/// Voters are called by a letter.
fn id_of(name: char) -> NodeId {
    NodeId::from_u64(name.into())
}

fn addr_of(name: char) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], name as u16))
}

fn seed_of(name: char) -> [u8; 32] {
    secret().voter_key_seed(NETWORK, &name.to_string())
}

fn member(name: char) -> Member {
    Member {
        id: id_of(name),
        name: name.into(),
        addr: addr_of(name).to_string(),
        key: public_key(&seed_of(name)),
    }
}

/// That of a node without a vote, which has the secret.
fn config(net: &SimNet, seed: [u8; 32], addr: SocketAddr, listed: &str) -> peer::Config {
    let contact = |name| {
        let Member {
            name, addr, key, ..
        } = member(name);
        Contact { name, addr, key }
    };
    peer::Config {
        network: NETWORK.into(),
        network_id: None,
        access: Access::Secret(secret(), None),
        voter: None,
        voters: listed.chars().map(contact).collect(),
        transport: Arc::new(net.bind(seed, addr).unwrap()),
        level: LEVEL,
        limits: Limits::default(),
        counts: Arc::default(),
        clock: Clock::default(),
        random: net.random(),
    }
}

/// The links of a voter whose first start is over.
fn voter_links(net: &SimNet, name: char, listed: &str, level: u32) -> Arc<Links> {
    let identity = Identity {
        network: Some(NetworkId([7; 16])),
        ..Identity::with_id(NETWORK, &name.to_string(), id_of(name))
    };
    let voter = VoterSetup {
        identity,
        addr: addr_of(name).to_string(),
        store: Arc::new(Forgetful),
    };
    peer::start(peer::Config {
        voter: Some(voter),
        level,
        ..config(net, seed_of(name), addr_of(name), listed)
    })
}

/// An observer with a ticket, linked to voter `a`.
async fn observer(net: &SimNet, scope: TicketScope, level: u32) -> Arc<Links> {
    let key = secret().ticket_key(NETWORK, &scope.encode());
    let addr = SocketAddr::from(([127, 0, 0, 1], 0));
    let links = peer::start(peer::Config {
        access: Access::Ticket(key, scope),
        level,
        ..config(net, net.random(), addr, "a")
    });
    until("the observer is linked", || links.is_linked(id_of('a'))).await;
    links
}

/// A stream to voter `a`.
async fn open(from: &Links, kind: StreamKind) -> FrameStream {
    let mut stream = from.open(id_of('a')).await.unwrap();
    stream.send(kind.encode()).await.unwrap();
    stream
}

/// No voter starts twice here.
struct Forgetful;

impl VoterStore for Forgetful {
    fn synced(&self) -> u64 {
        0
    }

    fn peer_synced(&self, _: NodeId) -> u64 {
        0
    }

    fn note_peer(&self, _: NodeId, _: u64) {}

    fn save_identity(&self, _: &Identity) -> io::Result<()> {
        Ok(())
    }

    fn has_log(&self) -> bool {
        true
    }
}

struct Voter {
    server: Arc<Server>,
    raft: Arc<Raft>,
    log: Log,
    disk: SimDisk,
}

impl Voter {
    /// It has no members yet.
    async fn start(net: &SimNet, name: char, listed: &str) -> Self {
        Self::start_on(net, name, listed, Blocking::inline()).await
    }

    /// Starts a voter whose server reads the disk on the threads of `blocking`.
    async fn start_on(net: &SimNet, name: char, listed: &str, blocking: Blocking) -> Self {
        let links = voter_links(net, name, listed, LEVEL);
        let disk = SimDisk::new(1);
        let files: Arc<dyn Disk> = Arc::new(disk.clone());
        let log = Log::open(files.clone(), LogConfig::default(), LogWriter::Task).unwrap();
        let state = VoterState::open(&files, StateConfig::default(), None).unwrap();
        let began = Instant::now();
        let server = Server::new(
            links.clone(),
            state.clone(),
            blocking,
            Limits::default().disk_queue_bytes_max(1 << 20),
            Arc::default(),
            Clock::new(move || 1_000_000_000 + began.elapsed().as_millis() as u64),
            JobRules::default(),
        );
        links.serve(&server);
        let parts = Parts {
            me: id_of(name),
            timing: Timing::default(),
            log: log.clone(),
            state,
            links,
            observer: Arc::downgrade(&server) as Weak<dyn Observer>,
            blocking: Blocking::inline(),
        };
        let raft = Raft::start(parts).await.unwrap();
        server.join(raft.clone());
        Self {
            server,
            raft,
            log,
            disk,
        }
    }

    /// The voters of a network of the first level. The first of them leads.
    async fn network<const N: usize>(net: &SimNet) -> [Self; N] {
        let (names, mut voters) = (&"abc"[..N], Vec::new());
        for name in names.chars() {
            voters.push(Self::start(net, name, names).await);
        }
        let is_linked = |voter: &Self| voter.server.links.peers().len() == N - 1;
        until("all are linked", || voters.iter().all(is_linked)).await;
        let members = names.chars().map(member).collect();
        voters[0].raft.initialize(members).await.unwrap();
        let follows = |voter: &Self| voter.server.touch.borrow().leader == Some(id_of('a'));
        until("a leads", || voters.iter().all(follows)).await;
        voters.try_into().ok().unwrap()
    }

    /// Voter `a`, which takes `b` for its leader. No entries arrive: it has applied index 0.
    async fn led_by_played(net: &SimNet, level: u32) -> (Self, Arc<Played>) {
        let leader = Played::start(net, 'b', level);
        let voter = Self::start(net, 'a', "ab").await;
        voter.until_linked('b').await;
        voter.set_connected(true);
        (voter, leader)
    }

    async fn until_linked(&self, name: char) {
        until("linked", || self.server.links.is_linked(id_of(name))).await;
    }

    /// It hears its leader either way.
    fn set_connected(&self, is_connected: bool) {
        self.server.touch.send_replace(LeaderContact {
            leader: Some(id_of('b')),
            is_connected,
            members_at: 1,
        });
    }

    /// Changes the state, and tells nobody.
    fn store(&self, command: &Command) {
        let state = &self.server.state;
        let index = state.applied().unwrap().at.map_or(1, |at| at.index + 1);
        let mut rows = state.write().unwrap();
        state_machine::apply(&mut rows, Version::new(index), command).unwrap();
        rows.commit(LogPosition { term: 1, index }, None).unwrap();
    }

    /// As if the command came in the log.
    fn apply(&self, command: &Command) {
        self.store(command);
        let decided = match &command.op {
            Op::Set { slot, .. } => Some(slot.clone()),
            _ => None,
        };
        let group = command.group;
        let change = AppliedChange {
            group,
            decided,
            leases: Vec::new(),
        };
        Observer::applied(&*self.server, &[change]);
    }

    /// As if its result came with the state of the leader.
    fn receive_state(&self, command: &Command) {
        self.store(command);
        self.server.replaced();
    }

    async fn ask(&self, ask: Ask) -> Response {
        self.server.ask(ask, Instant::now() + LONG).await
    }

    /// The answer to a request of another voter.
    async fn asked_by(&self, name: char, ask: Ask, hops_left: u8) -> Response {
        let from = Peer {
            id: id_of(name),
            start: 0,
            network: None,
            level: LEVEL,
            voter: Some(member(name)),
            scope: None,
        };
        let request = Request::new(ask, hops_left, Instant::now() + LONG);
        self.server.answer_request(&from, request).await
    }
}

/// A voter that the test plays.
struct Played {
    links: Arc<Links>,
    /// What it answers to each message, and after how long.
    answer: Mutex<(Response, Duration)>,
    asked: Mutex<Vec<Request>>,
    streams: Mutex<Vec<FrameStream>>,
}

impl Played {
    /// It dials nobody.
    fn start(net: &SimNet, name: char, level: u32) -> Arc<Self> {
        let this = Arc::new(Self {
            links: voter_links(net, name, &name.to_string(), level),
            answer: Mutex::new((ELSEWHERE, Duration::ZERO)),
            asked: Mutex::default(),
            streams: Mutex::default(),
        });
        this.links.serve(&this);
        this
    }

    fn answers(&self, answer: Response) {
        self.answers_after(Duration::ZERO, answer);
    }

    fn answers_after(&self, time: Duration, answer: Response) {
        *lock(&self.answer) = (answer, time);
    }

    /// The messages since the last call.
    fn asked(&self) -> Vec<Request> {
        std::mem::take(&mut *lock(&self.asked))
    }

    /// The next stream of requests.
    async fn accept(&self) -> FrameStream {
        until("a stream is opened", || !lock(&self.streams).is_empty()).await;
        let mut stream = lock(&self.streams).remove(0);
        assert_eq!(stream.recv().await, Ok(Some(StreamKind::Requests.encode())));
        stream
    }
}

impl Handler for Played {
    fn answer(self: Arc<Self>, _: Arc<Peer>, frame: Vec<u8>) -> BoxFuture<'static, Vec<u8>> {
        lock(&self.asked).extend(Request::decode(&frame));
        let (answer, after) = lock(&self.answer).clone();
        sleep(after).map(move |()| answer.encode()).boxed()
    }

    fn stream(self: Arc<Self>, _: Arc<Peer>, stream: FrameStream) -> BoxFuture<'static, ()> {
        lock(&self.streams).push(stream);
        async {}.boxed()
    }

    fn is_member_since(&self, _: MembershipPosition) -> bool {
        true
    }

    fn is_revoked(&self, _: &str) -> bool {
        false
    }

    fn ticket_used(self: Arc<Self>, _: &TicketScope) {}
}

fn read_index(index: u64) -> Response {
    Response::ReadIndex(Version::new(index))
}

/// A slot of a map.
fn place(key: u8) -> Place {
    Place::new(GroupId::of_map("map", "u8"), vec![key])
}

/// Writes a value of so many bytes.
fn set(Place { group, slot }: Place, bytes: usize) -> Command {
    let value = vec![7; bytes];
    let proposal = Proposal {
        id: ProposalId::new([1; 16], id_of('a'), [1; 16], &value),
        value: value.into(),
        proposed_at_ms: 0,
    };
    let op = Op::Set {
        slot,
        proposal,
        name: None,
    };
    Command { group, op }
}

async fn until(awaited: &str, mut reached: impl FnMut() -> bool) {
    let reached = async {
        while !reached() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    let reached = timeout(LONG, reached).await;
    assert!(reached.is_ok(), "in vain awaited: {awaited}");
}
