//! Classifies the file system of a directory. Each operating system reports its type differently.

#[cfg(not(target_vendor = "apple"))]
mod linux;
#[cfg(target_vendor = "apple")]
mod macos;

#[cfg(not(target_vendor = "apple"))]
pub(super) use linux::{ephemeral_type, network_type};
#[cfg(target_vendor = "apple")]
pub(super) use macos::{ephemeral_type, network_type};
