//! The builds that tests can run: the current one, and those that `.ci/old-once` made of releases.

use std::path::{Path, PathBuf};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Build {
    Current,
    Release(&'static str),
}

impl Build {
    /// Returns every release, oldest first.
    pub fn releases() -> impl Iterator<Item = Self> {
        let lines = include_str!("../../released/commits.txt").lines();
        lines.filter_map(|line| Some(Self::Release(line.split_once(' ')?.0)))
    }

    pub fn latest_release() -> Self {
        Self::releases().last().expect("a release")
    }

    /// Returns every release but the latest, oldest first.
    pub fn older_releases() -> impl Iterator<Item = Self> {
        Self::releases().filter(|release| *release != Self::latest_release())
    }

    /// Returns the older releases of which `.ci/old-once` also builds `initializer` and `system`.
    pub fn older_releases_with_all_programs() -> impl Iterator<Item = Self> {
        Self::older_releases().filter(|release| release.level() >= 3)
    }

    /// Returns the highest feature level that this build supports.
    pub fn level(self) -> u64 {
        match self {
            Self::Release("0.1.0") => 1,
            Self::Release("0.1.1") => 2,
            Self::Release("0.1.2" | "0.1.3" | "0.1.4" | "0.1.5" | "0.1.6" | "0.1.7" | "0.1.8")
            | Self::Current => 3,
            Self::Release(version) => panic!("add the feature level of {version}"),
        }
    }

    pub fn once(self) -> PathBuf {
        match self {
            Self::Current => env!("CARGO_BIN_EXE_once").into(),
            Self::Release(_) => self.program("once"),
        }
    }

    /// Returns the directory with the data that this release has stored.
    pub fn recording(self) -> PathBuf {
        let Self::Release(version) = self else {
            panic!("only releases are recorded");
        };
        let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released");
        releases.join(version)
    }

    /// Returns the path of a program of this release.
    pub fn program(self, name: &str) -> PathBuf {
        let Self::Release(version) = self else {
            panic!("only releases have a separate `{name}`");
        };
        let releases = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("released");
        releases.join(version).join(name)
    }
}
