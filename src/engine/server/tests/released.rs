//! What nodes of all releases ask voters, and what voters answer. See `codec/released.rs`.

use super::super::backup::{BackupHead, BackupPiece};
use super::super::health::{HealthReport, HealthRequest};
use super::super::request_stream::NumberedFrames;
use super::super::{RENEW_MS, SILENT_MS, request_queue, tickets};
use crate::codec::released::{Line, check, hex, line};
use crate::codec::{self, AtMost};
use crate::engine::peer::Member;
use crate::engine::protocol::members::Levels;
use crate::engine::protocol::messages::FRAME;
use crate::engine::protocol::{
    AsOf, Ask, Follow, HOPS_MAX, JobMore, JobSeen, JobWorkers, JobsAnswer, JobsQuery, LeasesAnswer,
    LeasesQuery, MemberRole, MemberStatus, MembersAsk, News, NotificationPage, PLACES_A_FRAME,
    PlaceNews, PlaceState, Process, Request, Response, Seen, StateQuery, TasksAnswer, TasksQuery,
};
use crate::engine::raft::MembersRefused;
use crate::engine::raft::tests::released::page;
use crate::engine::state_machine::job::{self, JobId, SPEC_BYTES_MAX, Slot};
use crate::engine::state_machine::tests::released::{
    NOW_MS, claim, executions, history, job, lease, record, session, task, tick,
};
use crate::engine::state_machine::{
    CellName, Command, NamedCell, Op, Place, Range, Reply, SLOT_BYTES_MAX, lease as leases,
    task as tasks,
};
use crate::engine::storage::{ENTRY_BYTES_MAX, LogPosition};
use crate::engine::transport::PeerKey;
use crate::id::{GroupId, NetworkId, NodeId, StoreId, Version};

fn version(number: u64) -> Version {
    Version::new(number)
}

fn map() -> GroupId {
    GroupId::of_map(StoreId::from("map"), "u64")
}

fn name() -> CellName {
    CellName::new("cell-0", "u64").unwrap()
}

fn range() -> Range {
    Range {
        from: vec![1],
        to: Some(vec![2, 3]),
    }
}

fn request(ask: Ask) -> Request {
    Request {
        ask,
        hops_left: 2,
        within_ms: 5_000,
        ticket: None,
    }
}

fn ask(name: &str, ask: Ask) -> Line {
    let name = format!("ask {name}");
    line(&name, &request(ask), Request::encode, Request::decode)
}

fn touch() -> Command {
    let op = Op::Touch {
        slot: vec![1],
        id: record("value").proposal.id,
    };
    Command { group: map(), op }
}

fn of_asks() -> Vec<Line> {
    let members = |name: &str, query| ask(&format!("Members {name}"), Ask::Members(query));
    let three = ["a", "b", "c"].map(|name| (name.into(), format!("{name}.example:7400")));
    let renew = Ask::Leases {
        group: GroupId::of_leases("default"),
        query: LeasesQuery::Renew(session()),
    };
    let forwarded = Request {
        ticket: Some("web".into()),
        ..request(Ask::Clock)
    };
    vec![
        ask("Commit", Ask::Commit(touch().encode())),
        ask("ReadIndex", Ask::ReadIndex),
        ask("Clock", Ask::Clock),
        line(
            "ask, forwarded",
            &forwarded,
            Request::encode,
            Request::decode,
        ),
        members("List", MembersAsk::List),
        members("Set", MembersAsk::Set(AtMost::new(three.into()))),
        members("Replace", MembersAsk::Replace("b".into())),
        members("Levels", MembersAsk::Levels),
        members("RaiseLevel", MembersAsk::RaiseLevel),
        ask("Leases Renew", renew),
    ]
}

fn of_queries() -> Vec<Line> {
    let (group, after) = (map(), version(300));
    let read = |name: &str, query| {
        let as_of = AsOf::AtLeast(version(70_000));
        ask(&format!("Read {name}"), Ask::Read { as_of, query })
    };
    let now = Ask::Read {
        as_of: AsOf::Now,
        query: StateQuery::Count(group),
    };
    let changes = StateQuery::Changes {
        group,
        after,
        range: range(),
    };
    let tasks = GroupId::of_tasks("default");
    let jobs = GroupId::of_jobs("default");
    let leases = GroupId::of_leases("default");
    let (from, task) = ("b".to_owned(), "a".to_owned());
    vec![
        ask("Read now", now),
        read("Place", StateQuery::Place(Place::new(group, vec![1]))),
        read(
            "Page",
            StateQuery::Page {
                group,
                range: range(),
            },
        ),
        read("Changes", changes),
        read("Count", StateQuery::Count(group)),
        read("OtherTypes", StateQuery::OtherTypes(name())),
        read(
            "TaskChanges",
            StateQuery::TaskChanges {
                group: tasks,
                after,
            },
        ),
        read("JobChanges", StateQuery::JobChanges { group: jobs, after }),
        read(
            "Cells",
            StateQuery::Cells {
                from: b"cell".into(),
            },
        ),
        read(
            "Leases",
            StateQuery::Leases {
                group: leases,
                from,
            },
        ),
        read(
            "Task",
            StateQuery::Task {
                group: tasks,
                name: task,
            },
        ),
    ]
}

fn of_questions_about_tasks() -> Vec<Line> {
    let ask = |name: &str, query| {
        let group = GroupId::of_tasks("default");
        ask(&format!("Tasks {name}"), Ask::Tasks { group, query })
    };
    let (task, claim) = ("a".to_owned(), claim(1));
    let report = TasksQuery::Report {
        task: task.clone(),
        claim,
        process: Process {
            pid: 4_711,
            command: "migrate.sh --now".into(),
        },
    };
    vec![
        ask("Look", TasksQuery::Look { task: task.clone() }),
        ask("Page", TasksQuery::Page { from: task.clone() }),
        ask("History", TasksQuery::History),
        ask("Renew", TasksQuery::Renew { task, claim }),
        ask("Report", report),
    ]
}

fn of_questions_about_jobs() -> Vec<Line> {
    let ask = |name: &str, query| {
        let group = GroupId::of_jobs("default");
        ask(&format!("Jobs {name}"), Ask::Jobs { group, query })
    };
    let (job, before) = (JobId::of(version(299)), version(300));
    let renew = JobsQuery::Renew {
        job,
        slot: Slot::Tick(tick(1)),
        claim: claim(1),
    };
    let attend = JobsQuery::Attend {
        worker: "voter-a".into(),
        programs: vec!["true".into(), "*".into()],
    };
    let name = "report".to_owned();
    vec![
        ask("Look", JobsQuery::Look { job }),
        ask("Page", JobsQuery::Page { from: job }),
        ask("Renew", renew),
        ask("History", JobsQuery::History),
        ask("Attend", attend),
        ask("LookUp", JobsQuery::LookUp { name }),
        ask("Executions", JobsQuery::Executions { job, before }),
        ask("LookUpMade", JobsQuery::LookUpMade { by: claim(1) }),
        ask("More", JobsQuery::More { job }),
        ask(
            "Notifications",
            JobsQuery::Notifications { from: job, to: job },
        ),
    ]
}

fn answer(name: &str, answer: Response) -> Line {
    let name = format!("answer {name}");
    line(&name, &answer, Response::encode, Response::decode)
}

fn standing() -> PlaceState {
    PlaceState {
        version: version(70_001),
        record: Some(record("value")),
    }
}

fn of_answers() -> Vec<Line> {
    let leader = NodeId::from_u64(300);
    let committed = |name: &str, change: fn(&mut Reply)| {
        let mut reply = Reply::at(version(70_001));
        change(&mut reply);
        answer(
            &format!("Committed {name}"),
            Response::Committed { reply, leader },
        )
    };
    let slots = vec![(vec![1], record("one")), (vec![2], record("two"))];
    let page = Response::Page {
        slots: slots.clone(),
        next: Some(range()),
    };
    let upto = version(300);
    let cell = NamedCell {
        name: name(),
        bytes: 8,
        proposed_at_ms: NOW_MS,
        proposer: leader,
        version: upto,
    };
    let cells = Response::Cells {
        cells: vec![cell],
        next: Some(b"next".into()),
    };
    let elsewhere = Response::Elsewhere {
        leader: Some(leader),
    };
    let refused = Response::Refused {
        reason: "why".into(),
    };
    vec![
        committed("nothing", |_| {}),
        committed("record", |reply| reply.record = Some(record("value"))),
        committed("task", |reply| {
            let (refused, task) = (Some(tasks::TaskRefusal::Running), Some(task()));
            reply.task = Some(tasks::TaskReply { refused, task }.into());
        }),
        committed("job", |reply| {
            let (refused, job) = (None, Some(job()));
            reply.job = Some(job::JobReply { refused, job }.into());
        }),
        answer("ReadIndex", Response::ReadIndex(upto)),
        answer("Place, decided", Response::Place(standing())),
        answer("Place, open", Response::Place(PlaceState::default())),
        answer("Page", page),
        answer("Changes", Response::Changes { slots, upto }),
        answer("Count", Response::Count(300)),
        answer("OtherTypes", Response::OtherTypes(vec!["String".into()])),
        answer("Clock", Response::Clock(NOW_MS)),
        answer("Cells", cells),
        answer("Elsewhere", elsewhere),
        answer("Unclear", Response::Unclear),
        answer("Refused", refused),
    ]
}

fn of_answers_about_tasks() -> Vec<Line> {
    let answer = |name: &str, of| answer(&format!("Tasks {name}"), Response::Tasks(of));
    let (version, leader) = (version(300), NodeId::from_u64(300));
    let seen = Seen {
        task: task(),
        silent_ms: 3_000,
        process: Some(Process {
            pid: 4_711,
            command: "migrate.sh".into(),
        }),
    };
    let page = TasksAnswer::Page {
        tasks: vec![("a".into(), Seen::now(task()))],
        next: Some("b".into()),
        version,
    };
    let changes = tasks::ChangedTasks {
        tasks: vec![("a".into(), task())],
        upto: version,
        removed: Version::ZERO,
    };
    let (seen, history) = (Some(Box::new(seen)), history());
    vec![
        answer("Seen", TasksAnswer::Seen { version, seen }),
        answer("Page", page),
        answer("History", TasksAnswer::History { history, leader }),
        answer("Renewed", TasksAnswer::Renewed(true)),
        answer("NotYet", TasksAnswer::NotYet { wait_ms: 1_000 }),
        answer("Changes", TasksAnswer::Changes(changes)),
    ]
}

fn of_answers_about_jobs() -> Vec<Line> {
    let answer = |name: &str, of| answer(&format!("Jobs {name}"), Response::Jobs(of));
    let version = version(300);
    let workers = JobWorkers {
        are_known: true,
        count: 3,
        programs: vec!["*".into()],
        now_ms: NOW_MS,
    };
    let job_seen = JobSeen {
        job: job(),
        silent_ms: vec![(Slot::Tick(tick(0)), 3_000)],
    };
    let seen = JobsAnswer::Seen {
        version,
        seen: Some(job_seen.clone().into()),
        workers: workers.clone(),
    };
    let page = JobsAnswer::Page {
        version,
        jobs: vec![job_seen],
        workers,
        next: Some(JobId::of(version)),
    };
    let changes = job::ChangedJobs {
        jobs: vec![job()],
        upto: version,
    };
    let output = job::OutputRow {
        version,
        text: "0 files".into(),
    };
    let more = JobMore {
        on_failure: Some(job().spec.action.clone()),
        of_all: None,
        outputs: vec![output],
    };
    vec![
        answer("Seen", seen),
        answer("Page", page),
        answer("Renewed", JobsAnswer::Renewed(false)),
        answer("NotYet", JobsAnswer::NotYet { wait_ms: 1_000 }),
        answer("Changes", JobsAnswer::Changes(changes)),
        answer("History", JobsAnswer::History(history())),
        answer("Executions", JobsAnswer::Executions(executions())),
        answer("Time", JobsAnswer::Time(NOW_MS)),
        answer("More", JobsAnswer::More(more.into())),
        answer(
            "Notifications",
            JobsAnswer::Notifications(Some(NotificationPage {
                queued: Vec::new(),
                next: Some(job().id),
                now_ms: NOW_MS,
            })),
        ),
    ]
}

fn of_answers_about_leases() -> Vec<Line> {
    let answer = |name: &str, of| answer(&format!("Leases {name}"), Response::Leases(of));
    let version = version(300);
    let asked = |name: &str, standing| {
        let asked = LeasesAnswer::Asked { version, standing };
        answer(&format!("Asked, {name}"), asked)
    };
    let page = LeasesAnswer::Page {
        version,
        leases: vec![("a".into(), lease())],
        next: Some("b".into()),
    };
    vec![
        asked("Acquired", leases::LeaseStanding::Acquired(version)),
        asked("Held", leases::LeaseStanding::Held),
        asked("Changed", leases::LeaseStanding::Changed),
        asked("Free", leases::LeaseStanding::Free),
        answer("Renewed", LeasesAnswer::Renewed(true)),
        answer("Page", page),
    ]
}

fn of_answers_about_members() -> Vec<Line> {
    let status = |(role, error): (_, Option<&str>)| MemberStatus {
        name: "a".into(),
        node_id: NodeId::from_u64(300),
        addr: "a.example:7400".into(),
        role,
        error: error.map(str::to_owned),
    };
    let all = [
        (MemberRole::Leader, None),
        (MemberRole::Voter, Some("why")),
        (MemberRole::Learner, None),
        (MemberRole::Guest, None),
    ];
    let refused = |name: &str, why| {
        let name = format!("MembersRefused {name}");
        answer(&name, Response::MembersRefused(why))
    };
    let (name, voters) = (|| "b".to_owned(), vec!["a".to_owned()]);
    let silent = vec![("b".to_owned(), "why".to_owned())];
    let levels = Levels {
        network: 1,
        members: vec![("a".into(), Some(2)), ("b".into(), None)],
    };
    vec![
        answer("Members", Response::Members(all.map(status).into())),
        answer("Levels", Response::Levels(levels)),
        refused("Busy", MembersRefused::Busy),
        refused("SingleVoter", MembersRefused::SingleVoter { name: name() }),
        refused("NoAnswer", MembersRefused::NoAnswer { voters: silent }),
        refused("NoMajority", MembersRefused::NoMajority),
        refused("NotCaughtUp", MembersRefused::NotCaughtUp),
        refused(
            "NoVoter",
            MembersRefused::NoVoter {
                name: name(),
                voters,
            },
        ),
        refused("NoNewDisk", MembersRefused::NoNewDisk { name: name() }),
        refused("OldDiskRuns", MembersRefused::OldDiskRuns { name: name() }),
    ]
}

fn of_streams() -> Vec<Line> {
    let place = || Place::new(map(), vec![1]);
    let places = || AtMost::new(vec![place(), Place::of_group(name().group())]);
    let voter = Member {
        id: NodeId::from_u64(300),
        name: "a".into(),
        addr: "a.example:7400".into(),
        key: PeerKey([1; 32]),
    };
    let of_place = PlaceNews {
        place: place(),
        standing: standing(),
        is_current: true,
    };
    let news = News {
        leader: Some(voter.id),
        is_connected: true,
        refused: 3,
        voters: AtMost::new(vec![voter]),
        places: AtMost::new(vec![of_place]),
    };
    let at = LogPosition {
        term: 3,
        index: 300,
    };
    let head = BackupHead {
        network_name: "orders".into(),
        network: Some(NetworkId([7; 16])),
        at,
        made_at_ms: NOW_MS,
    };
    let follow = |name: &str, of| line(name, &of, Follow::encode, Follow::decode);
    let backup = |name: &str, of| line(name, &of, BackupPiece::encode, BackupPiece::decode);
    vec![
        follow("follow Add", Follow::Add(places())),
        follow("follow Remove", Follow::Remove(places())),
        line("news", &news, News::encode, News::decode),
        backup("backup Head", BackupPiece::Head(head)),
        backup("backup Page", BackupPiece::Page(page())),
        backup("backup End", BackupPiece::End { pages: 300 }),
        backup(
            "backup Refused",
            BackupPiece::Refused {
                reason: "full".into(),
            },
        ),
    ]
}

/// Several requests in one message, and where the tickets are.
fn of_others() -> Vec<Line> {
    let frames = AtMost::<Vec<u8>, 64>::new(vec![
        request(Ask::Commit(touch().encode())).encode(),
        vec![1, 2, 3],
    ]);
    let queued = line(
        "queued requests",
        &frames,
        |frames| codec::encode(request_queue::FRAME, frames),
        |bytes| codec::decode(request_queue::FRAME, bytes),
    );
    let numbered = NumberedFrames(AtMost::new(vec![(300, vec![1, 2, 3]), (301, vec![])]));
    let won = Response::Won {
        version: version(300),
        leader: NodeId::from_u64(7),
    };
    vec![
        queued,
        line(
            "requests on a stream",
            &numbered,
            NumberedFrames::encode,
            NumberedFrames::decode,
        ),
        line("answer Won", &won, Response::encode, Response::decode),
        (
            "map of the tickets".into(),
            hex(tickets::group().as_bytes()),
        ),
        (
            "slot of a ticket that was used".into(),
            hex(&tickets::used("web")),
        ),
        (
            "slot of a revoked ticket".into(),
            hex(&tickets::revoked("web")),
        ),
    ]
}

/// An old node refuses what is longer than it knows, and calls silent who reports less often.
fn of_numbers() -> Vec<Line> {
    let numbers = [
        ("first byte of a request", FRAME.into()),
        ("hops of a request", HOPS_MAX.into()),
        ("places in a frame", PLACES_A_FRAME as u64),
        ("bytes of a frame", codec::FRAME_BYTES_MAX as u64),
        ("bytes of an entry", ENTRY_BYTES_MAX as u64),
        ("bytes of a value", codec::VALUE_BYTES_CAP as u64),
        ("bytes of a slot", SLOT_BYTES_MAX as u64),
        ("bytes of a job", SPEC_BYTES_MAX as u64),
        ("milliseconds between reports", RENEW_MS),
        ("milliseconds of silence", SILENT_MS),
    ];
    let line = |(name, number): (&str, u64)| (format!("number, {name}"), number.to_string());
    numbers.map(line).into()
}

fn of_health() -> Vec<Line> {
    let request = HealthRequest {
        committed: 300,
        probe: true,
    };
    let report = HealthReport {
        applied: 7,
        is_behind: true,
        is_disk_stalled: false,
        fsync_us: Some(300),
        round_trip_us: Some(9),
        received_bytes: 5,
    };
    vec![
        line(
            "health request",
            &request,
            HealthRequest::encode,
            HealthRequest::decode,
        ),
        line(
            "health report",
            &report,
            HealthReport::encode,
            HealthReport::decode,
        ),
    ]
}

#[test]
fn questions_and_answers_of_all_releases_are_understood() {
    let lines = [
        of_asks(),
        of_queries(),
        of_questions_about_tasks(),
        of_questions_about_jobs(),
        of_answers(),
        of_answers_about_tasks(),
        of_answers_about_jobs(),
        of_answers_about_leases(),
        of_answers_about_members(),
        of_streams(),
        of_others(),
        of_health(),
        of_numbers(),
    ];
    let text = include_str!("../released.txt");
    check("src/engine/server/released.txt", text, &lines.concat());
}
