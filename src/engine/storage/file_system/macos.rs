//! macOS identifies a file system by name, and flags those that are stored locally.

use std::io;
use std::path::Path;

use rustix::fs::{StatFs, statfs};

/// The flag of a file system that is stored locally, from `<sys/mount.h>`.
const MNT_LOCAL: u32 = 0x1000;

/// Returns the name of the directory's file system if other machines may share it.
pub fn network_type(dir: &Path) -> io::Result<Option<String>> {
    let file_system = statfs(dir)?;
    let is_local = file_system.f_flags & MNT_LOCAL != 0;
    Ok((!is_local).then(|| type_name(&file_system)))
}

/// Describes the directory's file system if its contents are lost with the container or on reboot.
pub(super) fn ephemeral_type(dir: &Path) -> io::Result<Option<&'static str>> {
    Ok((type_name(&statfs(dir)?) == "tmpfs").then_some("in memory"))
}

fn type_name(file_system: &StatFs) -> String {
    let bytes = file_system.f_fstypename.iter().map(|byte| *byte as u8);
    bytes
        .take_while(|byte| *byte != 0)
        .map(char::from)
        .collect()
}
