//! Pins the released encoding of Raft messages and log entries. See `codec/released.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::super::messages::{Append, Appended, RaftRequest, RaftResponse, StreamKind};
use super::super::types::{Members, decode_entry, encode_entry};
use crate::codec;
use crate::codec::released::{Line, check, hex, line};
use crate::engine::peer::Member;
use crate::engine::storage::{LogEntry, LogPosition, PageRequest, StatePage, Vote};
use crate::engine::transport::PeerKey;
use crate::id::NodeId;

const AT: LogPosition = LogPosition {
    term: 3,
    index: 70_000,
};

fn vote(committed: bool) -> Vote {
    Vote {
        term: 3,
        node: NodeId::from_u64(300),
        committed,
    }
}

/// Three voters, one of which is about to be replaced by a learner.
fn members() -> Members {
    let ids = |ids: [u64; 3]| {
        ids.map(NodeId::from_u64)
            .into_iter()
            .collect::<BTreeSet<_>>()
    };
    let node = |(id, name): (u64, &str)| {
        let member = Member {
            id: NodeId::from_u64(id),
            name: name.into(),
            addr: format!("{name}.example:7400"),
            key: PeerKey([id as u8; 32]),
        };
        (member.id, member)
    };
    Members {
        at: Some(AT),
        voters: vec![ids([1, 2, 300]), ids([1, 2, 4])],
        nodes: BTreeMap::from([(1, "a"), (2, "b"), (300, "c"), (4, "c")].map(node)),
    }
}

/// Returns a page of a full snapshot with two rows, one of them a tombstone, and a continuation
/// cursor. It is decoded from bytes because only the state can construct a page.
pub(crate) fn page() -> StatePage {
    let cursor = |key: u8| (0_u64, vec![key]);
    let stored = [&70_000_u64.to_be_bytes()[..], b"value"].concat();
    let rows = vec![(vec![1_u8], stored), (vec![2], Vec::new())];
    let source = (300_u64, AT, true);
    let bytes = codec::encode(1, &(source, true, cursor(1), Some(cursor(3)), rows));
    StatePage::decode(&bytes).unwrap()
}

fn request_lines() -> Vec<Line> {
    let request_line = |name: &str, request| {
        let name = format!("request {name}");
        line(&name, &request, RaftRequest::encode, RaftRequest::decode)
    };
    let response_line = |name: &str, response_line| {
        let name = format!("response {name}");
        line(
            &name,
            &response_line,
            RaftResponse::encode,
            RaftResponse::decode,
        )
    };
    let (last, from, to) = (Some(AT), vote(true), NodeId::from_u64(4));
    let vote_request = |transfer, pre_vote| RaftRequest::Vote {
        vote: vote(false),
        last,
        transfer,
        pre_vote,
    };
    let install = RaftRequest::Install {
        vote: vote(true),
        at: AT,
        membership: members().encode(),
    };
    let granted = RaftResponse::Vote {
        vote: vote(false),
        granted: true,
        last: None,
    };
    let tail = super::super::messages::LogTail {
        leads_term: Some(3),
        last,
        checksums: codec::AtMost::new(vec![(AT, 7)]),
    };
    vec![
        request_line("Vote", vote_request(false, false)),
        request_line("Vote before an election", vote_request(false, true)),
        request_line("Vote after a transfer", vote_request(true, false)),
        request_line("Transfer", RaftRequest::Transfer { from, to, last }),
        request_line("Wanted", RaftRequest::NextPage),
        request_line("Page", RaftRequest::Page(vec![1, 2, 3])),
        request_line("Install", install),
        response_line("Vote", granted),
        response_line("Transferred", RaftResponse::Transferred(true)),
        response_line(
            "Wanted, all",
            RaftResponse::NextPage(PageRequest::default()),
        ),
        response_line(
            "Wanted, more",
            RaftResponse::NextPage(page().next_request()),
        ),
        response_line("Installed", RaftResponse::Installed { vote: vote(true) }),
        response_line("Unavailable", RaftResponse::Unavailable),
        request_line("Tail", RaftRequest::Tail { from: 300 }),
        response_line("Tail", RaftResponse::Tail(tail)),
    ]
}

fn stream_lines() -> Vec<Line> {
    let kind = |name: &str, kind| {
        let name = format!("stream {name}");
        line(&name, &kind, StreamKind::encode, StreamKind::decode)
    };
    let appended = |name: &str, response| {
        let name = format!("appended {name}");
        line(&name, &response, Appended::encode, Appended::decode)
    };
    let append = Append {
        vote: vote(true),
        prev: Some(LogPosition { term: 2, index: 9 }),
        committed: None,
        entries: vec![(AT, Arc::from([0])), (AT, Arc::from([1, 2, 3]))],
    };
    vec![
        kind("Appends", StreamKind::Appends),
        kind("Watch", StreamKind::Watch),
        kind("Backup", StreamKind::Backup),
        kind("Requests", StreamKind::Requests),
        line("append", &append, Append::encode, Append::decode),
        appended("UpTo", Appended::UpTo(Some(AT))),
        appended("UpTo nothing", Appended::UpTo(None)),
        appended("Conflict", Appended::Conflict),
        appended("HigherVote", Appended::HigherVote(vote(true))),
    ]
}

/// Returns the payloads of entries other than commands. A payload does not contain its own
/// position.
fn entry_lines() -> Vec<Line> {
    let entry = |name: &str, payload: Vec<u8>| {
        let payload = Arc::from(payload);
        let entry = decode_entry(LogEntry { at: AT, payload }).unwrap();
        (name.into(), hex(&encode_entry(&entry).payload))
    };
    let logged = Members {
        at: None,
        ..members()
    };
    vec![
        line("page", &page(), StatePage::encode, StatePage::decode),
        line("members", &members(), Members::encode, Members::decode),
        entry("entry, blank", vec![0]),
        entry("entry, members", codec::encode(255, &logged)),
    ]
}

#[test]
fn voters_of_all_releases_replicate_to_each_other() {
    let mut lines = request_lines();
    lines.extend(stream_lines());
    lines.extend(entry_lines());
    check(
        "src/engine/raft/released.txt",
        include_str!("../released.txt"),
        &lines,
    );
}
