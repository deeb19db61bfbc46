//! Pins the released encoding of the client protocol. See `codec/released.rs`.

use super::super::backup::{BackupHead, BackupPiece};
use super::super::health::{DiskHealthReport, DiskHealthRequest, HealthReport, HealthRequest};
use super::super::request_batch::NumberedFrames;
use super::super::{HEARTBEAT_INTERVAL_MS, LIVENESS_TIMEOUT_MS, tickets};
use crate::codec::released::{Line, check, hex, line};
use crate::codec::{self, AtMost};
use crate::engine::peer::Member;
use crate::engine::protocol::members::Levels;
use crate::engine::protocol::messages::FRAME;
use crate::engine::protocol::{
    AsOf, FRAME_KEYS_MAX, HOPS_MAX, JobDetails, JobWorkers, JobsQuery, JobsResponse, KeyState,
    KeyUpdate, LeasesQuery, LeasesResponse, MemberRole, MemberStatus, MembersRequest,
    NotificationPage, ObservedJob, ObservedTask, Presence, Process, Request, RequestBody, Response,
    StateQuery, TasksQuery, TasksResponse, WatchRequest, WatchUpdate,
};
use crate::engine::raft::MembersRefused;
use crate::engine::raft::tests::released::page;
use crate::engine::state_machine::expiring::EntryState;
use crate::engine::state_machine::job::{self, JobId, SPEC_BYTES_MAX, Slot};
use crate::engine::state_machine::tests::released::{
    NOW_MS, claim, executions, history, job, lease, record, session, task, tick,
};
use crate::engine::state_machine::{
    CellName, Command, NamedCell, Op, Range, Reply, SLOT_BYTES_MAX, WatchKey, lease as leases,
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

fn request(body: RequestBody) -> Request {
    Request {
        body,
        hops_left: 2,
        timeout_ms: 5_000,
        ticket: None,
    }
}

fn request_line(name: &str, body: RequestBody) -> Line {
    let name = format!("ask {name}");
    line(&name, &request(body), Request::encode, Request::decode)
}

fn touch() -> Command {
    let op = Op::Touch {
        slot: vec![1],
        id: record("value").proposal.id,
    };
    Command { group: map(), op }
}

fn request_lines() -> Vec<Line> {
    let members =
        |name: &str, query| request_line(&format!("Members {name}"), RequestBody::Members(query));
    let three = ["a", "b", "c"].map(|name| (name.into(), format!("{name}.example:7400")));
    let renew = RequestBody::Leases {
        group: GroupId::of_leases("default"),
        query: LeasesQuery::Renew(session()),
    };
    let forwarded = Request {
        ticket: Some("web".into()),
        ..request(RequestBody::Clock)
    };
    vec![
        request_line("Commit", RequestBody::Commit(touch().encode())),
        request_line("ReadIndex", RequestBody::ReadIndex),
        request_line("Clock", RequestBody::Clock),
        line(
            "ask, forwarded",
            &forwarded,
            Request::encode,
            Request::decode,
        ),
        members("List", MembersRequest::List),
        members("Set", MembersRequest::Set(AtMost::new(three.into()))),
        members("Replace", MembersRequest::Replace("b".into())),
        members("Levels", MembersRequest::Levels),
        members("RaiseLevel", MembersRequest::RaiseLevel),
        request_line("Leases Renew", renew),
    ]
}

fn read_query_lines() -> Vec<Line> {
    let (group, after) = (map(), version(300));
    let read = |name: &str, query| {
        let as_of = AsOf::AtLeast(version(70_000));
        request_line(&format!("Read {name}"), RequestBody::Read { as_of, query })
    };
    let linearizable = RequestBody::Read {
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
        request_line("Read now", linearizable),
        read("Place", StateQuery::Key(WatchKey::new(group, vec![1]))),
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

fn task_query_lines() -> Vec<Line> {
    let query_line = |name: &str, query| {
        let group = GroupId::of_tasks("default");
        request_line(
            &format!("Tasks {name}"),
            RequestBody::Tasks { group, query },
        )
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
        query_line("Look", TasksQuery::Get { task: task.clone() }),
        query_line("Page", TasksQuery::Page { from: task.clone() }),
        query_line("History", TasksQuery::History),
        query_line("Renew", TasksQuery::Renew { task, claim }),
        query_line("Report", report),
    ]
}

fn job_query_lines() -> Vec<Line> {
    let query_line = |name: &str, query| {
        let group = GroupId::of_jobs("default");
        request_line(&format!("Jobs {name}"), RequestBody::Jobs { group, query })
    };
    let (job, before) = (JobId::from_version(version(299)), version(300));
    let renew = JobsQuery::Renew {
        job,
        slot: Slot::Tick(tick(1)),
        claim: claim(1),
    };
    let heartbeat = JobsQuery::WorkerHeartbeat {
        worker: "voter-a".into(),
        programs: vec!["true".into(), "*".into()],
    };
    let name = "report".to_owned();
    vec![
        query_line("Look", JobsQuery::Get { job }),
        query_line("Page", JobsQuery::Page { from: job }),
        query_line(
            "ShortPage",
            JobsQuery::ShortPage {
                from: job,
                limit: 20,
            },
        ),
        query_line("Renew", renew),
        query_line("History", JobsQuery::History),
        query_line("Attend", heartbeat),
        query_line("LookUp", JobsQuery::GetByName { name }),
        query_line("Executions", JobsQuery::Executions { job, before }),
        query_line("LookUpMade", JobsQuery::GetByCreation { by: claim(1) }),
        query_line("More", JobsQuery::Details { job }),
        query_line(
            "Notifications",
            JobsQuery::Notifications { from: job, to: job },
        ),
    ]
}

fn response_line(name: &str, response: Response) -> Line {
    let name = format!("answer {name}");
    line(&name, &response, Response::encode, Response::decode)
}

fn key_state() -> KeyState {
    KeyState {
        version: version(70_001),
        record: Some(record("value")),
    }
}

fn response_lines() -> Vec<Line> {
    let leader = NodeId::from_u64(300);
    let committed = |name: &str, change: fn(&mut Reply)| {
        let mut reply = Reply::empty(version(70_001));
        change(&mut reply);
        response_line(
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
    let redirect = Response::Redirect {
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
            reply.task = Some(
                tasks::TaskReply {
                    refusal: refused,
                    task,
                }
                .into(),
            );
        }),
        committed("job", |reply| {
            let (refused, job) = (None, Some(job()));
            reply.job = Some(
                job::JobReply {
                    refusal: refused,
                    job,
                }
                .into(),
            );
        }),
        response_line("ReadIndex", Response::ReadIndex(upto)),
        response_line("Place, decided", Response::Key(key_state())),
        response_line("Place, open", Response::Key(KeyState::default())),
        response_line("Page", page),
        response_line("Changes", Response::Changes { slots, upto }),
        response_line("Count", Response::Count(300)),
        response_line("OtherTypes", Response::OtherTypes(vec!["String".into()])),
        response_line("Clock", Response::Clock(NOW_MS)),
        response_line("Cells", cells),
        response_line("Elsewhere", redirect),
        response_line("Unclear", Response::Indeterminate),
        response_line("Refused", refused),
    ]
}

fn task_response_lines() -> Vec<Line> {
    let task_line =
        |name: &str, message| response_line(&format!("Tasks {name}"), Response::Tasks(message));
    let (version, leader) = (version(300), NodeId::from_u64(300));
    let observed = ObservedTask {
        task: task(),
        heartbeat_age_ms: 3_000,
        process: Some(Process {
            pid: 4_711,
            command: "migrate.sh".into(),
        }),
    };
    let page = TasksResponse::Page {
        tasks: vec![("a".into(), ObservedTask::from_row(task()))],
        next: Some("b".into()),
        version,
    };
    let changes = tasks::ChangedTasks {
        tasks: vec![("a".into(), task())],
        upto: version,
        removed: Version::ZERO,
    };
    let (observed, history) = (Some(Box::new(observed)), history());
    vec![
        task_line("Seen", TasksResponse::Task { version, observed }),
        task_line("Page", page),
        task_line("History", TasksResponse::History { history, leader }),
        task_line("Renewed", TasksResponse::Renewed(true)),
        task_line("NotYet", TasksResponse::RetryAfter { wait_ms: 1_000 }),
        task_line("Changes", TasksResponse::Changes(changes)),
    ]
}

fn job_response_lines() -> Vec<Line> {
    let job_line =
        |name: &str, message| response_line(&format!("Jobs {name}"), Response::Jobs(message));
    let version = version(300);
    let workers = JobWorkers {
        is_complete: true,
        count: 3,
        programs: vec!["*".into()],
        now_ms: NOW_MS,
    };
    let observed_job = ObservedJob {
        job: job(),
        heartbeat_ages_ms: vec![(Slot::Tick(tick(0)), 3_000)],
    };
    let observed = JobsResponse::Job {
        version,
        observed: Some(observed_job.clone().into()),
        workers: workers.clone(),
    };
    let page = JobsResponse::Page {
        version,
        jobs: vec![observed_job],
        workers,
        next: Some(JobId::from_version(version)),
    };
    let changes = job::ChangedJobs {
        jobs: vec![job()],
        upto: version,
    };
    let output = job::OutputRow {
        version,
        text: "0 files".into(),
    };
    let details = JobDetails {
        on_failure: Some(job().spec.action.clone()),
        default_on_failure: None,
        outputs: vec![output],
    };
    vec![
        job_line("Seen", observed),
        job_line("Page", page),
        job_line("Renewed", JobsResponse::Renewed(false)),
        job_line("NotYet", JobsResponse::RetryAfter { wait_ms: 1_000 }),
        job_line("Changes", JobsResponse::Changes(changes)),
        job_line("History", JobsResponse::History(history())),
        job_line("Executions", JobsResponse::Executions(executions())),
        job_line("Time", JobsResponse::Time(NOW_MS)),
        job_line("More", JobsResponse::Details(details.into())),
        job_line(
            "Notifications",
            JobsResponse::Notifications(Some(NotificationPage {
                queued: Vec::new(),
                next: Some(job().id),
                now_ms: NOW_MS,
            })),
        ),
    ]
}

fn lease_response_lines() -> Vec<Line> {
    let lease_line =
        |name: &str, message| response_line(&format!("Leases {name}"), Response::Leases(message));
    let version = version(300);
    let acquire_line = |name: &str, state| {
        let response = LeasesResponse::Acquire { version, state };
        lease_line(&format!("Asked, {name}"), response)
    };
    let page = LeasesResponse::Page {
        version,
        leases: vec![("a".into(), lease())],
        next: Some("b".into()),
    };
    vec![
        acquire_line("Acquired", leases::LeaseState::Acquired(version)),
        acquire_line("Held", leases::LeaseState::Held),
        acquire_line("Changed", leases::LeaseState::Changed),
        acquire_line("Free", leases::LeaseState::Free),
        lease_line("Renewed", LeasesResponse::Renewed(true)),
        lease_line("Page", page),
    ]
}

fn change_query_lines() -> Vec<Line> {
    let (group, after) = (GroupId::of_tasks("default"), version(300));
    let read = |name: &str, query| {
        let as_of = AsOf::AtLeast(version(70_000));
        request_line(&format!("Read {name}"), RequestBody::Read { as_of, query })
    };
    let query = TasksQuery::Time;
    let short_page = TasksQuery::ShortPage {
        from: "a".into(),
        limit: 20,
    };

    let version = version(300);
    let keys = Response::ChangedKeys {
        slots: vec![vec![1]],
        upto: version,
    };
    let leases = vec![("a".into(), lease())];
    let changes = LeasesResponse::Changes { version, leases };
    let removals = TasksResponse::Removals(vec!["a".into()]);
    let time = TasksResponse::Time { now_ms: 7, version };
    let presence = Presence {
        version,
        deadline_ms: Some(7),
    };
    vec![
        read("ChangedKeys", StateQuery::ChangedKeys { group, after }),
        read("LeaseChanges", StateQuery::LeaseChanges { group, after }),
        read("TaskRemovals", StateQuery::TaskRemovals { group, after }),
        request_line("Tasks Time", RequestBody::Tasks { group, query }),
        request_line(
            "Tasks ShortPage",
            RequestBody::Tasks {
                group,
                query: short_page,
            },
        ),
        response_line("ChangedKeys", keys),
        response_line("Unavailable", Response::Unavailable),
        response_line("Leases Changes", Response::Leases(changes)),
        response_line("Tasks Removals", Response::Tasks(removals)),
        response_line("Tasks Time", Response::Tasks(time)),
        read(
            "Presence",
            StateQuery::Presence(WatchKey::new(group, vec![1])),
        ),
        response_line("Presence", Response::Presence(presence)),
    ]
}

fn member_response_lines() -> Vec<Line> {
    let status = |(role, error): (_, Option<&str>)| MemberStatus {
        name: "a".into(),
        node_id: NodeId::from_u64(300),
        addr: "a.example:7400".into(),
        role,
        error: error.map(str::to_owned),
    };
    let roles = [
        (MemberRole::Leader, None),
        (MemberRole::Voter, Some("why")),
        (MemberRole::Learner, None),
        (MemberRole::Guest, None),
    ];
    let refused = |name: &str, refusal| {
        let name = format!("MembersRefused {name}");
        response_line(&name, Response::MembersRefused(refusal))
    };
    let (name, voters) = (|| "b".to_owned(), vec!["a".to_owned()]);
    let unavailable = vec![("b".to_owned(), "why".to_owned())];
    let levels = Levels {
        network: 1,
        members: vec![("a".into(), Some(2)), ("b".into(), None)],
    };
    vec![
        response_line("Members", Response::Members(roles.map(status).into())),
        response_line("Levels", Response::Levels(levels)),
        refused("Busy", MembersRefused::Busy),
        refused("SingleVoter", MembersRefused::SingleVoter { name: name() }),
        refused(
            "NoAnswer",
            MembersRefused::NoAnswer {
                voters: unavailable,
            },
        ),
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

fn stream_lines() -> Vec<Line> {
    let key = || WatchKey::new(map(), vec![1]);
    let keys = || AtMost::new(vec![key(), WatchKey::for_group(name().group())]);
    let voter = Member {
        id: NodeId::from_u64(300),
        name: "a".into(),
        addr: "a.example:7400".into(),
        key: PeerKey([1; 32]),
    };
    let key_update = KeyUpdate {
        key: key(),
        state: key_state(),
        is_current: true,
    };
    let update = WatchUpdate {
        leader: Some(voter.id),
        reaches_quorum: true,
        refused: 3,
        voters: AtMost::new(vec![voter]),
        keys: AtMost::new(vec![key_update]),
    };
    let at = LogPosition {
        term: 3,
        index: 300,
    };
    let head = BackupHead {
        network_name: "orders".into(),
        network: Some(NetworkId([7; 16])),
        at,
        created_at_ms: NOW_MS,
    };
    let watch_line =
        |name: &str, message| line(name, &message, WatchRequest::encode, WatchRequest::decode);
    let backup =
        |name: &str, message| line(name, &message, BackupPiece::encode, BackupPiece::decode);
    vec![
        watch_line("follow Add", WatchRequest::Add(keys())),
        watch_line("follow Remove", WatchRequest::Remove(keys())),
        line("news", &update, WatchUpdate::encode, WatchUpdate::decode),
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

/// Returns the encodings of request batches and of the ticket map's keys.
fn batch_and_ticket_lines() -> Vec<Line> {
    let numbered = NumberedFrames(AtMost::new(vec![(300, vec![1, 2, 3]), (301, vec![])]));
    let won = Response::Won {
        version: version(300),
        leader: NodeId::from_u64(7),
    };
    vec![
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
            hex(&tickets::used_slot("web")),
        ),
        (
            "slot of a revoked ticket".into(),
            hex(&tickets::revoked_slot("web")),
        ),
    ]
}

/// Pins constants that are part of the protocol: an older node rejects anything larger than its
/// limits, and expires clients that send heartbeats less often.
fn constant_lines() -> Vec<Line> {
    let numbers = [
        ("first byte of a request", FRAME.into()),
        ("hops of a request", HOPS_MAX.into()),
        ("places in a frame", FRAME_KEYS_MAX as u64),
        ("bytes of a frame", codec::FRAME_BYTES_MAX as u64),
        ("bytes of an entry", ENTRY_BYTES_MAX as u64),
        ("bytes of a value", codec::VALUE_BYTES_CAP as u64),
        ("bytes of a slot", SLOT_BYTES_MAX as u64),
        ("bytes of a job", SPEC_BYTES_MAX as u64),
        ("milliseconds between reports", HEARTBEAT_INTERVAL_MS),
        ("milliseconds of silence", LIVENESS_TIMEOUT_MS),
    ];
    let line = |(name, number): (&str, u64)| (format!("number, {name}"), number.to_string());
    numbers.map(line).into()
}

fn health_lines() -> Vec<Line> {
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
        line(
            "disk health request",
            &DiskHealthRequest {
                base: request,
                measure: false,
            },
            DiskHealthRequest::encode,
            DiskHealthRequest::decode,
        ),
        line(
            "disk health report",
            &DiskHealthReport {
                base: report,
                verified_ms_ago: Some(8),
                is_state_corrupt: true,
                clock_skew_ms: Some(-2),
                space: None,
                is_data_dir_missing: true,
            },
            DiskHealthReport::encode,
            DiskHealthReport::decode,
        ),
    ]
}

fn expiring_lines() -> Vec<Line> {
    let key = WatchKey::new(
        GroupId::of_expiring_map(StoreId::from("map"), "u64"),
        vec![1],
    );
    let read = RequestBody::Read {
        as_of: AsOf::Now,
        query: StateQuery::Entry(key.clone()),
    };
    let entry = EntryState {
        version: version(70_001),
        entry: Some((record("value"), NOW_MS)),
    };
    vec![
        request_line("Read, Entry", read),
        request_line("ExpireIfDue", RequestBody::ExpireIfDue(key)),
        response_line("Entry", Response::Entry(entry)),
    ]
}

#[test]
fn client_protocol_matches_released_bytes() {
    let lines = [
        request_lines(),
        read_query_lines(),
        task_query_lines(),
        job_query_lines(),
        response_lines(),
        task_response_lines(),
        job_response_lines(),
        lease_response_lines(),
        member_response_lines(),
        stream_lines(),
        batch_and_ticket_lines(),
        health_lines(),
        expiring_lines(),
        change_query_lines(),
        constant_lines(),
    ];
    let text = include_str!("../released.txt");
    check("src/engine/server/released.txt", text, &lines.concat());
}
