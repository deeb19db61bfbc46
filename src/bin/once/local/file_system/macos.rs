//! macOS identifies a file system by name, and flags those that are stored locally.

use std::io;
use std::path::Path;

use nix::libc::MNT_LOCAL;
use nix::sys::statfs::statfs;

/// Returns the name of the directory's file system if other machines may share it.
pub(in crate::local) fn network_type(dir: &Path) -> io::Result<Option<String>> {
    let is_local = rustix::fs::statfs(dir)?.f_flags & MNT_LOCAL as u32 != 0;
    if is_local {
        return Ok(None);
    }
    Ok(Some(statfs(dir)?.filesystem_type_name().into()))
}

/// Describes the directory's file system if its contents are lost with the container or on reboot.
pub(in crate::local) fn ephemeral_type(dir: &Path) -> io::Result<Option<&'static str>> {
    Ok((statfs(dir)?.filesystem_type_name() == "tmpfs").then_some("in memory"))
}
