//! Replaces a file so that neither a reader nor a crash finds it partly written.

use std::fs::File;
use std::io::{self, Write};
use std::path::{self, Path};

use tempfile::NamedTempFile;

/// Durably replaces the file at `path` with one that only this user can read. A crash may leave a
/// file with the extension `new` beside it.
pub(crate) fn replace(path: &Path, contents: &[u8]) -> io::Result<()> {
    let path = path::absolute(path)?;
    let dir = path.parent().ok_or(io::ErrorKind::IsADirectory)?;

    let mut file = NamedTempFile::with_suffix_in(".new", dir)?;
    file.write_all(contents)?;
    file.as_file().sync_all()?;

    file.persist(&path)?;
    File::open(dir)?.sync_all()
}
