//! The page cache model of one file: the bytes that a process sees, the durable bytes, and the
//! dirty pages.

use std::collections::BTreeSet;

use rand::RngExt;
use rand::rngs::StdRng;

use super::bytes::Bytes;
use super::faults::{Fault, Faults};

const PAGE_BYTES: usize = 512;
/// The unit of atomic writes.
const SECTOR_BYTES: usize = 64;

#[derive(Clone, Default)]
pub(super) struct Contents {
    pub(super) cached: Bytes,
    durable: Bytes,
    dirty: BTreeSet<usize>,
}

impl Contents {
    fn mark_dirty(&mut self, from: usize, to: usize) {
        self.dirty
            .extend(from / PAGE_BYTES..to.div_ceil(PAGE_BYTES));
    }

    pub(super) fn write(&mut self, from: usize, bytes: &[u8]) {
        let to = from + bytes.len();
        if to > self.cached.len() {
            self.set_len(to);
        }
        self.cached.write(from, bytes);
        self.mark_dirty(from, to);
    }

    pub(super) fn set_len(&mut self, len: usize) {
        let old = self.cached.len();
        self.cached.set_len(len);
        self.mark_dirty(old.min(len), old.max(len));
    }

    pub(super) fn sync(&mut self) {
        self.durable.set_len(self.cached.len());
        for page in std::mem::take(&mut self.dirty) {
            let (from, to) = bounds(page, self.cached.len());
            self.durable.copy_from(&self.cached, from, to);
        }
    }

    /// Marks the dirty pages as clean without writing them, as Linux does. They remain cached, and
    /// later fsyncs skip them.
    pub(super) fn fail_sync(&mut self) {
        self.dirty.clear();
    }

    /// Drops the clean pages from the cache, so that reads return what the disk holds.
    pub(super) fn evict(&mut self) {
        let len = self.cached.len();
        let mut reloaded = self.durable.clone();
        reloaded.set_len(len);
        for &page in &self.dirty {
            let (from, to) = bounds(page, len);
            reloaded.copy_from(&self.cached, from, to);
        }
        self.cached = reloaded;
    }

    /// Makes the cached bytes durable, as in a copy of the file.
    pub(super) fn make_durable(&mut self) {
        self.durable.clone_from(&self.cached);
        self.dirty.clear();
    }

    /// Flips one durable bit, and the cached bit too unless its page is dirty.
    pub(super) fn flip_bit(&mut self, bit: usize) {
        let byte = bit / 8;
        let mask = 1 << (bit % 8);
        self.durable.flip(byte, mask);
        if !self.dirty.contains(&(byte / PAGE_BYTES)) {
            self.cached.flip(byte, mask);
        }
    }

    /// Simulates a power cut, which each unsynced page survives with probability `survival_rate`.
    pub(super) fn crash(&mut self, rng: &mut StdRng, survival_rate: f64, faults: &mut Faults) {
        let mut len = self.cached.len();
        if len != self.durable.len() && !rng.random_bool(survival_rate) {
            len = self.durable.len();
            faults.count(Fault::LengthLost, 1);
        }
        self.durable.set_len(len);
        for page in std::mem::take(&mut self.dirty) {
            let (from, to) = bounds(page, len.min(self.cached.len()));
            if from == to {
                continue;
            }
            let sectors = || (from..to).step_by(SECTOR_BYTES);
            let surviving_sectors: Vec<usize> = match () {
                () if rng.random_bool(0.1) => {
                    faults.count(Fault::PageTorn, 1);
                    // Either a prefix of the sectors survives, or a random subset.
                    if rng.random_bool(0.5) {
                        let cut = rng.random_range(from..=to);
                        sectors().take_while(|&sector| sector < cut).collect()
                    } else {
                        sectors().filter(|_| rng.random_bool(0.5)).collect()
                    }
                }
                () if rng.random_bool(survival_rate) => {
                    faults.count(Fault::PageKept, 1);
                    sectors().collect()
                }
                () => {
                    faults.count(Fault::PageLost, 1);
                    continue;
                }
            };
            for sector in surviving_sectors {
                let end = to.min(sector + SECTOR_BYTES);
                self.durable.copy_from(&self.cached, sector, end);
            }
        }
        self.cached.clone_from(&self.durable);
    }
}

fn bounds(page: usize, len: usize) -> (usize, usize) {
    let to = len.min((page + 1) * PAGE_BYTES);
    (to.min(page * PAGE_BYTES), to)
}
