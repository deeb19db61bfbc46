//! Fixtures for servers on a simulated network in paused time. There is no client, whose retries
//! would hide a wrong response.

mod bootstrap;
mod disk_reads;
mod health;
mod leader;
mod requests;
mod serving;
mod subscriptions;
mod without_quorum;

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::time::{Instant, sleep, timeout};

use super::super::{LeaderContact, STEP_TIMEOUT, Server};
use crate::clock::Clock;
use crate::engine::peer::{
    self, Access, Contact, FrameStream, Handler, Identity, Links, Member, MembershipPosition, Peer,
    Secret, TicketScope, VoterConfig, VoterStore,
};
use crate::engine::protocol::{Request, RequestBody, Response};
use crate::engine::raft::{
    AppliedChange, ApplyListener, BlockingPool, Raft, RaftParts, StreamKind, Timing,
    begin_first_election, write_first_entry,
};
use crate::engine::state_machine::level::{FLOOR, INITIAL, LEVEL};
use crate::engine::state_machine::{self, Command, Op, Proposal, WatchKey};
use crate::engine::storage::{
    Disk, Log, LogConfig, LogPosition, LogWriterMode, SimDisk, StateConfig, VoterState,
};
use crate::engine::transport::public_key;
use crate::engine::transport::sim::SimNet;
use crate::id::{GroupId, NetworkId, NodeId, ProposalId, Version};
use crate::limits::{JobRules, Limits};
use crate::sync::lock;

const NETWORK: &str = "test";

/// Longer than any operation that completes at all.
const TEST_TIMEOUT: Duration = Duration::from_secs(30);

const REDIRECT: Response = Response::Redirect { leader: None };

fn new_net() -> SimNet {
    crate::engine::raft::seed_elections(1);
    SimNet::new(1)
}

fn secret() -> Secret {
    Secret::try_from("a secret of the tests").unwrap()
}

/// Returns the node ID of a voter. Voters are named by one letter.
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

/// Returns the configuration of an observer that has the cluster secret.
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
        witness_timeout: Duration::from_millis(250),
        limits: Limits::default(),
        metrics: Arc::default(),
        clock: Clock::default(),
        rng_seed: net.random(),
    }
}

/// Starts the connections of a voter that has already bootstrapped.
fn voter_links(net: &SimNet, name: char, listed: &str, level: u32) -> Arc<Links> {
    let identity = Identity {
        network: Some(NetworkId([7; 16])),
        ..Identity::with_id(NETWORK, &name.to_string(), id_of(name))
    };
    let voter = VoterConfig {
        identity,
        addr: addr_of(name).to_string(),
        store: Arc::new(NoopStore),
        retirement: None,
        guard: crate::engine::peer::Guard::NONE,
    };
    peer::start(peer::Config {
        voter: Some(voter),
        level,
        ..config(net, seed_of(name), addr_of(name), listed)
    })
}

/// Starts an observer with a ticket and waits until it is connected to voter `a`.
async fn observer(net: &SimNet, scope: TicketScope, level: u32) -> Arc<Links> {
    let key = secret().ticket_key(NETWORK, &scope.encode());
    let addr = SocketAddr::from(([127, 0, 0, 1], 0));
    let links = peer::start(peer::Config {
        access: Access::Ticket(key, scope),
        level,
        ..config(net, net.random(), addr, "a")
    });
    wait_until("the observer is linked", || links.is_linked(id_of('a'))).await;
    links
}

/// Opens a stream to voter `a`.
async fn open(from: &Links, kind: StreamKind) -> FrameStream {
    let mut stream = from.open(id_of('a')).await.unwrap();
    stream.send(kind.encode()).await.unwrap();
    stream
}

/// A store that persists nothing, because no voter restarts in these tests.
struct NoopStore;

impl VoterStore for NoopStore {
    fn synced(&self) -> u64 {
        0
    }

    fn peers_synced(&self) -> std::collections::BTreeMap<NodeId, u64> {
        Default::default()
    }

    fn record_peer_synced(&self, _: NodeId, _: u64) {}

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
    /// Starts a voter without a membership.
    async fn start(net: &SimNet, name: char, listed: &str) -> Self {
        Self::start_on(net, name, listed, None, BlockingPool::inline()).await
    }

    /// Starts voter `a` as a founder, which campaigns immediately.
    async fn found(net: &SimNet, listed: &str, founders: Vec<Member>) -> Self {
        let voter = Self::start_on(net, 'a', listed, Some(founders), BlockingPool::inline()).await;
        begin_first_election(&voter.raft, true).await;
        voter
    }

    /// Starts a voter whose server reads the disk on the threads of `blocking`. Its log is empty
    /// unless there are `founders`.
    async fn start_on(
        net: &SimNet,
        name: char,
        listed: &str,
        founders: Option<Vec<Member>>,
        blocking: BlockingPool,
    ) -> Self {
        let links = voter_links(net, name, listed, LEVEL);
        let disk = SimDisk::new(1);
        let files: Arc<dyn Disk> = Arc::new(disk.clone());
        let log = Log::open(files.clone(), LogConfig::default(), LogWriterMode::Task).unwrap();
        if let Some(founders) = founders {
            write_first_entry(&log, founders);
        }

        let state = VoterState::open(&files, StateConfig::default()).unwrap();
        let started_at = Instant::now();
        let server = Server::new(
            links.clone(),
            state.clone(),
            blocking,
            Limits::default().disk_queue_bytes_max(1 << 20),
            Arc::default(),
            Clock::new(move || 1_000_000_000 + started_at.elapsed().as_millis() as u64),
            JobRules::default(),
        );
        links.set_handler(&server);
        let parts = RaftParts {
            local_id: id_of(name),
            timing: Timing::default(),
            log: log.clone(),
            state,
            links,
            listener: Arc::downgrade(&server) as Weak<dyn ApplyListener>,
            blocking: BlockingPool::inline(),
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

    /// Starts a cluster at feature level 1. The first voter is the leader.
    async fn network<const N: usize>(net: &SimNet) -> [Self; N] {
        let (names, mut voters) = (&"abc"[..N], Vec::new());
        for name in names.chars() {
            let founders = names.chars().map(member).collect();
            let founders = (name == 'a').then_some(founders);
            let voter = Self::start_on(net, name, names, founders, BlockingPool::inline()).await;
            begin_first_election(&voter.raft, false).await;
            voters.push(voter);
        }

        let is_linked = |voter: &Self| voter.server.links.peers().len() == N - 1;
        wait_until("all are linked", || voters.iter().all(is_linked)).await;

        begin_first_election(&voters[0].raft, true).await;
        let knows_leader =
            |voter: &Self| voter.server.leader_contact.borrow().leader == Some(id_of('a'));
        wait_until("a leads", || voters.iter().all(knows_leader)).await;
        voters.try_into().ok().unwrap()
    }

    /// Starts voter `a` with the fake voter `b` as its leader. No entries arrive, so its applied
    /// index is 0.
    async fn with_fake_leader(net: &SimNet, level: u32) -> (Self, Arc<FakeVoter>) {
        let leader = FakeVoter::start(net, 'b', level);
        let voter = Self::start(net, 'a', "ab").await;
        voter.wait_for_link('b').await;
        voter.set_connected(true);
        (voter, leader)
    }

    async fn wait_for_link(&self, name: char) {
        wait_until("linked", || self.server.links.is_linked(id_of(name))).await;
    }

    /// Sets whether the voter reaches a quorum. It reaches its leader in either case.
    fn set_connected(&self, reaches_quorum: bool) {
        self.server.leader_contact.send_replace(LeaderContact {
            leader: Some(id_of('b')),
            reaches_quorum,
            members_at: 1,
            is_stalled: false,
        });
    }

    /// Applies a command without notifying the server.
    fn store(&self, command: &Command) {
        let state = &self.server.state;
        let index = state.applied().unwrap().at.map_or(1, |at| at.index + 1);
        let mut rows = state.write().unwrap();
        state_machine::apply(&mut rows, Version::new(index), command).unwrap();
        rows.commit(LogPosition { term: 1, index }, None).unwrap();
    }

    /// Applies a command as if it had arrived through the log.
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
            names: Vec::new(),
        };
        ApplyListener::on_applied(&*self.server, &[change]);
    }

    /// Applies a command as if its result had arrived in a snapshot.
    fn install_snapshot(&self, command: &Command) {
        self.store(command);
        self.server.on_snapshot_installed();
    }

    async fn request(&self, request: RequestBody) -> Response {
        self.server
            .handle(request, Instant::now() + TEST_TIMEOUT)
            .await
    }

    /// Handles a request as if the voter `name` had sent it.
    async fn request_from(&self, name: char, body: RequestBody, hops_left: u8) -> Response {
        let from = Peer {
            id: id_of(name),
            incarnation: 0,
            network: None,
            level: LEVEL,
            voter: Some(member(name)),
            scope: None,
        };
        let request = Request::new(body, hops_left, Instant::now() + TEST_TIMEOUT);
        let frame = request.encode();
        self.server.handle_frame(&from, &frame).await
    }
}

/// A scripted voter.
struct FakeVoter {
    links: Arc<Links>,
    /// The response to every request, and its delay.
    response: Mutex<(Response, Duration)>,
    requests: Mutex<Vec<Request>>,
    streams: Mutex<Vec<FrameStream>>,
}

impl FakeVoter {
    /// Starts a fake voter, which only accepts connections.
    fn start(net: &SimNet, name: char, level: u32) -> Arc<Self> {
        let this = Arc::new(Self {
            links: voter_links(net, name, &name.to_string(), level),
            response: Mutex::new((REDIRECT, Duration::ZERO)),
            requests: Mutex::default(),
            streams: Mutex::default(),
        });
        this.links.set_handler(&this);
        this
    }

    fn respond_with(&self, response: Response) {
        self.respond_after(Duration::ZERO, response);
    }

    fn respond_after(&self, delay: Duration, response: Response) {
        *lock(&self.response) = (response, delay);
    }

    /// Returns the requests received since the last call.
    fn take_requests(&self) -> Vec<Request> {
        std::mem::take(&mut *lock(&self.requests))
    }

    /// Waits for the next request stream.
    async fn accept(&self) -> FrameStream {
        wait_until("a stream is opened", || !lock(&self.streams).is_empty()).await;
        let mut stream = lock(&self.streams).remove(0);
        assert_eq!(stream.recv().await, Ok(Some(StreamKind::Requests.encode())));
        stream
    }
}

impl Handler for FakeVoter {
    fn handle_request(
        self: Arc<Self>,
        _: Arc<Peer>,
        frame: Vec<u8>,
    ) -> BoxFuture<'static, Vec<u8>> {
        lock(&self.requests).extend(Request::decode(&frame));
        let (response, delay) = lock(&self.response).clone();
        sleep(delay).map(move |()| response.encode()).boxed()
    }

    fn handle_stream(self: Arc<Self>, _: Arc<Peer>, stream: FrameStream) -> BoxFuture<'static, ()> {
        lock(&self.streams).push(stream);
        async {}.boxed()
    }

    fn is_member_since(&self, _: MembershipPosition) -> bool {
        true
    }

    fn is_revoked(&self, _: &str) -> Option<bool> {
        Some(false)
    }

    fn on_ticket_used(self: Arc<Self>, _: &TicketScope) {}
}

fn read_index(index: u64) -> Response {
    Response::ReadIndex(Version::new(index))
}

/// Returns the watch key of a map slot.
fn slot_key(key: u8) -> WatchKey {
    WatchKey::new(GroupId::of_map("map", "u8"), vec![key])
}

/// Builds a command that writes a value of `bytes` bytes.
fn set(WatchKey { group, slot }: WatchKey, bytes: usize) -> Command {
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

async fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    let polling = async {
        while !condition() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    let result = timeout(TEST_TIMEOUT, polling).await;
    assert!(result.is_ok(), "timed out waiting until: {description}");
}
