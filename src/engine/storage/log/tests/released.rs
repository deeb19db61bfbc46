//! Golden tests for a voter's file formats. See `codec/released.rs`.

use std::collections::BTreeMap;

use super::super::hard_state::HardState;
use super::super::record::LogRecord;
use super::super::segment::{HEAD_BYTES, SegmentHead};
use super::*;
use crate::codec::released::{Line, check, hex};
use crate::engine::storage::AtomicFile;

const SEGMENT: u64 = 0x0102_0304_0506_0708;

fn record_lines() -> Vec<Line> {
    let committed = Vote {
        committed: true,
        ..vote(8)
    };
    let records = [
        ("entry", LogRecord::Entry(entry(3, 300, "payload"))),
        ("vote", LogRecord::Vote(vote(8))),
        ("vote of a majority", LogRecord::Vote(committed)),
        ("truncation", LogRecord::TruncateFrom(300)),
        ("purge", LogRecord::Purge(at(3, 200))),
        ("commit", LogRecord::Committed(at(3, 299))),
        ("peer", LogRecord::Peer(NodeId::from_u64(5), 70_000)),
    ];
    let line = |(name, record): (&str, LogRecord)| {
        let mut bytes = Vec::new();
        record.encode(SEGMENT, 41, 2, &mut bytes);
        assert_eq!(LogRecord::decode(SEGMENT, &bytes).unwrap().1, record);
        (format!("record, {name}"), hex(&bytes))
    };
    records.map(line).into()
}

fn head_lines() -> Vec<Line> {
    let full = HardState {
        vote: Some(vote(8)),
        purged: Some(at(3, 200)),
        committed: Some(at(3, 299)),
        peers: BTreeMap::from([(NodeId::from_u64(5), 70_000)]),
        next_index: 301,
    };
    let states = [("first", HardState::default()), ("later", full)];
    let line = |(name, state)| {
        let head = SegmentHead {
            id: SEGMENT,
            first_sequence: 42,
            state,
        };
        let mut bytes = head.encode();
        assert_eq!(SegmentHead::decode(&bytes).unwrap().as_ref(), Some(&head));
        assert_eq!(bytes.len(), HEAD_BYTES);
        // Omit the zero padding.
        let length = bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1;
        bytes.truncate(length);
        (format!("head of the {name} segment"), hex(&bytes))
    };
    states.map(line).into()
}

#[test]
fn file_formats_match_released_bytes() {
    let disk = SimDisk::new(1);
    let file = AtomicFile::new(Arc::new(disk.clone()), "identity");
    file.replace(b"contents").unwrap();
    let mut lines = record_lines();
    lines.extend(head_lines());
    lines.push(("small file".into(), hex(&disk.bytes("identity"))));
    let text = include_str!("released.txt");
    check("src/engine/storage/log/tests/released.txt", text, &lines);
}
