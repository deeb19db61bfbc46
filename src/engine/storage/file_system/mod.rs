//! Classifies the file system of a directory. Each operating system reports its type differently.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_vendor = "apple")]
mod macos;
#[cfg(not(any(target_os = "linux", target_vendor = "apple")))]
mod unknown;

use std::path::Path;

#[cfg(target_os = "linux")]
use linux as system;
#[cfg(target_vendor = "apple")]
use macos as system;
#[cfg(not(any(target_os = "linux", target_vendor = "apple")))]
use unknown as system;

const CONTAINER_DESCRIPTION: &str = "of a container";

/// Returns the name of the directory's file system if other machines may share it.
pub use system::network_type;

/// Describes the directory's file system if its contents are lost with the container or on reboot.
/// In a new container the directory does not exist yet, so its nearest existing ancestor is
/// checked.
pub fn ephemeral_storage(dir: &Path) -> Option<&'static str> {
    let path = std::path::absolute(dir).ok()?;
    let mut ancestors = path.ancestors();
    ancestors.find_map(|ancestor| system::ephemeral_type(ancestor).ok())?
}

/// Returns whether the directory is, or would be created, on a container's writable layer.
pub fn is_container_layer(dir: &Path) -> bool {
    ephemeral_storage(dir) == Some(CONTAINER_DESCRIPTION)
}
