//! Classifies the file system of a directory. Each operating system reports its type differently.

#[cfg(not(target_vendor = "apple"))]
mod linux;
#[cfg(target_vendor = "apple")]
mod macos;

#[cfg(not(target_vendor = "apple"))]
pub(super) use linux::{network_type, short_lived};
#[cfg(target_vendor = "apple")]
pub(super) use macos::{network_type, short_lived};
