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

/// Returns a page of decided cells that have a recorded name, starting at store ID `from`, and the
/// cursor of the next page.
pub(crate) fn page<R: Rows>(
    rows: &R,
    from: &[u8],
) -> Result<rows::Page<NamedCell, Vec<u8>>, R::Error> {
    let keys = [&[NAME], from].concat()..rows::prefix_end(vec![NAME]);
    let (entries, mut next) = rows::page(rows, &keys)?;

    let mut cells = Vec::new();
    let mut value_bytes = 0;
    for (key, _) in entries {
        if value_bytes >= PAGE_VALUE_BYTES_MAX {
            next = Some(key);
            break;
        }

        let name = CellName::from_key(&key)?;
        let (_, record) = slots::cell(rows, name.group())?;
        if let Some(record) = record {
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
    use crate::engine::state_machine::{Command, Op, Proposal, apply};
    use crate::id::{ProposalId, StoreId};

    #[test]
    fn page_of_large_values_ends_early_and_next_page_continues() {
        let value = vec![7; PAGE_VALUE_BYTES_MAX / 8];
        let ids: Vec<String> = (10..30).map(|n| format!("cell-{n}")).collect();
        let mut state = BTreeMap::<Vec<u8>, Vec<u8>>::new();
        for (id, index) in ids.iter().zip(1..) {
            let name = CellName::new(StoreId::from(id.as_str()), "bytes").unwrap();
            let group = name.group();
            let op = Op::Set {
                slot: Vec::new(),
                proposal: Proposal {
                    id: ProposalId::new([7; 16], NodeId::from_u64(1), [0; 16], &value),
                    value: value.clone().into(),
                    proposed_at_ms: 0,
                },
                name: Some(Box::new(name)),
            };
            apply(&mut state, Version::new(index), &Command { group, op }).unwrap();
        }
        let mut pages = Vec::new();
        let mut next = Some(Vec::new());
        while let Some(from) = next {
            let (cells, cursor) = page(&state, &from).unwrap();
            pages.push(cells);
            next = cursor;
        }
        assert_eq!(pages.iter().map(Vec::len).collect::<Vec<_>>(), [8, 8, 4]);
        let listed = pages.iter().flatten().map(|cell| cell.name.store());
        assert!(listed.eq(&ids));
    }
}
