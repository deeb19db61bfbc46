//! What release 0.1.1 was the first to store: cells written by scripts and over HTTP, leases held
//! over HTTP, failure notifications, the output of successful jobs, and released claims.

use std::fs::{self, OpenOptions};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;

use futures::TryStreamExt;
use raft_once::{Network, OnceConfig, OnceMap, UniqueId, Version};
use serde_json::{Value, json};

use super::lab::{Lab, ended, until};

/// The key under which the `*.json` files of a release record the results of [`read`].
pub const KEY: &str = "level 2";

/// The key for the results of [`read_maps`].
pub const MAPS_KEY: &str = "maps with own types";

/// Renews the lease that [`write_in_cluster`] acquired.
const HOLD_LEASE: &str = "PUT /api/leases/by-http?namespace=web&id=7&ttl=1h";

/// Sends a request to voter `a` with the operator's ticket, and returns the body of the response.
pub fn http(lab: &Lab, request: &str, body: &[u8]) -> Vec<u8> {
    until(request, || {
        let log = lab.log(0);
        let (addr, _) = log.rsplit_once("at http://")?.1.split_once('/')?;
        let mut stream = TcpStream::connect(addr).ok()?;
        let head = format!(
            "{request} HTTP/1.1\r\nHost: {addr}\r\nAuthorization: Bearer {}\r\n\
             Content-Length: {}\r\nConnection: close\r\n\r\n",
            lab.lines("ticket")[0],
            body.len()
        );
        stream.write_all(&[head.as_bytes(), body].concat()).ok()?;
        let mut response = Vec::new();
        stream.read_to_end(&mut response).ok()?;
        let head_len = response.windows(4).position(|four| four == b"\r\n\r\n")?;
        let is_ok = response.starts_with(b"HTTP/1.1 20");
        is_ok.then(|| response.split_off(head_len + 4))
    })
}

/// Stores what works with and without a cluster.
pub fn write(lab: &Lab, once: &Path) {
    lab.once(once, "cell by-shell first").expect(0);
    lab.once(once, "cell by-shell second").expect(0);

    // A program that is open for writing cannot be executed, so its claim is released.
    let program = lab.path("busy");
    fs::copy("/bin/true", &program).expect("a program");
    let _writer = OpenOptions::new().append(true).open(&program);
    let mut command = lab.command(once);
    if !lab.voters.is_empty() {
        command.args(["--ticket-file", "ticket"]);
    }
    command.args(["run", "unstarted", "--", "./busy"]);
    ended(command.spawn().expect("once starts")).expect(126);
}

/// Stores what needs a cluster. Jobs of the namespace `work` run there.
pub fn write_in_cluster(lab: &Lab, once: &Path) {
    http(lab, "PUT /api/cells/by-http", &[0, 159, 146, 150, 255]);
    http(lab, "PUT /api/maps/by-http/a%2Fb", "Zoë".as_bytes());
    http(lab, HOLD_LEASE, b"web-1");

    let run = |line: &str| lab.once(once, line).expect(0);
    lab.write("alert.json", r#"{"api": "https://example.com/alert"}"#);
    run("jobs on-failure -f alert.json");
    for (name, script, status) in [
        ("prints", "echo 12 rows", "SUCCESS"),
        ("alerts", "exit 3", "FAILED"),
    ] {
        let job = json!({
            "schedule": "@yearly", "type": "AT_MOST_ONCE", "isRecurring": true,
            "command": ["sh", "-c", script], "onFailure": {"command": ["touch", "alerted"]},
        });
        lab.write(&format!("{name}.json"), &job.to_string());
        run(&format!("-n work jobs apply -f {name}.json"));
        run(&format!("-n work jobs pause {name}"));
        run(&format!("-n work jobs run-now {name}"));
        until("the job has run", || {
            let history = lab.json(once, &format!("-n work jobs history {name} --json"));
            (history[0][0]["status"] == status).then_some(())
        });
    }
    lab.until_file("alerted");
}

/// Reads what [`write`] and [`write_in_cluster`] stored.
pub fn read(lab: &Lab, once: &Path) -> Value {
    let mut found = json!({
        "by shell": lab.once(once, "cell by-shell").expect(0),
        "unstarted": lab.once(once, "get unstarted").code,
    });
    if !lab.voters.is_empty() {
        for request in ["GET /api/cells/by-http", "GET /api/maps/by-http/a%2Fb"] {
            found[request] = http(lab, request, b"").escape_ascii().to_string().into();
        }
        found["lease"] = serde_json::from_slice(&http(lab, HOLD_LEASE, b"web-1")).expect("JSON");
        for line in [
            "jobs on-failure --json",
            "-n work jobs get alerts --json",
            "-n work jobs history alerts --json",
            "-n work jobs history prints --json",
        ] {
            found[line] = lab.json(once, line);
        }
    }
    found
}

/// Maps whose identities depend on the names of the library's own types.
fn maps(network: &Network) -> (OnceMap<Version, u8>, OnceMap<UniqueId, u8>) {
    (
        OnceMap::writer(network, "own types"),
        OnceMap::writer(network, "own types"),
    )
}

pub async fn write_maps(network: &Network) {
    let (_, by_id) = maps(network);
    let beside = OnceConfig::new().beside(std::any::type_name::<(UniqueId, u8)>());
    let by_version = OnceMap::<Version, u8>::writer_with_config(network, "own types", beside);

    let version = by_id.write(UniqueId::from("key"), 1).await;
    let written = by_version.write(version.expect("a write"), 2).await;
    written.expect("a write");
}

pub async fn read_maps(network: &Network) -> Value {
    let (by_version, by_id) = maps(network);
    let by_version = by_version
        .iter()
        .map_ok(|(key, value)| (key.as_u64(), value));
    let by_id = by_id.iter().map_ok(|(key, value)| (key.to_string(), value));
    json!({
        "by version": by_version.try_collect::<Vec<_>>().await.expect("a map"),
        "by id": by_id.try_collect::<Vec<_>>().await.expect("a map"),
    })
}
