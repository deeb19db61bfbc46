//! Rows on their way to a follower that is far behind.
//!
//! The follower says what it wants, a reader of another voter's state makes the next page of it,
//! and the follower puts the page aside. All pages are of one moment of one voter's state: from
//! two moments, a change between them could be lost.

use redb::{Error, ReadOnlyTable, ReadableTable, WriteTransaction};

use super::tables::{
    BATCHES, INCOMING, MEMBERSHIP, META, ROWS, TRANSFER, decode, encode, keys_of, make_batch,
    mark_level, split_row,
};
use crate::codec::{Decode, Encode, MalformedError, versioned};
use crate::engine::storage::LogPosition;

/// The format of an encoded page.
const PAGE_VERSION: u8 = 1;

/// What a follower wants next.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct WantedPage {
    /// How far its own state is in redb.
    pub(super) applied: Option<u64>,
    pub(super) transfer: Option<Transfer>,
}

impl WantedPage {
    /// All pages of a state that ends at `at` are here.
    pub(crate) fn has_all_of(&self, at: LogPosition) -> bool {
        let transfer = self.transfer.as_ref();
        transfer.is_some_and(|transfer| transfer.of.at == at && transfer.next.is_none())
    }
}

impl WantedPage {
    /// The page for somebody who wants `other` is right for this one, too.
    pub(crate) fn takes_page_for(&self, other: &Self) -> bool {
        self.transfer == other.transfer && self.applied >= other.applied
    }
}

/// How far the pages of one moment have arrived.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(super) struct Transfer {
    pub(super) of: Moment,
    /// Where the next page begins; `None` after the last.
    pub(super) next: Option<PagePosition>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(super) struct Moment {
    /// Whose state it is: a number for each start of each voter.
    pub(super) source: u64,
    pub(super) at: LogPosition,
    /// All rows are sent, not only those that changed after what the follower has.
    pub(super) is_whole: bool,
}

/// The rows of a batch from a key on. All of a whole state are taken for one batch, number 0.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(super) struct PagePosition {
    batch: u64,
    key: Vec<u8>,
}

/// A piece of a state.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct StatePage {
    pub(super) of: Moment,
    pub(super) is_first: bool,
    from: PagePosition,
    next: Option<PagePosition>,
    /// As they are stored. An empty value stands for a row that is gone.
    pub(super) rows: Vec<(Vec<u8>, Vec<u8>)>,
}

versioned!(PAGE_VERSION: StatePage);

impl StatePage {
    /// What somebody wants who has all pages up to this one.
    pub(crate) fn following(&self) -> WantedPage {
        WantedPage {
            applied: None,
            transfer: Some(Transfer {
                of: self.of,
                next: self.next.clone(),
            }),
        }
    }

    /// Returns whether this page belongs to the transfer in progress, but earlier ones are missing.
    pub(crate) fn is_ahead_of(&self, wanted: &WantedPage) -> bool {
        let transfer = wanted.transfer.as_ref().filter(|begun| begun.of == self.of);
        let next = transfer.and_then(|begun| begun.next.as_ref());
        !self.is_first && next.is_some_and(|next| *next < self.from)
    }

    /// Keys and values.
    pub(crate) fn rows(&self) -> impl Iterator<Item = Result<(&[u8], &[u8]), MalformedError>> {
        self.rows.iter().map(|(key, stored)| {
            let split = split_row(stored);
            let (_, value) = split.map_err(|error| MalformedError::Body(error.to_string()))?;
            Ok((key.as_slice(), value))
        })
    }
}

/// Identifies one voter's state at one log position.
#[derive(Clone, Copy)]
pub(super) struct SnapshotId {
    /// Differs for each start of each voter.
    pub(super) source: u64,
    pub(super) at: LogPosition,
}

type RowTable = ReadOnlyTable<&'static [u8], &'static [u8]>;
type Batches = ReadOnlyTable<u64, &'static [u8]>;

/// The next page of a state for a follower; `None` if the follower has all of them.
pub(super) fn next_page(
    rows: &RowTable,
    batches: &Batches,
    SnapshotId { source, at }: SnapshotId,
    wanted: &WantedPage,
    bytes_max: usize,
) -> Result<Option<StatePage>, Error> {
    // Of the batches before the oldest one nothing is known any more.
    let oldest = batches.first()?.map(|(version, _)| version.value());
    let is_known = |batch: &u64| oldest.is_some_and(|oldest| oldest < *batch);
    let begun = wanted.transfer.as_ref();
    let begun = begun.filter(|begun| (begun.of.source, begun.of.at) == (source, at));
    let changed = wanted.applied.map(|applied| applied.saturating_add(1));
    let (is_first, is_whole, from) = match begun {
        Some(Transfer { next: None, .. }) => return Ok(None),
        Some(Transfer {
            of,
            next: Some(next),
        }) if of.is_whole || is_known(&next.batch) => (false, of.is_whole, next.clone()),
        _ => {
            let changed = changed.filter(is_known);
            let batch = changed.unwrap_or(0);
            let key = Vec::new();
            (true, changed.is_none(), PagePosition { batch, key })
        }
    };
    let (sent, next) = if is_whole {
        all_rows(rows, &from, bytes_max)?
    } else {
        changed_rows(rows, batches, &from, bytes_max)?
    };
    let of = Moment {
        source,
        at,
        is_whole,
    };
    Ok(Some(StatePage {
        of,
        is_first,
        from,
        next,
        rows: sent,
    }))
}

type SentRows = (Vec<(Vec<u8>, Vec<u8>)>, Option<PagePosition>);

fn all_rows(rows: &RowTable, from: &PagePosition, bytes_max: usize) -> Result<SentRows, Error> {
    let (mut sent, mut bytes) = (Vec::new(), 0);
    for row in rows.range(from.key.as_slice()..)? {
        let (key, stored) = row?;
        let key = key.value().to_vec();
        if bytes >= bytes_max {
            return Ok((sent, Some(PagePosition { batch: 0, key })));
        }
        let stored = stored.value().to_vec();
        bytes += key.len() + stored.len();
        sent.push((key, stored));
    }
    Ok((sent, None))
}

fn changed_rows(
    rows: &RowTable,
    batches: &Batches,
    from: &PagePosition,
    bytes_max: usize,
) -> Result<SentRows, Error> {
    let (mut sent, mut bytes) = (Vec::new(), 0);
    for batch in batches.range(from.batch..)? {
        let (version, batch) = batch?;
        let version = version.value();
        let is_behind = |key: &&[u8]| version > from.batch || *key >= from.key.as_slice();
        for key in keys_of(batch.value()).filter(is_behind) {
            if bytes >= bytes_max {
                let next = PagePosition {
                    batch: version,
                    key: key.to_vec(),
                };
                return Ok((sent, Some(next)));
            }
            let stored = match rows.get(key)? {
                None => Vec::new(),
                Some(stored) if split_row(stored.value())?.0 == version => stored.value().to_vec(),
                // It has changed again, and comes with a later batch.
                Some(_) => continue,
            };
            bytes += key.len() + stored.len();
            sent.push((key.to_vec(), stored));
        }
    }
    Ok((sent, None))
}

/// Puts a page aside, unless it is not the next one.
pub(super) fn put_page(transaction: &WriteTransaction, page: &StatePage) -> Result<(), Error> {
    let mut meta = transaction.open_table(META)?;
    let begun = transfer(&meta)?;
    let fits = if page.is_first {
        // A crash may have taken what the sender counts on.
        page.of.is_whole || last_batch(transaction)?.unwrap_or(0) + 1 >= page.from.batch
    } else {
        begun.is_some_and(|begun| begun.of == page.of && begun.next.as_ref() == Some(&page.from))
    };
    if !fits {
        return Ok(());
    }
    if page.is_first {
        transaction.delete_table(INCOMING)?;
    }
    let mut incoming = transaction.open_table(INCOMING)?;
    for (key, stored) in &page.rows {
        incoming.insert(key.as_slice(), stored.as_slice())?;
    }
    let transfer = Transfer {
        of: page.of,
        next: page.next.clone(),
    };
    meta.insert(TRANSFER, encode(&transfer).as_slice())?;
    Ok(())
}

pub(super) fn transfer(
    meta: &impl ReadableTable<&'static str, &'static [u8]>,
) -> Result<Option<Transfer>, Error> {
    let transfer = meta.get(TRANSFER)?;
    transfer
        .map(|transfer| decode(transfer.value()))
        .transpose()
}

fn last_batch(transaction: &WriteTransaction) -> Result<Option<u64>, Error> {
    let batches = transaction.open_table(BATCHES)?;
    Ok(batches.last()?.map(|(version, _)| version.value()))
}

/// Takes over the state at `at`, if that is newer and all its pages are here. Says whether it did.
pub(super) fn install(
    transaction: &WriteTransaction,
    at: LogPosition,
    membership: &[u8],
) -> Result<bool, Error> {
    let mut meta = transaction.open_table(META)?;
    let is_newer = last_batch(transaction)? < Some(at.index);
    let of = match transfer(&meta)? {
        Some(Transfer { of, next: None }) if of.at == at && is_newer => of,
        _ => return Ok(false),
    };
    if of.is_whole {
        transaction.delete_table(ROWS)?;
        transaction.rename_table(INCOMING, ROWS)?;
    } else {
        let mut rows = transaction.open_table(ROWS)?;
        for row in transaction.open_table(INCOMING)?.iter()? {
            let (key, stored) = row?;
            match stored.value() {
                [] => drop(rows.remove(key.value())?),
                stored => drop(rows.insert(key.value(), stored)?),
            }
        }
        drop(rows);
        transaction.delete_table(INCOMING)?;
    }
    // What changed in which batch is not known: who is behind this state gets all of it.
    transaction.delete_table(BATCHES)?;
    let batch = make_batch(at.term, []);
    let mut batches = transaction.open_table(BATCHES)?;
    batches.insert(at.index, batch.as_slice())?;
    meta.insert(MEMBERSHIP, membership)?;
    meta.remove(TRANSFER)?;
    mark_level(&transaction.open_table(ROWS)?, &mut meta)?;
    Ok(true)
}
