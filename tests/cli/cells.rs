//! `once cell`: one value for all, on one machine and in a cluster.

use std::io::Write;
use std::process::Stdio;

use raft_once::{Encoding, Network, Once, OnceConfig, Ticket};

use super::voter::Voter;
use super::web::{addr_of, request};
use crate::support::once::{Cluster, Lab, ended};
use crate::support::output::Finished;
use crate::support::wait::until;

/// Runs `once cell NAME -` with these bytes as its input. Returns the bytes that it prints.
fn write_bytes(lab: &Lab, name: &str, value: &[u8]) -> Vec<u8> {
    let mut command = lab.command(env!("CARGO_BIN_EXE_once"));
    let mut child = command
        .args(["cell", name, "-"])
        .stdin(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(value).unwrap();
    child.wait_with_output().unwrap().stdout
}

#[track_caller]
fn expect_error(output: Finished, code: i32, what: &str) {
    assert!(output.err.contains(what), "{output:?}");
    output.expect(code);
}

/// Runs against both local state and a cluster.
fn first_value_stays(lab: &Lab) {
    expect_error(lab.once("cell seed"), 1, "--wait");
    let waiter = lab.start_line("cell seed --wait");
    let proposals: Vec<_> = (0..8)
        .map(|n| lab.start_line(&format!("cell seed value-{n}")))
        .collect();
    let seed = ended(waiter).expect(0);
    assert!(
        seed.starts_with("value-") && !seed.ends_with('\n'),
        "{seed:?}"
    );
    for proposal in proposals {
        assert_eq!(ended(proposal).expect(0), seed);
    }
    assert_eq!(lab.once("cell seed").expect(0), seed);
    assert_eq!(lab.json("cell seed --json")["value"], *seed);

    let bytes: Vec<u8> = (0..=255).collect();
    assert_eq!(write_bytes(lab, "key", &bytes), bytes);
    assert_eq!(write_bytes(lab, "key", b"other"), bytes);
    assert!(lab.json("cell key --json")["base64"].is_string());

    // An empty value is refused, because a write is permanent.
    let script = "once cell token \"$(no-such-command)\"";
    expect_error(lab.script(script), 64, "the value is empty");
    expect_error(lab.once("cell token"), 1, "has no value yet");
    let late = lab.once("cell token --wait --timeout 100ms");
    expect_error(late, 75, "longer --timeout");
}

#[apply(test_case!)]
fn first_value_of_a_cell_stays_in_local_mode() {
    let lab = Lab::new();
    first_value_stays(&lab);
    // The tasks of this machine are in the same file.
    lab.once("run t -- true").expect(0);
    assert_eq!(lab.json("list -o json").as_array().unwrap().len(), 1);
}

#[tokio::main(flavor = "current_thread")]
#[apply(test_case!)]
async fn first_value_of_a_cell_stays_in_a_cluster_and_rust_programs_read_it() {
    let voter = Voter::start(":", "");
    first_value_stays(&voter.lab);
    let ticket = std::fs::read_to_string(voter.lab.path("ticket")).unwrap();
    let network = Network::join(ticket.parse::<Ticket>().unwrap())
        .await
        .unwrap();
    let seed = Once::<String>::reader(&network, "seed");
    assert_eq!(*seed.wait().await.unwrap(), voter.lab.once("cell seed").out);
    // Binary values use the same cell as text, because two cells would have two winners.
    let config = OnceConfig::new().type_name(std::any::type_name::<String>());
    let key = Once::<Vec<u8>>::reader_with_config(&network, "key", config);
    assert_eq!(key.wait().await.unwrap().len(), 256);
    Once::<String>::writer(&network, "by-rust")
        .write("yes".into())
        .await
        .unwrap();
    assert_eq!(voter.lab.once("cell by-rust no").expect(0), "yes");

    // The command cannot declare another type, so it is not refused beside one.
    let own = Once::writer(&network, "shared");
    own.write(std::time::Duration::ZERO).await.unwrap();
    assert_eq!(voter.lab.once("cell shared text").expect(0), "text");
    network.shutdown().await;
}

#[tokio::main(flavor = "current_thread")]
#[apply(test_case!)]
async fn self_describing_values_are_shown_as_json() {
    let voter = Voter::start(":", "");
    let admin = voter.ticket("--may admin");
    let network = Network::join(admin.parse::<Ticket>().unwrap());
    let network = network.await.unwrap();
    let config = OnceConfig::new().encoding(Encoding::SelfDescribing);

    let value = std::collections::BTreeMap::from([((1, 2), ("\u{9b}2J".to_string(), 0.5))]);
    let cell = Once::writer_with_config(&network, "config", config.clone());
    cell.write(value).await.unwrap();
    let shown = voter.lab.once("cells get config").expect(0);
    assert!(shown.contains(r#"{"[1,2]":["\u009b2J",0.5]}"#), "{shown}");
    let json = voter.lab.json("cells get config --json");
    assert_eq!(json["json"]["[1,2]"][1], 0.5);

    let text = Once::<String>::writer_with_config(&network, "text", config);
    text.write("yes".into()).await.unwrap();
    assert_eq!(voter.lab.once("cell text no").expect(0), "yes");
    network.shutdown().await;
}

#[apply(test_case!)]
fn cell_needs_a_ticket_that_may_write() {
    let mut voter = Voter::start(":", "");
    voter.lab.once("cell seed s").expect(0);
    voter.use_ticket("--may read");
    assert_eq!(voter.lab.once("cell seed").expect(0), "s");
    expect_error(voter.lab.once("cell seed t"), 1, "--may run");
    voter.process.kill().unwrap();
    let offline = until("the voter is gone", || {
        let read = voter.lab.once("cell other --answer-within 100ms");
        (read.code != Some(1)).then_some(read)
    });
    offline.expect(69);
}

#[apply(test_case!)]
fn decided_cell_needs_only_one_voter_and_an_empty_one_a_quorum() {
    let mut cluster = Cluster::start_with("--http 127.0.0.1:0");
    let addr = addr_of(&cluster.lab, "a.log");
    let ticket = format!("Bearer {}", cluster.lab.lines("ticket")[0]);
    let send =
        |method, path, body| request(addr, method, path, &[("Authorization", &ticket)], body);

    cluster.lab.once("cell seed s").expect(0);
    until("voter a has applied both values", || {
        send("PUT", "/api/maps/m/k", Some("v")).status == 200
            && send("GET", "/api/cells/seed", None).status == 200
    });
    cluster.kill(1);
    cluster.kill(2);

    let lab = &cluster.lab;
    let decided = ["cell seed", "cell seed --wait", "cell seed other"].map(|it| lab.start_line(it));
    let empty = ["cell empty", "cell empty mine"];
    let empty = empty.map(|line| lab.start_line(&format!("{line} --answer-within 2s")));

    send("GET", "/api/cells/seed", None).expect_text("s");
    send("GET", "/api/maps/m/k", None).expect_text("v");
    for command in decided {
        assert_eq!(ended(command).expect(0), "s");
    }
    for command in empty {
        assert_eq!(ended(command).expect(69), "");
    }
}
