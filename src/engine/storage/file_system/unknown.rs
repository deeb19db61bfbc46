//! On other operating systems, every file system counts as local and durable.

use std::io;
use std::path::Path;

pub fn network_type(_: &Path) -> io::Result<Option<String>> {
    Ok(None)
}

pub(super) fn ephemeral_type(_: &Path) -> io::Result<Option<&'static str>> {
    Ok(None)
}
