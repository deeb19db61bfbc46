//! Calls of jobs through a proxy.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

use crate::support::wait::until;
use crate::voter::Voter;

#[apply(test_case!)]
fn calls_go_through_the_proxy_that_the_environment_names() {
    let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
    let setup = format!("export HTTP_PROXY=http://{}", proxy.local_addr().unwrap());
    let voter = Voter::start(&setup, "--jobs default");
    // Only the proxy would resolve this name.
    let job = r#"{"schedule": "@yearly", "isRecurring": false,
            "type": "AT_MOST_ONCE", "api": "http://shop.invalid/report"}"#;
    std::fs::write(voter.lab.path("report.json"), job).unwrap();
    voter.lab.once("jobs create -f report.json").expect(0);
    voter.lab.once("jobs run-now report").expect(0);
    let (mut stream, _) = proxy.accept().unwrap();
    let lines = BufReader::new(&stream).lines().map(Result::unwrap);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    assert_eq!(head[0], "POST http://shop.invalid/report HTTP/1.1");
    stream
        .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")
        .unwrap();
    until("it has succeeded", || {
        let last = voter.lab.json("jobs get report")["last"].clone();
        (last["status"] == "SUCCESS").then_some(())
    });
}
