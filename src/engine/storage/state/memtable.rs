//! What has changed since redb got the state. redb takes all of it at once, with the next snapshot:
//! for one batch alone, it writes almost as many pages.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::engine::state_machine::KeyRange;
use crate::engine::storage::LogPosition;
use crate::engine::storage::error::StorageFailed;

/// What a row takes in memory beside its key and its value, about.
const ROW_BYTES: usize = 100;

/// By key.
pub(super) type RowChanges = BTreeMap<Vec<u8>, ChangedRow>;

#[derive(Clone)]
pub(super) struct ChangedRow {
    /// `None`: the row is gone.
    pub(super) value: Option<Vec<u8>>,
    /// Where the commit ended that changed it last. 0 before the commit.
    pub(super) version: u64,
}

impl ChangedRow {
    pub(super) fn new(value: Option<Vec<u8>>) -> Self {
        Self { value, version: 0 }
    }
}

/// The effect of the log after what redb has. A clone shares the rows, and stays as it is.
#[derive(Clone, Default)]
pub(super) struct Recent {
    /// Where this ends. `None`: redb has everything.
    pub(super) at: Option<LogPosition>,
    /// The last one, if there is a new one.
    pub(super) membership: Option<Arc<[u8]>>,
    /// A later layer hides what earlier ones say of the same row.
    layers: Vec<Arc<RowChanges>>,
    /// So many of the first layers are on their way to redb.
    leaving: usize,
    bytes: usize,
}

impl Recent {
    /// The effect of a batch that ends at `at`.
    pub(super) fn add(
        &mut self,
        mut changes: RowChanges,
        at: LogPosition,
        new_membership: Option<&[u8]>,
    ) {
        for (key, row) in &mut changes {
            row.version = at.index;
            self.bytes += ROW_BYTES + key.len() + row.value.as_ref().map_or(0, Vec::len);
        }
        // Mostly no clone has the last layer, and the changes go into it. Else they become a layer
        // of their own. A layer that is not larger than the next one is copied into it. So there
        // are few layers and no row is copied often, however many clones there are.
        while self.layers.len() > self.leaving
            && let Some(below) = self.layers.pop()
        {
            let below = match Arc::try_unwrap(below) {
                Ok(below) => below,
                Err(shared) if shared.len() <= changes.len() => RowChanges::clone(&shared),
                Err(shared) => {
                    self.layers.push(shared);
                    break;
                }
            };
            changes = merge(below, changes);
        }
        self.layers.push(Arc::new(changes));
        self.at = Some(at);
        if let Some(membership) = new_membership {
            self.membership = Some(membership.into());
        }
    }

    /// How much memory the changes take, at most: those that later ones hide count, too.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    #[cfg(test)]
    pub(super) fn layers(&self) -> usize {
        self.layers.len()
    }

    /// What redb gets now. It stays readable here until [`has_left`](Self::has_left).
    pub(super) fn leave(&mut self) -> Self {
        self.leaving = self.layers.len();
        self.clone()
    }

    pub(super) fn has_left(&mut self, left: &Self) {
        self.layers.drain(..left.layers.len());
        self.leaving = 0;
        self.bytes -= left.bytes;
        if self.at == left.at {
            (self.at, self.membership) = (None, None);
        }
    }

    /// `None`: redb has the row as it is now.
    pub(super) fn get(&self, key: &[u8]) -> Option<&ChangedRow> {
        self.layers.iter().rev().find_map(|layer| layer.get(key))
    }

    /// Each changed row once, by key.
    pub(super) fn rows(&self) -> Vec<(&Vec<u8>, &ChangedRow)> {
        let layers = self.layers.iter().rev();
        let mut rows: Vec<_> = layers.flat_map(|layer| layer.iter()).collect();
        // A stable sort, so the latest of several changes is the first, and stays.
        rows.sort_by_key(|(key, _)| *key);
        rows.dedup_by_key(|(key, _)| *key);
        rows
    }

    /// Visits the rows of a range in order, as the changes make them of those that `stored` visits.
    pub(super) fn scan(
        &self,
        range: &KeyRange,
        stored: &VisitRows<'_>,
        visit: &mut RowVisitor<'_>,
    ) -> Result<(), StorageFailed> {
        scan_layers(&self.layers, range, stored, visit)
    }
}

/// Gets rows one after another, and says whether it wants the next one.
pub(super) type RowVisitor<'a> = dyn FnMut(&[u8], &[u8]) -> bool + 'a;
type VisitRows<'a> = dyn Fn(&mut RowVisitor<'_>) -> Result<(), StorageFailed> + 'a;

/// `above` hides what `below` says of the same row.
fn merge(mut below: RowChanges, mut above: RowChanges) -> RowChanges {
    if below.len() >= above.len() {
        below.extend(above);
        return below;
    }
    for (key, row) in below {
        above.entry(key).or_insert(row);
    }
    above
}

fn scan_layers(
    layers: &[Arc<RowChanges>],
    range: &KeyRange,
    stored: &VisitRows<'_>,
    visit: &mut RowVisitor<'_>,
) -> Result<(), StorageFailed> {
    let Some((last, before)) = layers.split_last() else {
        return stored(visit);
    };
    let below = |visitor: &mut RowVisitor<'_>| scan_layers(before, range, stored, visitor);
    scan_over(last, range, below, visit)
}

/// Visits the rows of a range in order, as `changes` make them of those that `below` visits.
pub(super) fn scan_over(
    changes: &RowChanges,
    range: &KeyRange,
    below: impl FnOnce(&mut RowVisitor<'_>) -> Result<(), StorageFailed>,
    visit: &mut RowVisitor<'_>,
) -> Result<(), StorageFailed> {
    if range.is_empty() {
        return Ok(());
    }
    let mut changes = changes.range(range.clone()).peekable();
    let mut goes_on = true;
    below(&mut |key, value| {
        while let Some((changed, new)) = changes.next_if(|(changed, _)| changed.as_slice() <= key) {
            goes_on = new.value.as_ref().is_none_or(|new| visit(changed, new));
            if !goes_on || changed == key {
                return goes_on;
            }
        }
        goes_on = visit(key, value);
        goes_on
    })?;
    let mut changes = changes.filter_map(|(key, new)| Some((key, new.value.as_ref()?)));
    if goes_on {
        changes.all(|(key, new)| visit(key, new));
    }
    Ok(())
}
