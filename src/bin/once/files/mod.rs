//! Files and directories that the user names, and the checks on their owners and permissions.

pub(crate) mod atomic;
pub(crate) mod owner;
pub(crate) mod secret_file;
pub(crate) mod text;
pub(crate) mod trusted_dir;
pub(crate) mod yaml;
