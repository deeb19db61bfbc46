//! A k-way merge of the sources' rows by key, which holds one page of each source.

use std::collections::VecDeque;

use super::error::InspectError;
use super::source::{Source, is_user_data};
use crate::engine::state_machine::KeyRange;
use crate::engine::state_machine::entries::{self, EntryKey, EntryRow};

/// How far a pass over the sources has come. Entries are counted once per source that has them.
#[derive(Debug, Clone, Copy)]
pub struct Progress {
    pub entries_read: u64,
    pub entries_total: u64,
}

impl Progress {
    /// Starts to count the entries that `passes` passes over `sources` read.
    pub(super) fn new(sources: &[Source], passes: u64) -> Self {
        let entries = sources.iter().map(|source| source.summary().counts.total());
        Self {
            entries_read: 0,
            entries_total: passes * entries.sum::<u64>(),
        }
    }
}

/// The rows that the sources have under one key.
pub(super) struct MergedRow {
    pub(super) key: Vec<u8>,
    /// One for each source, in their order.
    pub(super) values: Vec<Option<Vec<u8>>>,
}

pub(super) struct Merge<'a> {
    cursors: Vec<Cursor<'a>>,
}

struct Cursor<'a> {
    source: &'a Source,
    page: VecDeque<(Vec<u8>, Vec<u8>)>,
    /// The keys after `page`, or `None` if it is the last one.
    unread: Option<KeyRange>,
}

impl<'a> Merge<'a> {
    pub(super) fn new(sources: &'a [Source], range: &KeyRange) -> Self {
        let cursors = sources.iter().map(|source| Cursor {
            source,
            page: VecDeque::new(),
            unread: Some(range.clone()),
        });
        Self {
            cursors: cursors.collect(),
        }
    }

    pub(super) fn next_row(&mut self) -> Result<Option<MergedRow>, InspectError> {
        for cursor in &mut self.cursors {
            cursor.fill()?;
        }

        let firsts = self.cursors.iter().filter_map(|cursor| cursor.page.front());
        let Some(key) = firsts.map(|(key, _)| key).min().cloned() else {
            return Ok(None);
        };

        let values = self.cursors.iter_mut().map(|cursor| {
            let row = cursor.page.pop_front_if(|(first, _)| *first == key);
            row.map(|(_, value)| value)
        });
        let values = values.collect();
        Ok(Some(MergedRow { key, values }))
    }
}

impl Cursor<'_> {
    /// Reads the next page if the current one is used up.
    fn fill(&mut self) -> Result<(), InspectError> {
        if self.page.is_empty()
            && let Some(range) = self.unread.take()
        {
            let (page, next) = self.source.read(|rows| entries::page(rows, &range))?;
            self.page = page.into();
            self.unread = next.map(|next| next..range.end);
        }
        Ok(())
    }
}

/// Visits every entry that any source has, with the row of each source. That includes the entries
/// of internal maps.
pub(super) fn merge_entries<E: From<InspectError>>(
    sources: &[Source],
    progress: &mut Progress,
    on_progress: &mut dyn FnMut(Progress),
    mut visit: impl FnMut(EntryKey<'_>, &[Option<EntryRow>]) -> Result<(), E>,
) -> Result<(), E> {
    let mut decoded = Vec::with_capacity(sources.len());
    for range in EntryKey::ranges() {
        let mut merge = Merge::new(sources, &range);
        while let Some(row) = merge.next_row()? {
            let Some(key) = EntryKey::parse(&row.key) else {
                continue;
            };

            decoded.clear();
            for (source, value) in sources.iter().zip(&row.values) {
                let decode = |bytes| source.read(|rows| EntryRow::decode(rows, key, bytes));
                decoded.push(value.as_deref().map(decode).transpose()?);
            }
            visit(key, &decoded)?;

            if is_user_data(key.group) {
                progress.entries_read += decoded.iter().flatten().count() as u64;
                on_progress(*progress);
            }
        }
    }
    Ok(())
}
