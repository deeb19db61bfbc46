//! Nodes without a UDP path, and a real `iroh-relay` server.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use raft_once::{Network, Once};
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};

use crate::support::netns::{Netns, must, must_all, sweep};
use crate::support::once::{KillOnDrop, Lab, NAMES, ended};
use crate::support::output::Finished;
use crate::support::ports::free_addr;
use crate::support::process::SECRET;
use crate::support::wait::{finish, until};

const ONCE: &str = env!("CARGO_BIN_EXE_once");

/// The hosts. The first three run the voters.
const CLIENT: usize = 3;
const ROUTER: usize = 4;

const VOTERS: &str = "a=10.78.0.2:7400,b=10.78.1.2:7400,c=10.78.2.2:7400";
const RELAY: &str = "--relay http://relay.test:3340";
const DISPOSABLE: &str = "--empty-disk bootstrap";
const PLAIN: &str = "http_bind_addr = '10.78.9.1:3340'";

/// Appends the output to the file `log` of the lab.
fn spawn_logged(mut command: Command, lab: &Lab, log: &str) -> KillOnDrop {
    let log = File::options()
        .create(true)
        .append(true)
        .open(lab.path(log));
    let log = log.expect("a log file");
    command.stdout(log.try_clone().expect("a file")).stderr(log);
    KillOnDrop(command.spawn().expect("the program starts"))
}

fn relay_server() -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("relay/iroh-relay")
}

/// `command` is the server, without arguments.
fn start_relay(mut command: Command, lab: &Lab, config: &str) -> KillOnDrop {
    lab.write_private("relay.toml", &format!("enable_metrics = false\n{config}"));
    command.args(["--config-path", "relay.toml"]);
    spawn_logged(command, lab, "relay.log")
}

/// Writes `ca.crt`, and the certificate that it has issued to `relay.test`. Returns the server's
/// configuration for it.
fn tls_config(lab: &Lab, addr: &str) -> String {
    let mut ca = rcgen::CertificateParams::default();
    ca.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    ca.distinguished_name
        .push(rcgen::DnType::CommonName, "test CA");
    let ca = rcgen::CertifiedIssuer::self_signed(ca, rcgen::KeyPair::generate().unwrap()).unwrap();
    let key = rcgen::KeyPair::generate().unwrap();
    let leaf = rcgen::CertificateParams::new(["relay.test".into()]).unwrap();
    lab.write_private("ca.crt", &ca.pem());
    lab.write_private("default.crt", &leaf.signed_by(&key, &ca).unwrap().pem());
    lab.write_private("default.key", &key.serialize_pem());
    format!(
        "http_bind_addr = '127.0.0.1:0'\n[tls]\ncert_mode = 'Manual'\nhttps_bind_addr = '{addr}'"
    )
}

/// Returns a lab with a secret, and a ticket that names `voters`.
fn lab_with_ticket(voters: &str) -> Lab {
    let mut lab = Lab::new();
    lab.once("secret --out secret").expect(0);
    let ticket = lab.once(&format!("ticket --voters {voters} --secret-file secret"));
    lab.write_private("ticket", &ticket.expect(0));
    lab.ticket = Some(lab.path("ticket"));
    lab
}

/// Returns a command that does not use the proxies of the machine.
fn without_proxy(lab: &Lab, program: &str) -> Command {
    let mut command = lab.command(program);
    for name in ["http_proxy", "https_proxy", "no_proxy"] {
        command.env_remove(name).env_remove(name.to_uppercase());
    }
    command
}

fn until_logged(lab: &Lab, log: &str, text: &str) {
    until(format!("{text:?} in {log}"), || {
        lab.lines(log).iter().any(|line| line.contains(text))
    });
}

/// Four hosts around a router that silently drops UDP. The router also runs the relay.
struct Site {
    hosts: Vec<Netns>,
    lab: Lab,
}

impl Drop for Site {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for log in ["a.log", "b.log", "c.log", "watch.log", "relay.log"] {
                println!("{log}:\n{}", self.lab.lines(log).join("\n"));
            }
        }
    }
}

impl Site {
    /// The client's ticket names `voters`.
    fn new(voters: &str) -> Self {
        sweep();
        let hosts: Vec<_> = (0..=ROUTER).map(|_| Netns::new().unwrap()).collect();
        let router = &hosts[ROUTER].0;
        for (at, Netns(host)) in hosts[..ROUTER].iter().enumerate() {
            let downlink = [
                format!("link add to{at} type veth peer name eth0 netns {host}"),
                format!("addr add 10.78.{at}.1/24 dev to{at}"),
                format!("link set to{at} up"),
            ];
            must_all(router, &downlink);
            let uplink = [
                format!("addr add 10.78.{at}.2/24 dev eth0"),
                "link set eth0 up".into(),
                format!("route add 10.78.0.0/16 via 10.78.{at}.1"),
            ];
            must_all(host, &uplink);
        }
        must(&format!("-n {router} addr add 10.78.9.1/32 dev lo"));
        let lab = lab_with_ticket(voters);
        lab.write_private("hosts", "10.78.9.1 relay.test other.test\n");
        lab.write_private("resolv.conf", "nameserver 127.0.0.1\n");
        let site = Self { hosts, lab };
        let mut forward = site.command(ROUTER, "sh");
        Finished::run(forward.args(["-c", "echo 1 >/proc/sys/net/ipv4/ip_forward"])).expect(0);
        site.drop_udp(true);
        site
    }

    fn drop_udp(&self, drops: bool) {
        let (router, action) = (&self.hosts[ROUTER].0, if drops { "add" } else { "del" });
        must(&format!("-n {router} rule {action} ipproto udp blackhole"));
    }

    /// Returns a command that runs on `host`, where only the lab's names resolve.
    fn command(&self, host: usize, program: impl AsRef<Path>) -> Command {
        let script = "mount --bind hosts /etc/hosts && \
                      mount --bind resolv.conf /etc/resolv.conf && exec \"$0\" \"$@\"";
        let mut command = without_proxy(&self.lab, "ip");
        command.args(["netns", "exec", &self.hosts[host].0, "sh", "-c", script]);
        command.arg(program.as_ref());
        command
    }

    fn relay(&self, config: &str) -> KillOnDrop {
        start_relay(self.command(ROUTER, relay_server()), &self.lab, config)
    }

    fn once(&self, host: usize, args: &str) -> Command {
        let mut command = self.command(host, ONCE);
        command.args(args.split_whitespace());
        command
    }

    fn run(&self, args: &str) -> Finished {
        ended(self.once(CLIENT, args).spawn().unwrap())
    }

    /// Starts the voters. The wildcard gives each a socket of both address families.
    fn voters(&self, relay: &str) -> [KillOnDrop; 3] {
        [0, 1, 2].map(|at| {
            let name = NAMES[at];
            let args = format!(
                "serve {relay} --voter {name} --voters {VOTERS} --bind 0.0.0.0:7400 \
                 --secret-file secret --data-dir {name} {DISPOSABLE}"
            );
            spawn_logged(self.once(at, &args), &self.lab, &format!("{name}.log"))
        })
    }

    /// Runs a task, however long the cluster needs to recover.
    fn task(&self, relay: &str, name: &str) {
        let args = format!("{relay} --answer-within 2m run {name} -- echo ran");
        assert_eq!(self.run(&args).expect(0), "ran\n");
    }

    /// Returns how many UDP datagrams a host has received.
    fn datagrams(&self, host: usize) -> u64 {
        let counters = Finished::run(self.command(host, "cat").arg("/proc/net/snmp")).expect(0);
        let mut lines = counters
            .lines()
            .filter_map(|line| line.strip_prefix("Udp: "));
        let received = lines.nth(1).and_then(|values| values.split(' ').next());
        received.unwrap().parse().unwrap()
    }
}

#[apply(test_case!)]
#[requires(NETWORK_NAMESPACES, RELAY_SERVER)]
fn tasks_locks_and_watches_work_without_udp_and_resume_after_a_relay_outage() {
    let site = Site::new(VOTERS);
    let relay = site.relay(PLAIN);
    let _voters = site.voters(RELAY);
    site.task(RELAY, "first");
    let rerun = site.run(&format!("{RELAY} run first -- echo ran"));
    assert_eq!(rerun.expect(0), "");

    let watch = site.once(CLIENT, &format!("{RELAY} watch"));
    let _watch = spawn_logged(watch, &site.lab, "watch.log");
    until_logged(&site.lab, "watch.log", "first");
    // The inner command needs the relay too, and finds the lock taken.
    let inner = format!("{ONCE} lock deploy --no-wait -- true");
    let nested = site.run(&format!("{RELAY} lock deploy --pass-ticket -- {inner}"));
    nested.expect(75);
    let released = site.run(&format!("{RELAY} lock deploy -- echo held"));
    assert_eq!(released.expect(0), "held\n");

    drop(relay);
    until_logged(&site.lab, "a.log", "no connection to the relay");
    let lost = site.run(&format!(
        "{RELAY} --answer-within 1s run second -- echo ran"
    ));
    assert_eq!(lost.expect(69), "");

    let _relay = site.relay(PLAIN);
    site.task(RELAY, "second");
    until_logged(&site.lab, "watch.log", "second");
    until_logged(&site.lab, "a.log", "connected to the relay again");
    assert_eq!(site.datagrams(0), 0);
}

#[apply(test_case!)]
#[requires(NETWORK_NAMESPACES, RELAY_SERVER)]
fn without_the_option_nothing_connects() {
    let site = Site::new(VOTERS);
    let _relay = site.relay(PLAIN);
    let _voters = site.voters("");
    until_logged(&site.lab, "a.log", "this UDP port is closed");
    for relay in ["", RELAY] {
        let refused = site.run(&format!("{relay} --answer-within 1s run task -- echo ran"));
        assert_eq!(refused.expect(69), "");
    }
    // A client with a relay also works with voters that have none.
    site.drop_udp(false);
    site.task(RELAY, "task");
}

#[apply(test_case!)]
#[requires(NETWORK_NAMESPACES, RELAY_SERVER)]
fn cluster_moves_between_the_relay_and_udp() {
    let site = Site::new(VOTERS);
    site.drop_udp(false);
    let _voters = site.voters(RELAY);
    site.task(RELAY, "before-the-relay-starts");

    site.drop_udp(true);
    let relay = site.relay(PLAIN);
    site.task(RELAY, "relayed");

    site.drop_udp(false);
    drop(relay);
    site.task(RELAY, "direct");
}

#[apply(test_case!)]
#[requires(NETWORK_NAMESPACES, RELAY_SERVER)]
fn https_relay_needs_a_trusted_certificate_for_its_name() {
    // The client finds the voter by its key alone.
    let site = Site::new("a=unknown.test:7400");
    let _relay = site.relay(&tls_config(&site.lab, "10.78.9.1:443"));
    let start = |host, args: &str, ca: &str, log: &str| {
        let mut command = site.once(host, args);
        command.env("SSL_CERT_FILE", ca);
        spawn_logged(command, &site.lab, log)
    };
    let serve = "serve --voters a=10.78.0.2:7400 --secret-file secret --data-dir a";
    let relay = "--relay https://relay.test";
    let _voter = start(
        0,
        &format!("{relay} {serve} {DISPOSABLE}"),
        "ca.crt",
        "a.log",
    );
    let run = "--answer-within 2m -v run task -- echo the task ran";

    let (args, other) = (
        format!("{relay} {run}"),
        format!("--relay https://other.test {run}"),
    );
    let _untrusted = start(CLIENT, &args, "hosts", "untrusted.log");
    let _misnamed = start(CLIENT, &other, "ca.crt", "misnamed.log");
    until_logged(&site.lab, "untrusted.log", "UnknownIssuer");
    until_logged(&site.lab, "misnamed.log", "not valid for name");
    let _trusted = start(CLIENT, &args, "ca.crt", "trusted.log");
    until_logged(&site.lab, "trusted.log", "the task ran");
}

/// Returns the descriptors of a process, each with what it refers to, such as `socket:[1234]`.
fn descriptors(process: &Child) -> Vec<(i32, PathBuf)> {
    let entries = fs::read_dir(format!("/proc/{}/fd", process.id())).unwrap();
    let describe = |entry: fs::DirEntry| {
        let number = entry.file_name().to_str()?.parse().ok()?;
        Some((number, fs::read_link(entry.path()).ok()?))
    };
    entries.flatten().filter_map(describe).collect()
}

/// Duplicates a voter's socket, as `fork` does. Returns `None` if it has none at this address.
fn duplicate_socket(voter: &Child, addr: &str) -> Option<UdpSocket> {
    let pidfd = pidfd_open(Pid::from_child(voter), PidfdFlags::empty()).unwrap();
    let duplicate = |(number, _)| pidfd_getfd(&pidfd, number, PidfdGetfdFlags::empty()).ok();
    let is_wanted = |socket: &UdpSocket| socket.local_addr().ok() == addr.parse().ok();

    let descriptors = descriptors(voter).into_iter();
    let sockets = descriptors.filter(|(_, target)| target.to_string_lossy().starts_with("socket:"));
    sockets
        .filter_map(duplicate)
        .map(UdpSocket::from)
        .find(is_wanted)
}

/// The relay is down, so only UDP can reach the voter.
#[apply(test_case!)]
#[requires(NETWORK_NAMESPACES, IPV6)]
fn voter_regains_a_socket_that_was_held_during_an_address_change() {
    let voters = "a=10.78.0.2:7400";
    let site = Site::new(voters);
    site.drop_udp(false);
    let serve = format!(
        "serve {RELAY} --voters {voters} --bind 0.0.0.0:7400 --secret-file secret --data-dir a \
         {DISPOSABLE}"
    );
    let voter = spawn_logged(site.once(0, &serve), &site.lab, "a.log");
    site.task("", "before");

    for (round, addr) in ["0.0.0.0:7400", "[::]:7400"].into_iter().enumerate() {
        let held = duplicate_socket(&voter.0, addr).unwrap();
        let socket = fs::read_link(format!("/proc/self/fd/{}", held.as_raw_fd())).unwrap();

        // iroh closes its sockets, and cannot bind the held one again.
        let host = &site.hosts[0].0;
        must(&format!("-n {host} addr add 10.78.0.1{round}/24 dev eth0"));
        until("the voter closes its socket", || {
            let descriptors = descriptors(&voter.0);
            descriptors.iter().all(|(_, target)| *target != socket)
        });
        drop(held);

        until(format!("the voter binds {addr} again"), || {
            duplicate_socket(&voter.0, addr).is_some()
        });
        site.task("", &format!("after-{round}"));
    }
}

/// Returns a socket that never responds, and the address for a list of voters.
fn black_hole() -> (UdpSocket, String) {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let addr = socket.local_addr().unwrap().to_string();
    (socket, addr)
}

/// Accepts a `CONNECT` to the relay's name, and forwards it to `relay`.
fn tunnel(mut client: TcpStream, relay: &str) -> io::Result<u64> {
    let mut request = BufReader::new(client.try_clone()?);
    let lines = (&mut request).lines().map_while(Result::ok);
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    if !head.concat().starts_with("CONNECT relay.test:443 ") {
        return Ok(0);
    }
    let mut server = TcpStream::connect(relay)?;
    client.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
    let mut responses = server.try_clone()?;
    std::thread::spawn(move || io::copy(&mut responses, &mut client));
    io::copy(&mut request, &mut server)
}

#[apply(test_case!)]
#[requires(RELAY_SERVER, PERSISTENT_TMP)]
fn relay_is_reached_through_an_http_proxy() {
    let (_socket, listed) = black_hole();
    let lab = lab_with_ticket(&format!("a={listed}"));
    let relay = free_addr();
    let _relay = start_relay(lab.command(relay_server()), &lab, &tls_config(&lab, &relay));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let proxy = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let relay = relay.clone();
            std::thread::spawn(move || tunnel(client, &relay));
        }
    });
    let once = |args: &str| {
        let mut command = without_proxy(&lab, ONCE);
        command
            .args(args.split(' '))
            .env("ONCE_RELAY", "https://relay.test")
            .env("HTTPS_PROXY", &proxy)
            .env("SSL_CERT_FILE", "ca.crt");
        command
    };
    let serve = format!("serve --voters a={listed} --bind 127.0.0.1:0 --secret-file secret");
    let _voter = spawn_logged(once(&serve), &lab, "a.log");

    let mut init = once(&format!(
        "init --answer-within 2m --voters a={listed} --secret-file secret"
    ));
    let init = ended(init.env_remove("ONCE_TICKET_FILE").spawn().unwrap());
    assert!(init.expect(0).starts_with("started the cluster"));

    let task = once("--answer-within 2m run task -- echo ran").spawn();
    assert_eq!(ended(task.unwrap()).expect(0), "ran\n");
}

#[tokio::main(flavor = "current_thread")]
#[apply(test_case!)]
#[requires(RELAY_SERVER)]
async fn voter_stays_reachable_through_the_relay_after_a_rebind() {
    let (lab, addr) = (Lab::new(), free_addr());
    let config = format!("http_bind_addr = '{addr}'");
    let _relay = start_relay(lab.command(relay_server()), &lab, &config);
    let (url, (_socket, listed)) = (format!("http://{addr}"), black_hole());
    let voter = Network::builder("relayed")
        .voters([("a", listed)])
        .name("a")
        .secret(SECRET)
        .in_memory()
        .empty_disk(raft_once::EmptyDisk::Bootstrap)
        .bind("127.0.0.1:0".parse().unwrap())
        .relay(&url)
        .accepted_max(1);
    let voter = voter.start().await.unwrap();
    let observer = raft_once::NetworkBuilder::from_ticket(voter.ticket()).relay(&url);
    let observer = observer.start().await.unwrap();
    let cell = Once::<u64>::writer(&observer, "cell");
    finish("the first connection", cell.when().online()).await;
    // That connection has reached `accepted_max`.
    finish("the rebind", cell.when().offline()).await;
    let value = finish("a write", async {
        loop {
            cell.when().online().await;
            if cell.write(7).await.is_ok() {
                return Once::<u64>::writer(&voter, "cell").await_value().await;
            }
        }
    });
    assert_eq!(value.await.unwrap(), 7);
    observer.shutdown().await;
    voter.shutdown().await;
}
