//! How much new data a voter's disk can take. This is arithmetic on one measurement, without I/O.
//!
//! ```text
//! | data | unflushed | room                          | reserve |
//!        |<------------------- free + reusable --------------->|
//! ```
//!
//! The reserve is for everything that is never refused: the log of renewals and outcomes, the values
//! of reservations, and the pages that a flush copies.

use crate::codec::{Decode, Encode};

/// The largest reserve, which is the most that the log can take.
pub(super) const RESERVE_BYTES_MAX: u64 = 320 * 1024 * 1024;

/// A row can take this multiple of its size, because redb's page sizes are powers of two.
pub(super) const PAGE_BYTES_PER_ROW_BYTE: u64 = 2;

/// Space is low once the data may grow by less than its size divided by this.
const DATA_TO_ROOM_MAX: u64 = 3;

/// A measurement of one voter's disk, in bytes. It is sent to other nodes, so its fields are a wire
/// format.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct DiskSpace {
    /// What the file system has available.
    pub(crate) free: u64,
    /// The log, and the pages of the state that are in use.
    pub(crate) data: u64,
    /// The free pages of the state's file, which does not shrink when rows are deleted.
    pub(crate) reusable: u64,
    /// What has been accepted, and has yet to be written to the log or the state.
    pub(crate) unflushed: u64,
}

impl DiskSpace {
    /// Returns the space above the reserve. At 0, the disk is *full*.
    pub(crate) fn room(self) -> u64 {
        let reserve = self.reserve();

        // Half of the reserve must really be free: the log cannot use the state's pages, and a
        // large value does not fit into scattered ones.
        let usable = self.free.saturating_add(self.reusable.min(reserve / 2));
        usable
            .saturating_sub(reserve)
            .saturating_sub(self.unflushed)
    }

    /// Returns the room plus the reusable pages that it does not count yet.
    pub(crate) fn headroom(self) -> u64 {
        match self.room() {
            0 => 0,
            room => room.saturating_add(self.reusable.saturating_sub(self.reserve() / 2)),
        }
    }

    /// Returns whether the operator should enlarge the disk.
    pub(crate) fn is_low(self) -> bool {
        self.headroom() < self.data / DATA_TO_ROOM_MAX
    }

    /// Returns whether the disk is full, and a flush of deleted rows could end that. A flush takes
    /// space too, so it is not worth the last quarter of the reserve.
    pub(crate) fn needs_flush(self) -> bool {
        self.room() == 0 && self.free > self.reserve() / 4
    }

    /// Returns whether a flush of `row_bytes` is likely to fit, even if it takes the reserve.
    pub(crate) fn fits_flush(self, row_bytes: u64) -> bool {
        PAGE_BYTES_PER_ROW_BYTE * row_bytes <= self.free.saturating_add(self.reusable)
    }

    /// A small cluster needs little, and must work on a disk that is nearly full of other things.
    fn reserve(self) -> u64 {
        self.data.min(RESERVE_BYTES_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1024 * 1024;

    fn space([free, data, reusable, unflushed]: [u64; 4]) -> DiskSpace {
        DiskSpace {
            free: free * MIB,
            data: data * MIB,
            reusable: reusable * MIB,
            unflushed: unflushed * MIB,
        }
    }

    #[test]
    fn reserve_is_the_size_of_the_data_up_to_a_bound() {
        assert_eq!(space([50, 1, 0, 0]).room(), 49 * MIB);
        assert_eq!(space([170, 170, 0, 0]).room(), 0);
        assert_eq!(space([400, 9_000, 0, 0]).room(), 80 * MIB);
    }

    #[test]
    fn unflushed_data_takes_room_before_it_takes_space() {
        assert_eq!(space([400, 9_000, 0, 30]).room(), 50 * MIB);
    }

    #[test]
    fn free_pages_replace_at_most_half_of_the_reserve() {
        assert_eq!(space([320, 1_000, 100, 0]).room(), 100 * MIB);
        assert_eq!(space([320, 1_000, 8_000, 0]).room(), 160 * MIB);
        assert_eq!(space([160, 1_000, 8_000, 0]).room(), 0);
    }

    #[test]
    fn headroom_counts_each_free_page_once() {
        assert_eq!(space([320, 1_000, 100, 0]).headroom(), 100 * MIB);
        assert_eq!(space([320, 1_000, 8_000, 0]).headroom(), 8_000 * MIB);
    }

    #[test]
    fn only_a_full_disk_with_a_quarter_of_its_reserve_needs_a_flush() {
        assert!(!space([321, 1_000, 0, 0]).needs_flush());
        assert!(space([81, 1_000, 0, 0]).needs_flush());
        assert!(!space([80, 1_000, 0, 0]).needs_flush());
    }

    #[test]
    fn flush_fits_if_free_space_and_free_pages_take_twice_its_rows() {
        assert!(space([4, 100, 8, 0]).fits_flush(6 * MIB));
        assert!(!space([4, 100, 7, 0]).fits_flush(6 * MIB));
        assert!(space([0, 100, 0, 0]).fits_flush(0));
    }

    #[test]
    fn space_is_low_well_before_it_is_gone_unless_pages_are_free() {
        assert!(!space([3_400, 9_000, 0, 0]).is_low());
        assert!(space([3_300, 9_000, 0, 0]).is_low());
        assert!(!space([320, 1_000, 8_000, 0]).is_low());
        assert!(space([160, 1_000, 8_000, 0]).is_low());
    }
}
