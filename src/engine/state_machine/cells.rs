//! Lists decided cells by name, for operators.

use super::names::CellName;
use super::rows::{self, NAME, Rows};
use super::slots;
use crate::codec::{Decode, Encode};
use crate::id::{NodeId, Version};

/// A page ends once the values of its cells add up to this size. A value is loaded only to learn
/// its length, but that happens on the thread that also runs Raft, so a full page of the largest
/// values would block heartbeats while the voter reads 1 GiB.
const PAGE_VALUE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// A decided cell, without its value.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct NamedCell {
    pub(crate) name: CellName,
    /// The size of the value, in bytes.
    pub(crate) bytes: u64,
    /// The proposer's wall clock, in milliseconds since the Unix epoch.
    pub(crate) proposed_at_ms: u64,
    pub(crate) proposer: NodeId,
    pub(crate) version: Version,
}

/// Returns a page of decided cells that have a recorded name, and the cursor of the next page.
///
/// `from` is such a cursor, or the prefix of the store IDs to list. A cursor does not say which
/// prefix its listing has, so only the first page ends with that prefix.
pub(crate) fn page<R: Rows>(
    rows: &R,
    from: &[u8],
) -> Result<rows::Page<NamedCell, Vec<u8>>, R::Error> {
    // A cursor has a zero byte between its store ID and its type name, and a store ID has none.
    let is_cursor = from.contains(&0);
    let prefix = if is_cursor { &[] } else { from };
    let keys = [&[NAME], from].concat()..rows::prefix_end([&[NAME], prefix].concat());
    let (entries, mut next) = rows::page(rows, &keys)?;

    let mut cells = Vec::new();
    let mut value_bytes = 0;
    for (key, _) in entries {
        if value_bytes >= PAGE_VALUE_BYTES_MAX {
            next = Some(key);
            break;
        }

        let name = CellName::from_key(&key)?;
        if let Some(record) = slots::record(rows, name.group(), &[])? {
            value_bytes += record.proposal.value.len();
            cells.push(NamedCell {
                name,
                bytes: record.proposal.value.len() as u64,
                proposed_at_ms: record.proposal.proposed_at_ms,
                proposer: record.proposer(),
                version: record.version,
            });
        }
    }

    // The cursor is a key without its table tag.
    Ok((cells, next.map(|key| key[1..].to_vec())))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::engine::state_machine::tests::counting::CountingRows;
    use crate::engine::state_machine::{Command, Op, Proposal, apply};
    use crate::id::{ProposalId, StoreId};

    type State = BTreeMap<Vec<u8>, Vec<u8>>;

    fn decided(ids: &[String], value: &[u8]) -> State {
        let mut state = State::new();
        for (id, index) in ids.iter().zip(1..) {
            let name = CellName::new(StoreId::from(id.as_str()), "bytes").unwrap();
            let group = name.group();
            let op = Op::Set {
                slot: Vec::new(),
                proposal: Proposal {
                    id: ProposalId::new([7; 16], NodeId::from_u64(1), [0; 16], value),
                    value: value.to_vec().into(),
                    proposed_at_ms: 0,
                },
                name: Some(Box::new(name)),
            };
            apply(&mut state, Version::new(index), &Command { group, op }).unwrap();
        }
        state
    }

    /// Returns the store IDs on each page of a listing.
    fn pages(state: &State, prefix: &str) -> Vec<Vec<String>> {
        let mut pages = Vec::new();
        let mut next = Some(prefix.as_bytes().to_vec());
        while let Some(from) = next {
            let (cells, cursor) = page(state, &from).unwrap();
            pages.push(cells.iter().map(|cell| cell.name.store().into()).collect());
            next = cursor;
        }
        pages
    }

    #[test]
    fn page_of_large_values_ends_early_and_next_page_continues() {
        let ids: Vec<String> = (10..30).map(|n| format!("cell-{n}")).collect();
        let state = decided(&ids, &vec![7; PAGE_VALUE_BYTES_MAX / 8]);

        for prefix in ["", "cell-"] {
            let pages = pages(&state, prefix);
            assert_eq!(pages.iter().map(Vec::len).collect::<Vec<_>>(), [8, 8, 4]);
            assert_eq!(pages.concat(), ids);
        }
    }

    #[test]
    fn listing_looks_up_one_row_for_each_cell() {
        let state = CountingRows {
            rows: decided(&["a", "b", "c"].map(String::from), b"value"),
            ..CountingRows::default()
        };

        let (cells, _) = page(&state, &[]).unwrap();
        assert_eq!((cells.len(), state.lookups.get()), (3, 3));
    }

    #[test]
    fn listing_of_a_prefix_reads_no_other_cell() {
        let ids = ["a", "b", "b/1", "b/2", "c", "d"].map(String::from);
        let state = decided(&ids, b"value");

        assert_eq!(pages(&state, "b"), [["b", "b/1", "b/2"]]);
        assert_eq!(pages(&state, "b/2"), [["b/2"]]);
        assert!(pages(&state, "b/3").concat().is_empty());
    }
}
