//! Where a server runs: beside this process, or in another network namespace.

use std::ffi::OsString;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;

#[derive(Debug, Clone)]
pub struct Host {
    pub ip: Ipv4Addr,
    /// The words that run a command on this host. The command keeps the process ID.
    pub prefix: Vec<OsString>,
}

impl Host {
    pub fn local() -> Self {
        Self {
            ip: Ipv4Addr::LOCALHOST,
            prefix: Vec::new(),
        }
    }

    pub fn three_local() -> [Self; 3] {
        std::array::from_fn(|_| Self::local())
    }

    pub fn command(&self, program: &Path) -> Command {
        let Some((first, rest)) = self.prefix.split_first() else {
            return Command::new(program);
        };
        let mut command = Command::new(first);
        command.args(rest).arg(program);
        command
    }
}
