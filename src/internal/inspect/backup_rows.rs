//! Random access to the rows of a backup file, through a sparse index with the first key of each
//! page and a small LRU cache of decoded pages.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::rc::Rc;

use super::error::Fault;
use crate::backup::format::{self, corrupt};
use crate::engine::server::{BackupHead, BackupPiece};
use crate::engine::state_machine::{KeyRange, Rows};

/// A page holds about 1 MiB, so this bounds the index at a backup of 1 TiB.
const PAGES_MAX: usize = 1 << 20;

/// A merge reads one table in order and looks up rows in at most two others, also in order, so one
/// page for each of the three is enough.
const CACHED_PAGES_MAX: usize = 3;

type PageRows = Rc<[(Vec<u8>, Vec<u8>)]>;

pub(super) struct BackupRows {
    file: File,
    /// The first key and the offset of each page that has rows.
    index: Vec<(Vec<u8>, u64)>,
    /// Pages by their offset, the most recently used one last.
    cache: RefCell<VecDeque<(u64, PageRows)>>,
}

impl BackupRows {
    /// Verifies and indexes the whole file, passing each row's key to `visit`.
    pub(super) fn open(
        file: File,
        visit: &mut dyn FnMut(&[u8]),
    ) -> Result<(Self, BackupHead), Fault> {
        let mut index = Vec::new();
        let mut last_key = Vec::new();
        let contents = format::read(&file, |offset, piece| {
            let BackupPiece::Page(page) = piece else {
                return Ok(());
            };
            if index.len() == PAGES_MAX {
                return Err(corrupt("it has too many pages"));
            }

            for (position, row) in page.rows().enumerate() {
                let (key, _) = row.map_err(corrupt)?;
                if key <= last_key.as_slice() {
                    return Err(corrupt("its rows are out of order"));
                }
                key.clone_into(&mut last_key);

                if position == 0 {
                    index.push((key.to_vec(), offset));
                }
                visit(key);
            }
            Ok(())
        })?;

        let cache = RefCell::default();
        Ok((Self { file, index, cache }, contents.head))
    }

    fn page(&self, offset: u64) -> Result<PageRows, Fault> {
        let mut cache = self.cache.borrow_mut();
        let position = cache.iter().position(|(cached, _)| *cached == offset);
        let rows = match position.and_then(|position| cache.remove(position)) {
            Some((_, rows)) => rows,
            None => self.read_page(offset)?,
        };

        if cache.len() == CACHED_PAGES_MAX {
            cache.pop_front();
        }
        cache.push_back((offset, rows.clone()));
        Ok(rows)
    }

    fn read_page(&self, offset: u64) -> Result<PageRows, Fault> {
        let mut file = &self.file;
        file.seek(SeekFrom::Start(offset))?;
        let (BackupPiece::Page(page), _) = format::read_frame(&mut file)? else {
            return Err(corrupt("it has changed while it was read").into());
        };

        let rows = page.rows().map(|row| {
            let (key, value) = row?;
            Ok((key.to_vec(), value.to_vec()))
        });
        rows.collect()
    }
}

impl Rows for BackupRows {
    type Error = Fault;

    fn get(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, Fault> {
        let mut found = None;
        // The key followed by a zero byte is the next possible key.
        let only_key = key.to_vec()..[key, &[0]].concat();
        self.scan(&only_key, &mut |_, value| {
            found = Some(value.to_vec().into());
            false
        })?;
        Ok(found)
    }

    fn scan(
        &self,
        range: &KeyRange,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), Fault> {
        // The range begins in the last page that does not start after it.
        let pages_before = self.index.partition_point(|(key, _)| *key <= range.start);
        let pages = self.index[pages_before.saturating_sub(1)..].iter();

        for (_, offset) in pages.take_while(|(first_key, _)| *first_key < range.end) {
            let rows = self.page(*offset)?;
            let rows_before = rows.partition_point(|(key, _)| *key < range.start);
            for (key, value) in &rows[rows_before..] {
                if *key >= range.end || !visit(key, value) {
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}
