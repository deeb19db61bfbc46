//! Three hosts in network namespaces, with the packet and fsync delays of a cloud zone.

use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::child::{Child, find, run};
use crate::host::Host;

const WIRE: &str = include_str!("../conditions/wire.c");
const SLOWSYNC: &str = include_str!("../conditions/slowsync.c");

const START_TIMEOUT: Duration = Duration::from_secs(10);

/// Three server hosts and this process, joined by a router that delays every packet.
pub struct Zone {
    pub hosts: [Host; 3],
    _router: Router,
    /// One sleeping process per host keeps its namespace alive.
    _holders: Vec<Child>,
}

struct Router(std::process::Child);

impl Drop for Router {
    fn drop(&mut self) {
        // Both fail only if it has exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Zone {
    /// Creates the hosts. This adds an interface to the caller's network namespace, so the caller
    /// must have its own.
    pub fn start(directory: &Path, round_trip: Duration, fsync: Duration) -> Result<Self> {
        std::fs::create_dir_all(directory)?;
        let wire = compile(directory, "wire", WIRE)?;
        let slowsync = compile(directory, "slowsync", SLOWSYNC)?;
        let delay_file = directory.join("fsync-ms");
        std::fs::write(&delay_file, (fsync.as_secs_f64() * 1e3).to_string())?;

        let holders = (0..3).map(|_| new_namespace(directory));
        let holders: Vec<Child> = holders.collect::<Result<_>>()?;
        let ids = holders.iter().map(Child::id).chain([std::process::id()]);
        let namespaces: Vec<String> = ids.map(namespace).collect();
        let router = start_router(&wire, &namespaces, round_trip / 2)?;

        let (nsenter, ip) = (tool("nsenter")?, tool("ip")?);
        let enter = |index: usize| format!("--net={}", namespaces[index]);
        for index in 0..namespaces.len() {
            let address = format!("address add {}/24 dev eth0", address(index));
            for args in [
                "link set lo up",
                &address,
                "link set eth0 up txqueuelen 5000",
            ] {
                run(Command::new(&nsenter)
                    .arg(enter(index))
                    .arg(&ip)
                    .args(args.split(' ')))?;
            }
        }
        let hosts = std::array::from_fn(|index| Host {
            ip: address(index),
            prefix: vec![
                nsenter.clone().into(),
                enter(index).into(),
                slowsync.clone().into(),
                delay_file.clone().into(),
            ],
        });
        Ok(Self {
            hosts,
            _router: router,
            _holders: holders,
        })
    }

    /// Measures the median round trip to a host, as the time until it refuses a connection.
    pub fn round_trip(&self) -> Result<Duration> {
        let closed = (self.hosts[0].ip, 1).into();
        let mut times = Vec::new();
        for _ in 0..101 {
            let start = Instant::now();
            let error = TcpStream::connect_timeout(&closed, START_TIMEOUT).err();
            ensure!(
                error.as_ref().map(|error| error.kind())
                    == Some(std::io::ErrorKind::ConnectionRefused),
                "the router does not forward packets: {error:?}"
            );
            times.push(start.elapsed());
        }
        times.sort_unstable();
        Ok(times[times.len() / 2])
    }
}

/// Returns the address that the router expects of a namespace.
fn address(index: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 79, 0, index as u8 + 1)
}

fn namespace(id: u32) -> String {
    format!("/proc/{id}/ns/net")
}

fn new_namespace(directory: &Path) -> Result<Child> {
    let args = ["--net", "sleep", "infinity"].map(String::from);
    let mut holder = Child::start("namespace", &tool("unshare")?, &args, directory)?;
    let own = std::fs::read_link(namespace(std::process::id()))?;
    let deadline = Instant::now() + START_TIMEOUT;
    while !std::fs::read_link(namespace(holder.id())).is_ok_and(|theirs| theirs != own) {
        holder.check()?;
        ensure!(Instant::now() < deadline, "`unshare --net` timed out");
        std::thread::sleep(Duration::from_millis(5));
    }
    Ok(holder)
}

/// Starts the router, which exits when its standard input closes.
fn start_router(wire: &Path, namespaces: &[String], one_way: Duration) -> Result<Router> {
    let mut command = Command::new(wire);
    command
        .args(namespaces)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut router = Router(command.spawn()?);
    let mut line = String::new();
    BufReader::new(router.0.stdout.take().context("a pipe")?).read_line(&mut line)?;
    ensure!(
        line == "ready\n",
        "the router did not start; it needs /dev/net/tun"
    );
    let rules = router.0.stdin.as_mut().context("a pipe")?;
    for from in 1..=namespaces.len() {
        for to in 1..=namespaces.len() {
            writeln!(rules, "{from} {to} {} 0", one_way.as_secs_f64() * 1e3)?;
        }
    }
    Ok(router)
}

fn compile(directory: &Path, name: &str, source: &str) -> Result<PathBuf> {
    let (program, file) = (directory.join(name), directory.join(format!("{name}.c")));
    std::fs::write(&file, source)?;
    run(Command::new(tool("cc")?)
        .args(["-O2", "-o"])
        .arg(&program)
        .arg(file))?;
    Ok(program)
}

fn tool(name: &str) -> Result<PathBuf> {
    find(name).with_context(|| format!("`{name}` is not installed"))
}
