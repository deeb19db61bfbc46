//! Bootstrap scenarios: a single voter, a full cluster, and misconfigurations.

mod random;

use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::super::bootstrap::wait_reason::WaitReason;
use super::super::bootstrap::{BootstrapError, BootstrapOutcome, InitialMembership, invite, run};
use super::super::control::{ControlRequest, ControlResponse};
use super::super::guard::Consent;
use super::super::identity::{NetworkProposal, ProposalRejection};
use super::super::link::kind;
use super::super::missing::MissingReason;
use super::*;

/// A voter process that is bootstrapping or has joined a cluster.
struct RunningVoter {
    links: Arc<Links>,
    wait_rx: watch::Receiver<WaitReason>,
    task: JoinHandle<Result<BootstrapOutcome, BootstrapError>>,
}

impl RunningVoter {
    fn new(links: Arc<Links>) -> Self {
        let (wait_tx, wait_rx) = watch::channel(WaitReason::Nothing);
        let task_links = links.clone();
        let report = move |reason| drop(wait_tx.send_replace(reason));
        let task = tokio::spawn(async move { run(&task_links, report).await });
        Self {
            links,
            wait_rx,
            task,
        }
    }

    fn start(net: &SimNet, name: &str, disk: &Disk, names: &str) -> Self {
        Self::new(start_voter(net, name, disk, names))
    }

    async fn wait_for_bootstrap(self) -> BootstrapOutcome {
        let result = tokio::time::timeout(Duration::from_secs(60), self.task).await;
        result.expect("timed out").unwrap().unwrap()
    }

    /// Waits until the named voter blocks the bootstrap for a reason that satisfies `predicate`.
    async fn wait_for_missing(&mut self, name: &str, predicate: impl Fn(&MissingReason) -> bool) {
        let is_reported = |waiting: &WaitReason| match waiting {
            WaitReason::MissingVoters(voters) => voters
                .iter()
                .any(|(voter, reason)| voter == name && predicate(reason)),
            _ => false,
        };
        let result = self.wait_rx.wait_for(is_reported);
        let result = tokio::time::timeout(Duration::from_secs(60), result).await;
        result.expect("timed out").unwrap();
    }

    /// Simulates a crash: the process sends nothing further.
    fn kill(self, net: &SimNet, addr: SocketAddr) {
        net.kill(addr);
        self.links.context.shutdown_token().cancel();
        self.task.abort();
    }
}

/// The network delay stands in for slow fsyncs, which this disk cannot simulate.
#[tokio::test(start_paused = true)]
async fn voters_agree_although_each_response_takes_over_a_second() {
    let net = SimNet::new(1);
    let delay = Duration::from_millis(600);
    net.set_delay(delay, delay);
    let [a, b, c] =
        ["a", "b", "c"].map(|name| RunningVoter::start(&net, name, &Disk::default(), "abc"));
    let (a, b, c) = tokio::join!(
        a.wait_for_bootstrap(),
        b.wait_for_bootstrap(),
        c.wait_for_bootstrap()
    );
    assert_eq!((a.network, a.network), (b.network, c.network));
}

#[tokio::test(start_paused = true)]
async fn single_voter_bootstraps_alone() {
    let (net, disk) = (SimNet::new(1), Disk::default());
    let a = RunningVoter::start(&net, "a", &disk, "a");
    let local_id = a.links.local.id();
    let outcome = a.wait_for_bootstrap().await;
    let Some(InitialMembership { members, is_first }) = outcome.initialize else {
        panic!("the only voter must initialize the cluster");
    };
    assert_eq!(
        (members.len(), members[0].id, is_first),
        (1, local_id, true)
    );
    assert_eq!(disk.identity().unwrap().network, Some(outcome.network));
    // Restart it before it has initialized Raft, and again afterward.
    net.kill(addr_of("a"));
    let restarted = RunningVoter::start(&net, "a", &disk, "a")
        .wait_for_bootstrap()
        .await;
    assert_eq!(restarted.initialize.unwrap().members, members);
    net.kill(addr_of("a"));
    disk.with(|data| data.has_log = true);
    let restarted = RunningVoter::start(&net, "a", &disk, "a")
        .wait_for_bootstrap()
        .await;
    // A voter that has only voted has a log too, and still needs the membership.
    assert_eq!(restarted.network, outcome.network);
    assert_eq!(restarted.initialize.unwrap().members, members);
}

#[tokio::test(start_paused = true)]
async fn three_voters_bootstrap_one_network() {
    let net = SimNet::new(1);
    let disks = ["a", "b", "c"].map(|name| (name, Disk::default()));
    let mut early = RunningVoter::start(&net, "b", &disks[1].1, "abc");
    early
        .wait_for_missing("a", |missing| {
            matches!(missing, MissingReason::Unreachable(_))
        })
        .await;
    early
        .wait_for_missing("c", |missing| {
            matches!(missing, MissingReason::Unreachable(_))
        })
        .await;
    let text = early.wait_rx.borrow().to_string();
    assert!(
        text.contains("to bootstrap; missing: a (") && text.contains("), c ("),
        "{text}"
    );
    let a = RunningVoter::start(&net, "a", &disks[0].1, "abc");
    let c = RunningVoter::start(&net, "c", &disks[2].1, "abc");
    let links = [&a, &early, &c].map(|node| node.links.clone());
    let outcomes = [
        a.wait_for_bootstrap().await,
        early.wait_for_bootstrap().await,
        c.wait_for_bootstrap().await,
    ];
    let mut are_first = Vec::new();
    for outcome in &outcomes {
        assert_eq!(outcome.network, outcomes[0].network);
        let initialize = outcome.initialize.as_ref().unwrap();
        assert_eq!(
            initialize.members,
            outcomes[0].initialize.as_ref().unwrap().members
        );
        are_first.push(initialize.is_first);
    }
    assert_eq!(are_first, [true, false, false]);
    wait_until("all voters are linked", || {
        links.iter().all(|links| links.linked_voters().len() == 2)
    })
    .await;
}

/// Regression: these lists once produced two leaders in one term.
#[tokio::test(start_paused = true)]
async fn mismatched_lists_are_reported_and_block_bootstrap() {
    let net = SimNet::new(1);
    let mut a = RunningVoter::start(&net, "a", &Disk::default(), "acd");
    let mut b = RunningVoter::start(&net, "b", &Disk::default(), "bce");
    let c = RunningVoter::start(&net, "c", &Disk::default(), "acd");
    let d = RunningVoter::start(&net, "d", &Disk::default(), "abd");
    let e = RunningVoter::start(&net, "e", &Disk::default(), "bce");
    let differs = |missing: &MissingReason| matches!(missing, MissingReason::ListMismatch(_));
    a.wait_for_missing("d", differs).await;
    b.wait_for_missing("c", differs).await;
    let text = b.wait_rx.borrow().to_string();
    assert!(
        text.contains("c (was started with the voters a, c, d;"),
        "{text}"
    );
    sleep(Duration::from_secs(60)).await;
    for node in [a, b, c, d, e] {
        assert!(!node.task.is_finished());
    }
}

/// A voter's list can change between the two phases, so it must be checked again on the proposal.
#[tokio::test(start_paused = true)]
async fn proposal_for_another_list_is_rejected() {
    let net = SimNet::new(1);
    let a = start_voter(&net, "a", &disk_in("a", 1, None), "abd");
    let b = start_voter(&net, "b", &disk_in("b", 2, None), "abc");
    wait_until("they are linked", || a.is_linked(b.local.id())).await;
    let member = |id, name: &str| Member {
        id: NodeId::from_u64(id),
        name: name.into(),
        addr: addr_of(name).to_string(),
        key: key_of(name),
    };
    let propose = async |last: &str| {
        let proposal = NetworkProposal {
            network: NetworkId([1; 16]),
            members: vec![member(1, "a"), member(2, "b"), member(3, last)],
        };
        let request = ControlRequest::Propose {
            proposal,
            previous: None,
        };
        let link = a.link(b.local.id()).unwrap();
        let response = link.request(kind::CONTROL, request.encode()).await;
        ControlResponse::decode(&response.unwrap()).unwrap()
    };
    assert_eq!(
        propose("d").await,
        ControlResponse::Rejected(ProposalRejection::Retry)
    );
    assert_eq!(propose("c").await, ControlResponse::Accepted);
}

/// Every proposal costs a write, so retrying without a delay would use up `saves_left`.
#[tokio::test(start_paused = true)]
async fn rejected_proposal_is_retried_after_delay() {
    let (net, disks) = (SimNet::new(1), [Disk::default(), Disk::default()]);
    let saves = 100;
    disks[0].with(|data| data.saves_left = Some(saves));
    let mut a = RunningVoter::start(&net, "a", &disks[0], "ab");
    let _b = RunningVoter::start(&net, "b", &disks[1], "ab");
    disks[1].with(|data| data.saves_left = Some(0));
    a.wait_for_missing("b", |missing| matches!(missing, MissingReason::Rejected(_)))
        .await;
    sleep(Duration::from_secs(10)).await;
    let remaining = disks[0].with(|data| data.saves_left);
    assert!(
        remaining > Some(saves / 2),
        "{remaining:?} of {saves} saves left"
    );
    disks[1].with(|data| data.saves_left = None);
    a.wait_for_bootstrap().await;
}

/// An empty disk whose peers already form a cluster stays unjoined, whatever its name.
#[tokio::test(start_paused = true)]
async fn unjoined_voter_waits_for_invitation() {
    let net = SimNet::new(1);
    let a = start_voter(&net, "a", &disk_in("a", 1, Some(7)), "abc");
    let b = start_voter(&net, "b", &disk_in("b", 2, Some(7)), "abc");
    let disk = Disk::default();
    let mut unjoined = RunningVoter::start(&net, "c", &disk, "abc");
    let is_unjoined = |is_unjoined: &WaitReason| {
        *is_unjoined
            == WaitReason::Unjoined {
                consent: Consent::NotConfigured,
                name: "c".into(),
                members: vec!["a".into(), "b".into()],
            }
    };
    unjoined.wait_rx.wait_for(is_unjoined).await.unwrap();
    let text = unjoined.wait_rx.borrow().to_string();
    assert!(text.contains("was bootstrapped with a, b, and"), "{text}");
    sleep(Duration::from_secs(60)).await;
    assert!(!unjoined.task.is_finished());

    let member = |peer: Arc<Peer>| peer.voter.clone().unwrap();
    let members = vec![
        member(b.peer_named("a").unwrap()),
        member(a.peer_named("c").unwrap()),
    ];
    let id = unjoined.links.local.id();
    // This invitation does not include the disk.
    let refused = invite(&a, id, members[..1].to_vec()).await;
    assert_eq!(refused, Err(CallError::NotJoined(id)));
    assert_eq!(disk.identity().unwrap().network, None);
    invite(&a, id, members.clone()).await.unwrap();
    let links = unjoined.links.clone();
    let outcome = unjoined.wait_for_bootstrap().await;
    assert_eq!(
        (outcome.network, outcome.initialize),
        (NetworkId([7; 16]), None)
    );
    wait_until("the new member is linked", || {
        a.linked_voters().contains(&id)
    })
    .await;
    // Inviting is idempotent, in case the first response was lost.
    invite(&a, id, members).await.unwrap();
    // The cluster ID survives a restart.
    drop(links);
    net.kill(addr_of("c"));
    let restarted = RunningVoter::start(&net, "c", &disk, "abc")
        .wait_for_bootstrap()
        .await;
    assert_eq!(
        (restarted.network, restarted.initialize),
        (NetworkId([7; 16]), None)
    );
}

/// The cluster has moved to other voters, and a former one returns with an empty disk.
#[tokio::test(start_paused = true)]
async fn voter_with_outdated_list_does_not_bootstrap_second_network() {
    let net = SimNet::new(1);
    let _moved = start_voter(&net, "d", &disk_in("d", 4, Some(7)), "ad");
    let mut old = RunningVoter::start(&net, "a", &Disk::default(), "abc");
    let is_unjoined = |waiting: &WaitReason| matches!(waiting, WaitReason::Unjoined { members, .. } if members == &["d"]);
    let result = tokio::time::timeout(Duration::from_secs(60), old.wait_rx.wait_for(is_unjoined));
    assert!(matches!(result.await, Ok(Ok(_))));
}

#[tokio::test(start_paused = true)]
async fn missing_or_unsavable_identity_is_fatal() {
    let net = SimNet::new(1);
    let unjoined_disk = disk_in("b", 2, None);
    unjoined_disk.with(|data| data.has_log = true);
    let b = RunningVoter::start(&net, "b", &unjoined_disk, "b");
    let error = b.task.await.unwrap().unwrap_err();
    assert!(matches!(error, BootstrapError::NoIdentity), "{error}");
    let full = Disk::default();
    let links = start_voter(&net, "c", &full, "c");
    full.with(|data| data.saves_left = Some(0));
    let error = RunningVoter::new(links).task.await.unwrap().unwrap_err();
    assert!(matches!(error, BootstrapError::SaveFailed(_)), "{error}");
}

#[tokio::test(start_paused = true)]
async fn cluster_id_records_lowest_level_of_its_founders() {
    let net = SimNet::new(1);
    let voters = [("a", 5), ("b", 4), ("c", 5)].map(|(name, level)| {
        let config = voter_config(&net, (name, addr_of(name)), &Disk::default(), "abc");
        RunningVoter::new(start(Config { level, ..config }))
    });
    let [first, _b, _c] = voters;
    let network = first.wait_for_bootstrap().await.network;
    assert_eq!(network, NetworkId::founded_at(4, network.0));
}
