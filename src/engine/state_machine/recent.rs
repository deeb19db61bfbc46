//! An index of the leases and tasks that the latest commands may have changed, which a voter keeps
//! in memory only. It is no part of the state, and `apply` never reads it.
//!
//! Each entry names the version that its namespace had before the command, so the entries of a
//! namespace form a chain. A reader follows that chain backward from the version in its own
//! snapshot of the rows. A restart, an installed snapshot or an eviction leaves a link missing, so
//! none of them needs handling here: the reader gets `None`, and lists the namespace instead.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Mutex;

use super::rows::PAGE_ROWS;
use crate::id::Version;
use crate::sync::lock;

/// The most names in the index, across all namespaces. They take at most 5 MB.
const NAMES_MAX: usize = 16_384;

#[derive(Default)]
pub(crate) struct RecentChanges(Mutex<Entries>);

#[derive(Default)]
struct Entries {
    /// In version order. Each has at least one name.
    entries: VecDeque<Entry>,
    name_count: usize,
}

struct Entry {
    version: Version,
    previous: Version,
    names: Vec<String>,
}

impl RecentChanges {
    /// Records that the command at `version` may change `names`, in a namespace whose version is
    /// `previous`. Call it before the command's rows become visible, or readers find a gap.
    pub(crate) fn record(&self, previous: Version, version: Version, names: &[String]) {
        // No reader would use more than a page, so that must not evict the other entries.
        if names.is_empty() || names.len() > PAGE_ROWS {
            return;
        }

        let mut recent = lock(&self.0);
        recent.name_count += names.len();
        recent.entries.push_back(Entry {
            version,
            previous,
            names: names.to_vec(),
        });

        while recent.name_count > NAMES_MAX
            && let Some(oldest) = recent.entries.pop_front()
        {
            recent.name_count -= oldest.names.len();
        }
    }

    /// Returns the names that may have changed after version `after`, in the namespace whose
    /// version is `latest`. Returns `None` if some are unknown, or if they exceed a page.
    pub(crate) fn names(&self, after: Version, latest: Version) -> Option<BTreeSet<String>> {
        let Entries { entries, .. } = &*lock(&self.0);
        let mut names = BTreeSet::new();

        let mut version = latest;
        while version > after {
            let index = entries.binary_search_by_key(&version, |entry| entry.version);
            let entry = &entries[index.ok()?];
            names.extend(&entry.names);
            if names.len() > PAGE_ROWS {
                return None;
            }
            version = entry.previous;
        }

        Some(names.into_iter().cloned().collect())
    }

    /// Forgets all changes, as a restart would.
    #[cfg(test)]
    pub(crate) fn clear(&self) {
        *lock(&self.0) = Entries::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(recent: &RecentChanges, previous: u64, version: u64, name: &str) {
        let names = [name.to_owned()];
        recent.record(Version::new(previous), Version::new(version), &names);
    }

    fn names(recent: &RecentChanges, after: u64, latest: u64) -> Option<String> {
        let names = recent.names(Version::new(after), Version::new(latest));
        names.map(String::from_iter)
    }

    #[test]
    fn reader_gets_the_names_of_its_namespace_up_to_its_snapshot() {
        let recent = RecentChanges::default();
        record(&recent, 0, 1, "a");
        record(&recent, 0, 2, "other namespace");
        record(&recent, 1, 3, "b");
        record(&recent, 3, 4, "without effect");
        record(&recent, 3, 5, "c");

        assert_eq!(names(&recent, 0, 5).unwrap(), "abc");
        assert_eq!(names(&recent, 1, 3).unwrap(), "b");
        assert_eq!(names(&recent, 5, 5).unwrap(), "");
    }

    #[test]
    fn changes_that_arrived_in_a_snapshot_are_unknown() {
        let recent = RecentChanges::default();
        record(&recent, 0, 1, "a");
        assert_eq!(names(&recent, 1, 7), None);

        record(&recent, 7, 8, "b");
        assert_eq!(names(&recent, 1, 8), None);
        assert_eq!(names(&recent, 7, 8).unwrap(), "b");
    }

    #[test]
    fn index_and_result_are_bounded() {
        let recent = RecentChanges::default();
        let latest = NAMES_MAX as u64 + 1;
        for version in 1..=latest {
            record(&recent, version - 1, version, "a");
        }
        assert_eq!(names(&recent, 0, latest), None);
        assert_eq!(names(&recent, 1, latest).unwrap(), "a");

        let last = latest + PAGE_ROWS as u64 + 1;
        for version in latest + 1..=last {
            record(&recent, version - 1, version, &version.to_string());
        }
        assert_eq!(names(&recent, latest, last), None);
        assert!(names(&recent, latest + 1, last).is_some());
    }
}
