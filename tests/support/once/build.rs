//! The builds that tests can run: the current one, and the one that `.ci/old-once` made of the
//! latest release.

use std::path::{Path, PathBuf};

use crate::support::releases::Release;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Build {
    Current,
    /// The latest release.
    Released,
}

impl Build {
    pub fn once(self) -> PathBuf {
        match self {
            Self::Current => env!("CARGO_BIN_EXE_once").into(),
            Self::Released => released_program("once"),
        }
    }
}

/// Returns the path of a program of the latest release.
pub fn released_program(name: &str) -> PathBuf {
    let programs = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("released");
    programs.join(Release::latest().version).join(name)
}
