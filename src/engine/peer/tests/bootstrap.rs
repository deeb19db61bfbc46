//! First starts: each voter alone, all together, and with everything that can go wrong.

mod random;

use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::super::bootstrap::messages::{FirstStartAnswer, Question};
use super::super::bootstrap::{Begin, Initialize, Missing, StartError, Waiting, invite, run};
use super::super::identity::{Disagreement, NetworkProposal};
use super::super::link::kind;
use super::*;

/// A process that waits for its network, or takes part in it.
struct Running {
    links: Arc<Links>,
    waiting: watch::Receiver<Waiting>,
    starting: JoinHandle<Result<Begin, StartError>>,
}

impl Running {
    fn new(links: Arc<Links>) -> Self {
        let (sender, waiting) = watch::channel(Waiting::Nothing);
        let run_on = links.clone();
        let starting = tokio::spawn(async move { run(&run_on, &sender).await });
        Self {
            links,
            waiting,
            starting,
        }
    }

    fn start(net: &SimNet, name: &str, disk: &Disk, names: &str) -> Self {
        Self::new(start_voter(net, name, disk, names))
    }

    async fn begin(self) -> Begin {
        let began = tokio::time::timeout(Duration::from_secs(60), self.starting).await;
        began.expect("in vain").unwrap().unwrap()
    }

    /// Waits until it says this about the voter of that name.
    async fn waits_for(&mut self, name: &str, missing: impl Fn(&Missing) -> bool) {
        let says = |waiting: &Waiting| match waiting {
            Waiting::For(voters) => voters.iter().any(|(who, why)| who == name && missing(why)),
            _ => false,
        };
        let said = self.waiting.wait_for(says);
        let said = tokio::time::timeout(Duration::from_secs(60), said).await;
        said.expect("in vain").unwrap();
    }

    /// The process dies: it says and does nothing more.
    fn kill(self, net: &SimNet, addr: SocketAddr) {
        net.kill(addr);
        self.links.down().cancel();
        self.starting.abort();
    }
}

/// The delay stands for fsyncs, which a simulated disk cannot prolong here.
#[tokio::test(start_paused = true)]
async fn voters_agree_although_each_response_takes_over_a_second() {
    let net = SimNet::new(1);
    let delay = Duration::from_millis(600);
    net.set_delay(delay, delay);
    let [a, b, c] = ["a", "b", "c"].map(|name| Running::start(&net, name, &Disk::default(), "abc"));
    let (a, b, c) = tokio::join!(a.begin(), b.begin(), c.begin());
    assert_eq!((a.network, a.network), (b.network, c.network));
}

#[tokio::test(start_paused = true)]
async fn one_voter_needs_nobody() {
    let (net, disk) = (SimNet::new(1), Disk::default());
    let a = Running::start(&net, "a", &disk, "a");
    let me = a.links.me();
    let begin = a.begin().await;
    let Some(Initialize { members, after }) = begin.initialize else {
        panic!("nobody else could");
    };
    assert_eq!(
        (members.len(), members[0].id, after),
        (1, me, Duration::ZERO)
    );
    assert_eq!(disk.identity().unwrap().network, Some(begin.network));
    // Restarted before it did so, and after.
    net.kill(addr_of("a"));
    let again = Running::start(&net, "a", &disk, "a").begin().await;
    assert_eq!(again.initialize.unwrap().members, members);
    net.kill(addr_of("a"));
    disk.with(|data| data.has_log = true);
    let again = Running::start(&net, "a", &disk, "a").begin().await;
    assert_eq!((again.network, again.initialize), (begin.network, None));
}

#[tokio::test(start_paused = true)]
async fn three_voters_begin_one_network_together() {
    let net = SimNet::new(1);
    let disks = ["a", "b", "c"].map(|name| (name, Disk::default()));
    let mut early = Running::start(&net, "b", &disks[1].1, "abc");
    early
        .waits_for("a", |missing| matches!(missing, Missing::Unreachable(_)))
        .await;
    early
        .waits_for("c", |missing| matches!(missing, Missing::Unreachable(_)))
        .await;
    let text = early.waiting.borrow().to_string();
    assert!(
        text.contains("needs all voters once: a (") && text.contains("), c ("),
        "{text}"
    );
    let a = Running::start(&net, "a", &disks[0].1, "abc");
    let c = Running::start(&net, "c", &disks[2].1, "abc");
    let links = [&a, &early, &c].map(|node| node.links.clone());
    let begins = [a.begin().await, early.begin().await, c.begin().await];
    let mut ranks = Vec::new();
    for begin in &begins {
        assert_eq!(begin.network, begins[0].network);
        let initialize = begin.initialize.as_ref().unwrap();
        assert_eq!(
            initialize.members,
            begins[0].initialize.as_ref().unwrap().members
        );
        ranks.push(initialize.after.as_secs());
    }
    assert_eq!(ranks, [0, 1, 2]);
    until("all can be asked", || {
        links.iter().all(|links| links.linked_voters().len() == 2)
    })
    .await;
}

/// Schedule 3: with these lists there were two leaders in one term.
#[tokio::test(start_paused = true)]
async fn unequal_lists_are_named_and_nobody_begins() {
    let net = SimNet::new(1);
    let mut a = Running::start(&net, "a", &Disk::default(), "acd");
    let mut b = Running::start(&net, "b", &Disk::default(), "bce");
    let c = Running::start(&net, "c", &Disk::default(), "acd");
    let d = Running::start(&net, "d", &Disk::default(), "abd");
    let e = Running::start(&net, "e", &Disk::default(), "bce");
    let differs = |missing: &Missing| matches!(missing, Missing::OtherList(_));
    a.waits_for("d", differs).await;
    b.waits_for("c", differs).await;
    let text = b.waiting.borrow().to_string();
    assert!(
        text.contains("c (was started with the voters a, c, d;"),
        "{text}"
    );
    sleep(Duration::from_secs(60)).await;
    for node in [a, b, c, d, e] {
        assert!(!node.starting.is_finished());
    }
}

/// The list of a voter may change while others decide: what it was asked before counts no more.
#[tokio::test(start_paused = true)]
async fn a_proposal_for_another_list_is_refused() {
    let net = SimNet::new(1);
    let a = start_voter(&net, "a", &disk_in("a", 1, None), "abd");
    let b = start_voter(&net, "b", &disk_in("b", 2, None), "abc");
    until("they are linked", || a.is_linked(b.me())).await;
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
        let question = Question::Propose {
            proposal,
            over: None,
        };
        let link = a.link(b.me()).unwrap();
        let answer = link.ask(kind::QUESTION, question.encode()).await;
        FirstStartAnswer::decode(&answer.unwrap()).unwrap()
    };
    assert_eq!(
        propose("d").await,
        FirstStartAnswer::No(Disagreement::NotNow)
    );
    assert_eq!(propose("c").await, FirstStartAnswer::Yes);
}

/// Schedule 1, and 2: an empty disk whose peers have a network is a guest, whatever its name is.
#[tokio::test(start_paused = true)]
async fn a_refused_proposal_is_repeated_after_a_pause() {
    let (net, disks) = (SimNet::new(1), [Disk::default(), Disk::default()]);
    let saves = 100;
    disks[0].with(|data| data.saves_left = Some(saves));
    let mut a = Running::start(&net, "a", &disks[0], "ab");
    let _b = Running::start(&net, "b", &disks[1], "ab");
    disks[1].with(|data| data.saves_left = Some(0));
    a.waits_for("b", |missing| matches!(missing, Missing::Disagrees(_)))
        .await;
    sleep(Duration::from_secs(10)).await;
    let left = disks[0].with(|data| data.saves_left);
    assert!(left > Some(saves / 2), "{left:?} of {saves} saves left");
    disks[1].with(|data| data.saves_left = None);
    a.begin().await;
}

#[tokio::test(start_paused = true)]
async fn a_guest_waits_until_a_leader_invites_it() {
    let net = SimNet::new(1);
    let a = start_voter(&net, "a", &disk_in("a", 1, Some(7)), "abc");
    let b = start_voter(&net, "b", &disk_in("b", 2, Some(7)), "abc");
    let disk = Disk::default();
    let mut guest = Running::start(&net, "c", &disk, "abc");
    let waiting = |waiting: &Waiting| {
        *waiting
            == Waiting::Guest {
                name: "c".into(),
                of: vec!["a".into(), "b".into()],
            }
    };
    guest.waiting.wait_for(waiting).await.unwrap();
    let text = guest.waiting.borrow().to_string();
    assert!(text.contains("has begun with a, b, and"), "{text}");
    sleep(Duration::from_secs(60)).await;
    assert!(!guest.starting.is_finished());

    let member = |peer: Arc<Peer>| peer.voter.clone().unwrap();
    let members = vec![
        member(b.peer_named("a").unwrap()),
        member(a.peer_named("c").unwrap()),
    ];
    let id = guest.links.me();
    // It is not meant for this disk.
    let refused = invite(&a, id, members[..1].to_vec()).await;
    assert_eq!(refused, Err(CallError::NoMember(id)));
    assert_eq!(disk.identity().unwrap().network, None);
    invite(&a, id, members.clone()).await.unwrap();
    let links = guest.links.clone();
    let begin = guest.begin().await;
    assert_eq!(
        (begin.network, begin.initialize),
        (NetworkId([7; 16]), None)
    );
    until("it is asked", || a.linked_voters().contains(&id)).await;
    // Again: it did not hear that the first one was taken.
    invite(&a, id, members).await.unwrap();
    // Its disk remembers the network.
    drop(links);
    net.kill(addr_of("c"));
    let again = Running::start(&net, "c", &disk, "abc").begin().await;
    assert_eq!(
        (again.network, again.initialize),
        (NetworkId([7; 16]), None)
    );
}

/// The network has moved to other voters, and an old one comes back with an empty disk.
#[tokio::test(start_paused = true)]
async fn a_voter_with_an_old_list_begins_no_second_network() {
    let net = SimNet::new(1);
    let _moved = start_voter(&net, "d", &disk_in("d", 4, Some(7)), "ad");
    let mut old = Running::start(&net, "a", &Disk::default(), "abc");
    let is_guest = |waiting: &Waiting| matches!(waiting, Waiting::Guest { of, .. } if of == &["d"]);
    let heard = tokio::time::timeout(Duration::from_secs(60), old.waiting.wait_for(is_guest));
    assert!(matches!(heard.await, Ok(Ok(_))));
}

#[tokio::test(start_paused = true)]
async fn a_log_without_an_identity_stops_with_words() {
    let net = SimNet::new(1);
    let headless = disk_in("b", 2, None);
    headless.with(|data| data.has_log = true);
    let b = Running::start(&net, "b", &headless, "b");
    let error = b.starting.await.unwrap().unwrap_err();
    assert!(matches!(error, StartError::NoIdentity), "{error}");
    let full = Disk::default();
    let links = start_voter(&net, "c", &full, "c");
    full.with(|data| data.saves_left = Some(0));
    let error = Running::new(links).starting.await.unwrap().unwrap_err();
    assert!(matches!(error, StartError::NotSaved(_)), "{error}");
}
