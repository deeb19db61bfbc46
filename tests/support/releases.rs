//! The releases that `tests/released` records.

use std::path::{Path, PathBuf};

#[derive(Debug, Clone, Copy)]
pub struct Release {
    pub version: &'static str,
    pub commit: &'static str,
}

impl Release {
    /// Returns every release, oldest first.
    pub fn all() -> impl Iterator<Item = Self> {
        include_str!("../released/commits.txt").lines().map(|line| {
            let (version, commit) = line.split_once(' ').expect("a version and a commit");
            Self { version, commit }
        })
    }

    pub fn latest() -> Self {
        Self::all().last().expect("a release")
    }
}

/// Returns the directory with the data that a release has stored.
pub fn recording(version: &str) -> PathBuf {
    let recordings = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released");
    recordings.join(version)
}
