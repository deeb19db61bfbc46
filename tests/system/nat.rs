//! Nodes behind NAT gateways and firewalls, made of network namespaces and nftables.

use std::fs;
use std::process::Child;
use std::thread::sleep;
use std::time::Duration;

use crate::support::netns::{Netns, must_all, sweep};
use crate::support::once::{KillOnDrop, Lab, NAMES, ended};
use crate::support::output::Finished;
use crate::support::wait::until;

const VOTERS: &str = "a=10.77.3.1:7400,b=10.77.3.2:7400,c=10.77.3.3:7400";

/// The site after the voters' three.
const CLIENTS: usize = 3;

/// The rules of a gateway, in chains that a test can flush one by one.
const RULES: &str = "
table ip gateway {
    chain ports { type nat hook prerouting priority -100; }
    chain masq { type nat hook postrouting priority 100; oifname wan masquerade; }
    chain faults { type filter hook forward priority -1; }
    chain stateful {
        type filter hook forward priority 0; policy drop;
        ct state established,related accept; ct status dnat accept; iifname lan accept;
    }
}";

const FORWARD_PORT: &str = "add rule ip gateway ports iifname wan udp dport 7400 dnat to";

/// A host behind a gateway of its own.
struct Site {
    host: Netns,
    gateway: Netns,
}

struct Internet {
    voters: [Option<KillOnDrop>; 3],
    sites: Vec<Site>,
    _switch: Netns,
    lab: Lab,
}

impl Internet {
    /// Starts three voters behind forwarded ports.
    fn start() -> Self {
        sweep();
        let (switch, mut lab) = (Netns::new().unwrap(), Lab::new());
        must_all(
            &switch.0,
            &lines("link add br0 type bridge\nlink set br0 up"),
        );
        let ticket = format!("once ticket --may admin --voters {VOTERS} --secret-file secret");
        let setup = format!("umask 077; once secret --out secret && {ticket} > ticket");
        lab.script(&setup).expect(0);
        lab.ticket = Some(lab.path("ticket"));
        fs::write(lab.path("rules"), RULES).unwrap();
        let mut this = Self {
            voters: Default::default(),
            sites: (1..=4).map(|number| Site::new(&switch, number)).collect(),
            _switch: switch,
            lab,
        };
        for at in 0..4 {
            this.at_gateway(at, "echo 1 > /proc/sys/net/ipv4/ip_forward; nft -f rules");
        }
        for at in 0..3 {
            this.forward_port(at);
            this.serve(at);
        }
        this.wait_until_healthy();
        this
    }

    fn at_gateway(&self, at: usize, script: &str) {
        let gateway = &self.sites[at].gateway.0;
        let line = format!("ip netns exec {gateway} sh -ec '{script}'");
        self.lab.script(&line).expect(0);
    }

    fn forward_port(&self, at: usize) {
        self.at_gateway(at, &format!("nft {FORWARD_PORT} 192.168.{}.2", at + 1));
    }

    /// Starts `once` on a site's host. `line` is for the shell.
    fn spawn(&self, at: usize, line: &str) -> Child {
        let line = format!("exec ip netns exec {} $0 {line}", self.sites[at].host.0);
        let mut command = self.lab.command("sh");
        command.args(["-c", &line, env!("CARGO_BIN_EXE_once")]);
        command.spawn().unwrap()
    }

    fn once(&self, line: &str) -> Finished {
        ended(self.spawn(CLIENTS, line))
    }

    fn serve(&mut self, at: usize) {
        let name = NAMES[at];
        let line = format!(
            "serve --voter {name} --voters {VOTERS} --bind 0.0.0.0:7400 --secret-file secret \
             --data-dir {name} --empty-disk bootstrap 2>> {name}.log"
        );
        self.voters[at] = Some(KillOnDrop(self.spawn(at, &line)));
    }

    fn wait_until_healthy(&self) {
        until("all voters reach each other", || {
            self.once("status").out.contains("all voters are up")
        });
    }
}

impl Site {
    fn new(switch: &Netns, number: usize) -> Self {
        let [host, gateway] = [(); 2].map(|()| Netns::new().unwrap());
        let at_gateway = format!(
            "link add wan type veth peer name port{number} netns {}
             link add lan type veth peer name eth0 netns {}
             addr add 10.77.3.{number}/24 dev wan
             addr add 192.168.{number}.1/24 dev lan
             link set wan up
             link set lan up",
            switch.0, host.0
        );
        let at_host = format!(
            "addr add 192.168.{number}.2/24 dev eth0
             link set eth0 up
             route add default via 192.168.{number}.1"
        );
        must_all(&gateway.0, &lines(&at_gateway));
        must_all(&host.0, &lines(&at_host));
        must_all(&switch.0, &[format!("link set port{number} master br0 up")]);
        Self { host, gateway }
    }
}

fn lines(text: &str) -> Vec<String> {
    text.lines().map(|line| line.trim().into()).collect()
}

#[apply(test_case!)]
#[requires(NETWORK_NAMESPACES, NFTABLES)]
fn running_observers_survive_a_firewall_reload() {
    let net = Internet::start();
    let work = "sh -c 'echo > $ONCE_KEY; for n in $(seq 2000); do [ -e go ] || sleep 0.1; done'";
    let holder = net.spawn(CLIENTS, &format!("lock deploy -- {work}"));
    let task = net.spawn(CLIENTS, &format!("run task -- {work}"));
    let mut reader = KillOnDrop(net.spawn(CLIENTS, "cell seed --wait > seed"));
    net.lab.until_written("deploy");
    net.lab.until_written("task");
    // An observer dials its voters one after another, and each must have an entry.
    until("the observers have dialed all voters", || {
        net.at_gateway(CLIENTS, "conntrack -L -p udp --dport 7400 > entries");
        net.lab.lines("entries").len() >= 9
    });

    let reload = "nft flush chain ip gateway masq; conntrack -F; sleep 1.5; \
                  nft add rule ip gateway masq oifname wan masquerade";
    net.at_gateway(CLIENTS, reload);
    net.once("cell seed 7").expect(0);
    // This is longer than the lock's TTL.
    net.once("lock deploy --wait 20s -- true").expect(75);
    fs::write(net.lab.path("go"), "").unwrap();
    until("the reader exits", || reader.try_wait().unwrap());
    assert_eq!(net.lab.lines("seed"), ["7"]);
    ended(holder).expect(0);
    ended(task).expect(0);
    net.once("check task").expect(0);
}

#[apply(test_case!)]
#[requires(NETWORK_NAMESPACES, NFTABLES)]
fn voters_reconnect_after_restarts_that_recreate_their_forwarded_ports() {
    let mut net = Internet::start();
    for at in [0, 1, 2, 0, 1, 2] {
        net.voters[at] = None;
        // The others redial meanwhile, which creates entries that lead to the gateway itself.
        net.at_gateway(
            at,
            "nft flush chain ip gateway ports; conntrack -F; sleep 4",
        );
        net.forward_port(at);
        net.serve(at);
        net.wait_until_healthy();
    }
    net.once("run task -- true").expect(0);
}

#[apply(test_case!)]
#[requires(NETWORK_NAMESPACES, NFTABLES)]
fn voters_reconnect_through_a_firewall_that_admits_only_their_own_ports() {
    let mut net = Internet::start();
    let rule = "ip saddr 10.77.3.1-10.77.3.3 udp sport != 7400 drop";
    for at in 0..3 {
        net.at_gateway(
            at,
            &format!("nft add rule ip gateway faults {rule}; conntrack -F"),
        );
    }
    net.voters[2] = None;
    until("the others have given up a dial", || {
        net.lab.lines("a.log").concat().contains("cannot connect")
    });
    net.serve(2);
    net.wait_until_healthy();
}

/// Each dial gets a response to its probe, so it also binds a spare endpoint.
#[apply(test_case!)]
#[requires(NETWORK_NAMESPACES, NFTABLES)]
fn path_that_drops_large_packets_is_named_and_accumulates_no_sockets() {
    let mut net = Internet::start();
    let pid = net.voters[0].as_ref().unwrap().id();
    let open_files = || fs::read_dir(format!("/proc/{pid}/fd")).unwrap().count();
    let before = open_files();
    net.at_gateway(2, "nft add rule ip gateway faults meta length gt 1000 drop");
    net.voters[2] = None;
    net.serve(2);
    until("the status names the cause", || {
        net.once("status")
            .out
            .contains("only small packets reach it")
    });
    for _ in 0..200 {
        assert!(
            open_files() <= before + 12,
            "{} after {before}",
            open_files()
        );
        sleep(Duration::from_millis(100));
    }
    net.at_gateway(2, "nft flush chain ip gateway faults");
    net.wait_until_healthy();
}
