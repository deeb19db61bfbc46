//! Where the nodes run: each in a network namespace and each voter on a small file system, or, for
//! tests without root, on loopback ports and in ordinary directories.

use std::fs;
use std::io::{ErrorKind, Write};
use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;

use crate::scratch;
use crate::support::netns::{Netns, must, must_all};
use crate::support::ports::free_addr;
use crate::support::process::{SECRET, Spec};

pub const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];

const PORT: u16 = 7400;

/// The size of a voter's disk, which holds its retained log and its state.
const DISK_BYTES: u64 = 512 * 1024 * 1024;

/// Small enough that a run creates and deletes many segments.
const SEGMENT_BYTES: u64 = 128 * 1024;

/// An `EnvFilter` for the log of the processes. If a test fails, it prints these logs.
const LOG: &str = "RAFT_ONCE_FAULT_LOG";

/// No node has it: packets to it are lost.
const UNUSED_MAC: &str = "02:00:00:00:ff:ff";

pub struct Lab {
    pub voters: usize,
    /// Voters and observers.
    pub nodes: usize,
    namespaces: Option<Namespaces>,
    ports: Vec<String>,
    _disks: Vec<Tmpfs>,
    // Last: the disks are mounted in it.
    dir: TempDir,
}

/// A file system in memory, gone when dropped.
struct Tmpfs(PathBuf);

impl Tmpfs {
    fn mount(at: PathBuf) -> Result<Self, String> {
        fs::create_dir_all(&at).map_err(|error| error.to_string())?;
        let size = format!("size={DISK_BYTES}");
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &size, "none"]).arg(&at);
        let output = mount.output().map_err(|error| error.to_string())?;
        if output.status.success() {
            Ok(Self(at))
        } else {
            Err(String::from_utf8_lossy(&output.stderr).trim().into())
        }
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        scratch::unmount(&self.0);
    }
}

impl Lab {
    pub fn new(voters: usize, observers: usize, in_namespaces: bool) -> Self {
        let dir = scratch::new_dir();
        let nodes = voters + observers;
        for subdir in ["history", "leases"] {
            fs::create_dir(dir.path().join(subdir)).expect("the directory is ours");
        }
        let namespaces =
            in_namespaces.then(|| Namespaces::new(voters, nodes, dir.path().join("hosts")));
        let namespaces = namespaces.transpose().expect("network namespaces");
        let disks = NAMES[..voters].iter().filter(|_| in_namespaces);
        let disks = disks.map(|name| Tmpfs::mount(dir.path().join(format!("disk-{name}"))));
        let disks = disks.collect::<Result<_, _>>().expect("small file systems");
        Self {
            voters,
            nodes,
            ports: (0..voters).map(|_| free_addr()).collect(),
            namespaces,
            _disks: disks,
            dir,
        }
    }

    pub fn has_namespaces(&self) -> bool {
        self.namespaces.is_some()
    }

    /// Returns the file in which the clients of a process record their history.
    pub fn history(&self, process: u32) -> PathBuf {
        self.dir.path().join(format!("history/{process}"))
    }

    /// Returns the file in which a process records when it relied on which lease.
    pub fn leases(&self, process: u32) -> PathBuf {
        self.dir.path().join(format!("leases/{process}"))
    }

    /// Returns what each process has written to `history` or `leases`, without lines that a kill
    /// truncated: such a call had not begun, or had no response.
    pub fn files_in(&self, dir: &str) -> Vec<String> {
        let mut files = Vec::new();
        for entry in fs::read_dir(self.dir.path().join(dir)).expect("the directory is ours") {
            let path = entry.expect("the directory is ours").path();
            let text = fs::read_to_string(path).expect("it is text");
            let whole = text.rfind('\n').map_or(0, |end| end + 1);
            files.push(text[..whole].into());
        }
        files
    }

    pub fn name(&self, node: usize) -> String {
        if node < self.voters {
            NAMES[node].into()
        } else {
            format!("observer {}", node - self.voters)
        }
    }

    /// What a node's process is to run.
    pub fn spec(&self, network: &str, node: usize) -> Spec {
        let names = NAMES[..self.voters].iter();
        let voters = names.zip(&self.ports).map(|(name, port)| {
            let addr = match self.namespaces {
                Some(_) => format!("voter-{name}:{PORT}"),
                None => port.clone(),
            };
            (name.to_string(), addr)
        });
        let is_voter = node < self.voters;
        let namespaces = self.namespaces.as_ref();
        Spec {
            network: network.into(),
            voters: voters.collect(),
            voter: is_voter.then(|| self.name(node)),
            dir: is_voter.then(|| self.disk(node).join("data")),
            secret: Some(SECRET.into()),
            bind: namespaces.map(|_| format!("0.0.0.0:{PORT}")),
            segment_bytes: Some(SEGMENT_BYTES),
            log: std::env::var(LOG).ok(),
            log_times: true,
            netns: namespaces.map(|namespaces| namespaces.nodes[node].0.clone()),
            hosts: namespaces.map(|namespaces| namespaces.hosts.clone()),
            ..Spec::default()
        }
    }

    fn disk(&self, voter: usize) -> PathBuf {
        self.dir.path().join(format!("disk-{}", NAMES[voter]))
    }

    /// Leaves no byte free on a voter's disk.
    pub fn fill_disk(&self, voter: usize) {
        let ballast = fs::File::create(self.disk(voter).join("ballast"));
        let mut ballast = ballast.expect("a ballast can be begun");
        for bytes in [1024 * 1024, 4096, 1] {
            let zeros = vec![0; bytes];
            let full = loop {
                if let Err(error) = ballast.write_all(&zeros) {
                    break error;
                }
            };
            assert_eq!(full.kind(), ErrorKind::StorageFull, "{full}");
        }
    }

    pub fn empty_disk(&self, voter: usize) {
        fs::remove_file(self.disk(voter).join("ballast")).expect("the ballast is there");
    }

    /// Drops the packets from one node to another, or heals that partition.
    pub fn set_partitioned(&self, from: usize, to: usize, is_partitioned: bool) {
        let namespaces = self.namespaces.as_ref().expect("there are namespaces");
        let mac = if is_partitioned {
            UNUSED_MAC.into()
        } else {
            mac(to)
        };
        must_all(&namespaces.nodes[from].0, &neighbors(to, &mac));
    }

    /// Gives a node its other address, also where others look up its name.
    pub fn renumber(&mut self, node: usize) {
        let namespaces = self.namespaces.as_mut().expect("there are namespaces");
        let old = namespaces.ip(node);
        namespaces.nets[node] = 3 - namespaces.nets[node];
        let commands = [
            format!("addr del {old}/16 dev eth0"),
            format!("addr add {}/16 dev eth0", namespaces.ip(node)),
        ];
        must_all(&namespaces.nodes[node].0, &commands);
        namespaces.write_hosts(self.voters);
    }
}

/// A namespace for each node, and one for the switch between them.
struct Namespaces {
    nodes: Vec<Netns>,
    switch: Netns,
    hosts: PathBuf,
    /// By node: which of its two addresses it has.
    nets: Vec<u8>,
}

impl Namespaces {
    fn new(voters: usize, count: usize, hosts: PathBuf) -> Result<Self, String> {
        let nodes: Vec<_> = (0..count).map(|_| Netns::new()).collect::<Result<_, _>>()?;
        let switch = Netns::new()?;
        must(&format!("-n {} link add br0 type bridge", switch.0));
        must(&format!("-n {} link set br0 up", switch.0));
        let namespaces = Self {
            nodes,
            switch,
            hosts,
            nets: vec![1; count],
        };
        let switch = &namespaces.switch.0;
        for (node, netns) in namespaces.nodes.iter().enumerate() {
            let mut commands = vec![
                format!("link add eth0 type veth peer name port{node} netns {switch}"),
                format!("link set eth0 address {} up", mac(node)),
                format!("addr add {}/16 dev eth0", namespaces.ip(node)),
            ];
            for other in (0..count).filter(|other| *other != node) {
                commands.extend(neighbors(other, &mac(other)));
            }
            must_all(&netns.0, &commands);
            must(&format!("-n {switch} link set port{node} master br0 up"));
        }
        namespaces.write_hosts(voters);
        Ok(namespaces)
    }

    fn ip(&self, node: usize) -> String {
        format!("10.77.{}.{}", self.nets[node], node + 1)
    }

    /// In place, since the file is mounted in the processes.
    fn write_hosts(&self, voters: usize) {
        let lines = NAMES[..voters].iter().enumerate();
        let lines = lines.map(|(voter, name)| format!("{} voter-{name}\n", self.ip(voter)));
        let text = format!("127.0.0.1 localhost\n{}", lines.collect::<String>());
        fs::write(&self.hosts, text).expect("the directory is ours");
    }
}

fn mac(node: usize) -> String {
    format!("02:00:00:00:00:{:02x}", node + 1)
}

/// Maps both addresses of a node to `mac`, so that no node sends ARP requests.
fn neighbors(node: usize, mac: &str) -> Vec<String> {
    let ips = [1, 2].map(|net| format!("10.77.{net}.{}", node + 1));
    ips.map(|ip| format!("neigh replace {ip} lladdr {mac} dev eth0 nud permanent"))
        .into()
}
