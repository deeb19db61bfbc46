//! Ordinary HTTP clients and proxies keep their connections, and get a response to every request.

use std::fs;

use crate::support::once::{KillOnDrop, Lab};
use crate::support::ports::free_addr;
use crate::voter::Voter;
use crate::web::TOKEN;

#[apply(test_case!)]
#[requires(CURL)]
fn curl_sends_several_requests_on_one_connection_with_and_without_tls() {
    let voter = Voter::with_http("");
    for scheme in ["http", "https"] {
        let connects = voter.lab.script(&format!(
            "curl -sf --noproxy '*' --cacert data/http.tls -H 'Authorization: Bearer {TOKEN}' \
             -X PUT -d x -w '%{{num_connects}} ' '{scheme}://{}/api/cells/{scheme}[1-3]'",
            voter.api()
        ));
        assert_eq!(connects.expect(0).trim(), "x1 x0 x0", "{scheme}");
    }
}

#[apply(test_case!)]
#[requires(PYTHON)]
fn every_client_of_asyncio_gets_a_response_although_all_connect_before_sending() {
    const SCRIPT: &str = r#"
import asyncio, sys
host, port, token = sys.argv[1:]

async def put(number, reader, writer):
    head = f"Host: x\r\nAuthorization: Bearer {token}\r\nContent-Length: 1"
    writer.write(f"PUT /api/cells/{number} HTTP/1.1\r\n{head}\r\n\r\nx".encode())
    return await reader.readline()

async def main():
    streams = await asyncio.gather(*(asyncio.open_connection(host, port) for _ in range(900)))
    lines = await asyncio.gather(*(put(number, *pair) for number, pair in enumerate(streams)))
    print(*(line[9:12].decode() or "none" for line in lines))

asyncio.run(main())
"#;
    let voter = Voter::with_http("");
    fs::write(voter.lab.path("burst.py"), SCRIPT).unwrap();
    let (host, port) = (voter.api().ip(), voter.api().port());
    let statuses = voter
        .lab
        .script(&format!("python3 burst.py {host} {port} {TOKEN}"));
    assert_all_got_responses(&statuses.expect(0), 900);
}

#[apply(test_case!)]
#[requires(NODE)]
fn every_fetch_of_node_gets_a_response() {
    const SCRIPT: &str = r#"
const [addr, token] = process.argv.slice(2);
const options = { method: "PUT", body: "x", headers: { Authorization: `Bearer ${token}` } };
const put = async (_, number) => (await fetch(`http://${addr}/api/cells/${number}`, options)).status;
console.log((await Promise.all(Array.from({ length: 400 }, put))).join(" "));
process.exit();
"#;
    let voter = Voter::with_http("");
    fs::write(voter.lab.path("burst.mjs"), SCRIPT).unwrap();
    let statuses = voter
        .lab
        .script(&format!("node burst.mjs {} {TOKEN}", voter.api()));
    assert_all_got_responses(&statuses.expect(0), 400);
}

/// On a busy machine, an unoptimized voter may shed a part of the burst.
fn assert_all_got_responses(statuses: &str, count: usize) {
    let is_response = |status: &&str| ["200", "429", "503"].contains(status);
    let responses = statuses.split_whitespace().filter(is_response);
    assert_eq!(responses.count(), count, "{statuses}");
    assert!(statuses.contains("200"), "{statuses}");
}

#[apply(test_case!)]
#[requires(WRK)]
fn wrk_keeps_hundreds_of_connections_without_an_error() {
    let voter = Voter::with_http("");
    let line = format!(
        "wrk -t1 -c500 -d2s --timeout 60s http://{}/well.svg",
        voter.api()
    );
    let report = voter.lab.script(&line).expect(0);
    assert!(report.contains(" requests in "), "{report}");
    assert!(
        !report.contains("errors") && !report.contains("Non-2xx"),
        "{report}"
    );
    assert_eq!(voter.metric("raft_once_http_refusals_total", ""), 0);
}

/// Starts nginx with `config` as its `http` block.
pub(crate) fn start_nginx(lab: &Lab, config: &str) -> KillOnDrop {
    let temp_paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let temp_paths = temp_paths.map(|name| format!("{name}_temp_path {name};"));
    let config = format!(
        "daemon off; master_process off; pid nginx.pid; events {{}}
         http {{ access_log off; {} {config} }}",
        temp_paths.concat(),
    );
    fs::write(lab.path("nginx.conf"), config).unwrap();
    let mut nginx = lab.command("nginx");
    nginx.args(["-p", ".", "-c", "nginx.conf", "-e", "stderr"]);
    KillOnDrop(nginx.spawn().unwrap())
}

#[apply(test_case!)]
#[requires(NGINX, CURL)]
fn nginx_reuses_its_upstream_connection() {
    let (voter, proxy) = (Voter::with_http(""), free_addr());
    let config = format!(
        "upstream once {{ server {}; keepalive 32; }}
         server {{
           listen {proxy};
           location / {{
             proxy_pass http://once;
             proxy_http_version 1.1;
             proxy_set_header Connection '';
           }}
         }}",
        voter.api()
    );
    let _nginx = start_nginx(&voter.lab, &config);
    let values = voter.lab.script(&format!(
        "for n in 1 2 3 4 5; do
           curl -sf --noproxy '*' --retry 7 --retry-connrefused -X PUT -d $n \
             -H 'Authorization: Bearer {TOKEN}' http://{proxy}/api/cells/$n
         done"
    ));
    let connections = voter.metric("raft_once_http_connections", "");
    assert_eq!((values.expect(0).trim(), connections), ("12345", 1));
}
