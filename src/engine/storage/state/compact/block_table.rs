//! An ordered map that is stored as [blocks](crate::engine::storage::state::block) in a redb table.
//!
//! Invariant: a block's key in redb, its fence, is at most its first row's key and greater than
//! all keys of earlier blocks. No block is empty.

use std::iter::Peekable;
use std::ops::Bound;

use redb::{Error, ReadableTable};

use crate::engine::storage::state::block::{BlockReader, BlockWriter};
use crate::engine::storage::state::tables::{Bytes, BytesTable};

/// A fence and block of this size fill one 4 KiB leaf of redb. Only a single row may be larger.
const BLOCK_BYTES_MAX: usize = 4096 - 12;

/// Bounds the cost of a lookup, which decodes a block from its start.
const BLOCK_ROWS_MAX: usize = 128;

/// Receives a key and its value, and returns whether to continue the scan.
pub(super) type Visitor<'a> = dyn FnMut(&[u8], &[u8]) -> Result<bool, Error> + 'a;

pub(super) fn get(
    table: &impl ReadableTable<Bytes, Bytes>,
    key: &[u8],
) -> Result<Option<Vec<u8>>, Error> {
    match table.range(..=key)?.next_back().transpose()? {
        Some((_, block)) => BlockReader::new(block.value()).find(key),
        None => Ok(None),
    }
}

/// Visits the rows from `start` on, in key order. Returns whether it visited all of them.
pub(super) fn scan(
    table: &impl ReadableTable<Bytes, Bytes>,
    start: &[u8],
    visit: &mut Visitor<'_>,
) -> Result<bool, Error> {
    // Begin at the block that may contain `start`.
    let first = table.range(..=start)?.next_back().transpose()?;
    let fence = first.map_or_else(Vec::new, |(fence, _)| fence.value().to_vec());

    for entry in table.range(fence.as_slice()..)? {
        let (_, block) = entry?;
        let mut rows = BlockReader::new(block.value());
        while let Some((key, value)) = rows.next_row()? {
            if key >= start && !visit(key, value)? {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

/// Applies `changes`, which are sorted by key and use `None` for a deletion. Passes each value that
/// is replaced or deleted to `on_removed`.
///
/// Adjacent blocks that change are repacked together, so a flush that touches most blocks leaves
/// them full, whereas a B-tree with random keys leaves a third of each page empty.
pub(super) fn update<K: AsRef<[u8]>, V: AsRef<[u8]>>(
    table: &mut BytesTable<'_>,
    changes: impl Iterator<Item = (K, Option<V>)>,
    on_removed: &mut dyn FnMut(&[u8]) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut changes = changes.peekable();

    // The packer of the current run of blocks, and the fence that follows that run.
    let mut run: Option<(Packer, Option<Vec<u8>>)> = None;
    while let Some((key, _)) = changes.peek() {
        // Find the block of the next change, and the fence at which that block ends. If there is no
        // such block, an empty one with the empty fence stands in for it.
        let found = table.range(..=key.as_ref())?.next_back().transpose()?;
        let found = found.map(|(fence, block)| (fence.value().to_vec(), block.value().to_vec()));
        let (fence, block) = found.unwrap_or_default();
        let later = (Bound::Excluded(fence.as_slice()), Bound::Unbounded);
        let next = table.range(later)?.next().transpose()?;
        let end = next.map(|(next_fence, _)| next_fence.value().to_vec());

        // If this block directly follows the current run, its rows join that run and its own fence
        // is removed. Otherwise it starts a new run.
        let mut packer = match run.take() {
            Some((packer, run_end)) if run_end.as_ref() == Some(&fence) => {
                table.remove(fence.as_slice())?;
                packer
            }
            Some((packer, _)) => {
                packer.finish_evenly(table)?;
                Packer::new(fence)
            }
            None => Packer::new(fence),
        };

        let mut push = |row_key: &[u8], value: &[u8]| packer.push(table, row_key, value);
        merge(&block, &mut changes, end.as_deref(), on_removed, &mut push)?;
        run = Some((packer, end));
    }

    match run {
        Some((packer, _)) => packer.finish_evenly(table),
        None => Ok(()),
    }
}

type Push<'a> = dyn FnMut(&[u8], &[u8]) -> Result<(), Error> + 'a;

/// Pushes the rows of `block`, merged with the changes before `end`.
fn merge<K: AsRef<[u8]>, V: AsRef<[u8]>>(
    block: &[u8],
    changes: &mut Peekable<impl Iterator<Item = (K, Option<V>)>>,
    end: Option<&[u8]>,
    on_removed: &mut dyn FnMut(&[u8]) -> Result<(), Error>,
    push: &mut Push<'_>,
) -> Result<(), Error> {
    let mut rows = BlockReader::new(block);
    while let Some((key, value)) = rows.next_row()? {
        let mut is_replaced = false;
        while let Some((changed, new)) = changes.next_if(|change| change.0.as_ref() <= key) {
            is_replaced = changed.as_ref() == key;
            if let Some(new) = new {
                push(changed.as_ref(), new.as_ref())?;
            }
        }
        if is_replaced {
            on_removed(value)?;
        } else {
            push(key, value)?;
        }
    }

    // These changes follow the block's last row, but precede the next block.
    let is_in_block = |change: &(K, _)| end.is_none_or(|end| change.0.as_ref() < end);
    while let Some((changed, new)) = changes.next_if(is_in_block) {
        if let Some(new) = new {
            push(changed.as_ref(), new.as_ref())?;
        }
    }
    Ok(())
}

/// Writes sorted rows as full blocks.
pub(super) struct Packer {
    /// The last full block, held back for [`finish_evenly`](Self::finish_evenly).
    full: Option<FencedBlock>,
    open: FencedBlock,
    rows_max: usize,
}

struct FencedBlock {
    fence: Vec<u8>,
    block: BlockWriter,
}

impl FencedBlock {
    fn new(fence: Vec<u8>) -> Self {
        Self {
            fence,
            block: BlockWriter::default(),
        }
    }

    /// Writes the block, or removes its fence if it has no rows.
    fn store(&self, table: &mut BytesTable<'_>) -> Result<(), Error> {
        match self.block.bytes() {
            [] => table.remove(self.fence.as_slice())?,
            bytes => table.insert(self.fence.as_slice(), bytes)?,
        };
        Ok(())
    }
}

impl Packer {
    /// Creates a packer whose first block replaces the one at `fence`, if there is one.
    pub(super) fn new(fence: Vec<u8>) -> Self {
        Self {
            full: None,
            open: FencedBlock::new(fence),
            rows_max: BLOCK_ROWS_MAX,
        }
    }

    pub(super) fn push(
        &mut self,
        table: &mut BytesTable<'_>,
        key: &[u8],
        value: &[u8],
    ) -> Result<(), Error> {
        let FencedBlock { fence, block } = &mut self.open;
        let bytes_max = BLOCK_BYTES_MAX.saturating_sub(fence.len());
        if block.rows() < self.rows_max && block.try_push(key, value, bytes_max) {
            return Ok(());
        }

        // The open block is full, so this row starts the next one and becomes its fence.
        let full = std::mem::replace(&mut self.open, FencedBlock::new(key.to_vec()));
        if let Some(earlier) = self.full.replace(full) {
            earlier.store(table)?;
        }
        self.open.block.push(key, value);
        Ok(())
    }

    pub(super) fn finish(self, table: &mut BytesTable<'_>) -> Result<(), Error> {
        if let Some(full) = &self.full {
            full.store(table)?;
        }
        self.open.store(table)
    }

    /// Finishes with the rows of the last two blocks divided evenly. Otherwise each row that is
    /// added to a full block would split off a block of one row.
    fn finish_evenly(self, table: &mut BytesTable<'_>) -> Result<(), Error> {
        let open = &self.open.block;
        let full = match &self.full {
            Some(full) if full.block.rows() > 2 * open.rows() => full,
            _ => return self.finish(table),
        };

        let mut even = Self::new(full.fence.clone());
        even.rows_max = (full.block.rows() + open.rows()).div_ceil(2);
        for block in [&full.block, open] {
            let mut rows = BlockReader::new(block.bytes());
            while let Some((key, value)) = rows.next_row()? {
                even.push(table, key, value)?;
            }
        }
        even.finish(table)
    }
}
