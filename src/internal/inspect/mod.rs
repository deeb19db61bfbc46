//! Compares and lists stopped data directories and backups, for `once inspect`.
//!
//! Every [`Source`] is an ordered map of rows, so a k-way merge aligns the entries of all sources
//! while it holds one page of each. Nothing is written, not even a temporary file.
//!
//! ```text
//! source      opens and verifies a directory or a backup
//! merge       aligns the rows of several sources by key
//! ancestry    first pass: how much history each pair of sources shares
//! comparison  second pass: what choosing each source would lose
//! listing     second pass: the entries themselves, with names from `labels`
//! ```

mod ancestry;
mod backup_rows;
mod comparison;
mod error;
mod labels;
mod listing;
mod merge;
mod source;
mod window;

pub use comparison::{Comparison, Loss, compare};
pub use error::InspectError;
pub use labels::KnownNames;
pub use listing::{Content, Entry, Holding, JobSummary, for_each_entry};
pub use merge::Progress;
pub use source::{Counts, Retired, Source, SourceSummary, VoterSummary};

pub use crate::engine::state_machine::entries::EntryKind;

/// The most sources in one comparison. Each takes memory, and each pair takes time.
pub const SOURCES_MAX: usize = 32;
