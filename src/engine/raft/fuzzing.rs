//! Fuzz target for Raft messages and snapshot pages.

use std::sync::Arc;

use super::messages::{Append, Appended, RaftRequest, RaftResponse, StreamKind};
use super::replication::serve;
use super::types::{Members, StoredMembership, encode_entry};
use crate::engine::storage::{Disk, LogPosition, MemoryDisk, StateConfig, StatePage, VoterState};

pub(crate) fn messages(bytes: &[u8]) {
    if let Ok(append) = Append::decode(bytes) {
        let entries = append.entries.clone();
        if let Some(request) = serve::decode_append(append) {
            let reencoded = request.entries.iter().map(encode_entry);
            assert_eq!(reencoded.count(), entries.len());
        }
    }
    let _ = Appended::decode(bytes);
    let _ = RaftResponse::decode(bytes);
    let _ = StreamKind::decode(bytes);
    match RaftRequest::decode(bytes) {
        Ok(RaftRequest::Page(page)) => state_page(&page),
        Ok(RaftRequest::Install { membership, .. }) => {
            if let Ok(members) = Members::decode(&membership) {
                let _ = StoredMembership::from(&members);
            }
        }
        _ => {}
    }
}

/// Checks that an empty follower can stage any page and remains usable afterward.
fn state_page(bytes: &[u8]) {
    let Ok(page) = StatePage::decode(bytes) else {
        return;
    };
    assert_eq!(StatePage::decode(&page.encode()).as_ref(), Ok(&page));
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::default());
    let open = || VoterState::open(&disk, StateConfig::default());
    let state = open().expect("the disk is empty");
    let page_request = state.stage_page(&page).expect("any page can be staged");
    let next = state
        .read_stored()
        .and_then(|rows| rows.next_page(&page_request, 100));
    assert_eq!(next, Ok(None), "an empty state has nothing to send");
    let at = LogPosition { term: 1, index: 1 };
    let is_installed = state.install(at, &[]).is_ok();
    assert_eq!(
        state.applied().is_ok_and(|applied| applied.at == Some(at)),
        is_installed
    );
}

#[cfg(test)]
pub(crate) mod samples {
    use super::*;
    use crate::engine::state_machine::{Command, Op, RowsMut, generate};
    use crate::engine::storage::Vote;
    use crate::id::{GroupId, NodeId};

    /// Returns well-formed frames.
    pub(crate) fn all() -> Vec<Vec<u8>> {
        let term = 3;
        let node = NodeId::from_u64(1);
        let vote = Vote {
            term,
            node,
            committed: true,
        };
        let at = LogPosition { term, index: 1 };
        let last = Some(at);
        let command = Command {
            group: generate::map(),
            op: Op::Touch {
                slot: vec![1],
                id: crate::id::ProposalId::new([1; 16], node, [2; 16], &[]),
            },
        };
        let members = Members::default().encode();
        let entries = [Arc::from([0]), command.encode(), members.clone().into()];
        let entries = (2..).map(|index| LogPosition { term, index }).zip(entries);
        let append = Append {
            vote,
            prev: last,
            committed: last,
            entries: entries.collect(),
        };
        let vote_request = RaftRequest::Vote {
            vote,
            last,
            transfer: false,
            pre_vote: true,
        };
        let install = RaftRequest::Install {
            vote,
            at,
            membership: members,
        };
        let mut frames = vec![
            append.encode(),
            Appended::UpTo(last).encode(),
            StreamKind::Watch.encode(),
            vote_request.encode(),
            install.encode(),
        ];
        let pages = pages(at).into_iter().map(RaftRequest::Page);
        frames.extend(pages.map(|page| page.encode()));
        frames
    }

    /// Encodes an `Install` request for a snapshot up to `index`, none of whose pages have been
    /// sent.
    pub(crate) fn install_without_pages(leader: NodeId, term: u64, index: u64) -> Vec<u8> {
        let vote = Vote {
            term,
            node: leader,
            committed: true,
        };
        let install = RaftRequest::Install {
            vote,
            at: LogPosition { term, index },
            membership: Members::default().encode(),
        };
        install.encode()
    }

    /// Encodes a snapshot of a few rows as small pages.
    fn pages(at: LogPosition) -> Vec<Vec<u8>> {
        let open = || {
            let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::default());
            VoterState::open(&disk, StateConfig::default()).unwrap()
        };
        let leader = open();
        let follower = open();
        let mut rows = leader.write().unwrap();
        for n in 0..9 {
            rows.put(vec![n], GroupId::from_bytes([n; 32]).as_bytes().to_vec());
        }
        rows.commit(at, None).unwrap();
        let mut pages = Vec::new();
        let rows = leader.read_stored().unwrap();
        let mut page_request = follower.next_page_request().unwrap();
        while let Some(page) = rows.next_page(&page_request, 100).unwrap() {
            page_request = follower.stage_page(&page).unwrap();
            pages.push(page.encode());
        }
        pages
    }
}
