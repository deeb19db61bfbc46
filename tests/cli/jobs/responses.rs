//! What the history, the log and notifications quote of a call's response.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener};

use serde_json::{Value, json};

use super::failures::run;
use crate::support::wait::until;
use crate::support::webhook::Webhook;
use crate::voter::Voter;

const WORKER: &str = "--jobs default --allow-local-calls -vv 2> log";

/// Starts a server that sends `response`, with the request's path and query in place of `TARGET`
/// and its whole head in place of `HEAD`.
fn serve(response: String) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap();

    // The thread ends with the process.
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
            let target = head[0].split(' ').nth(1).unwrap();
            let response = response.replace("TARGET", target);
            let response = response.replace("HEAD", &head.join(" "));
            let _ = write!(stream, "HTTP/1.1 {response}");
        }
    });
    addr
}

/// Creates and runs a job with these fields, and returns its execution.
fn run_with(voter: &Voter, name: &str, mut job: Value) -> Value {
    job["schedule"] = "@yearly".into();
    job["isRecurring"] = true.into();
    job["type"] = "AT_MOST_ONCE".into();

    let lab = &voter.lab;
    lab.write_private(&format!("{name}.json"), &job.to_string());
    lab.once(&format!("jobs apply -f {name}.json")).expect(0);
    run(lab, name)
}

#[apply(test_case!)]
fn credentials_of_a_call_reach_neither_history_nor_log_nor_chat() {
    let voter = Voter::start(":", WORKER);
    let chat = Webhook::scripted(&[]);

    for (name, response, quoted) in [
        (
            "moved",
            "302 Found\r\nLocation: /s3cret-in-header/TARGET\r\n\r\n",
            "/cron/*** not followed",
        ),
        (
            "missing",
            "404 Not Found\r\n\r\nno TARGET",
            "no /cron/***?key=***",
        ),
        ("denied", "401 Unauthorized\r\n\r\nHEAD", "Bearer ***"),
    ] {
        let addr = serve(response.into());
        let job = json!({
            "api": format!("http://{addr}/cron/s3cret-in-path?key=s3cret"),
            "headers": {"Authorization": "Bearer s3cret-in-header"},
            "onFailure": {"api": chat.url()},
        });
        let execution = run_with(&voter, name, job).to_string();
        assert!(execution.contains(quoted), "{execution}");
        assert!(!execution.contains("s3cret"), "{execution}");
    }

    for message in chat.accepted(3) {
        assert!(!message.body.to_string().contains("s3cret"), "{message:?}");
    }
    until("the log quotes a body", || voter.has_logged("Bearer ***"));
    assert!(!voter.has_logged("s3cret"), "{:?}", voter.lab.lines("log"));
}

#[apply(test_case!)]
fn output_of_a_success_loses_only_the_credentials_in_its_headers() {
    let voter = Voter::start(":", WORKER);
    let addr = serve("200 OK\r\n\r\n100 invoices for s3cret-in-header".into());
    let job = json!({
        "api": format!("http://{addr}/invoices?limit=100"),
        "headers": {"Authorization": "Bearer s3cret-in-header"},
    });

    let execution = run_with(&voter, "echoed", job);
    assert_eq!(execution["output"], "100 invoices for ***");
    assert!(!voter.has_logged("invoices"));
}

#[apply(test_case!)]
fn url_of_a_notification_is_not_quoted_when_it_fails() {
    let voter = Voter::start(":", WORKER);

    for (name, response) in [
        (
            "moved",
            "307 Temporary Redirect\r\nLocation: /en/TARGET\r\n\r\n",
        ),
        ("missing", "404 Not Found\r\n\r\nno TARGET"),
    ] {
        let addr = serve(response.into());
        let job = json!({
            "api": format!("http://{addr}/"),
            "onFailure": {"api": format!("http://{addr}/s3cret?key=s3cret")},
        });
        run_with(&voter, name, job);

        let error = until("the notification fails", || {
            let job = voter.lab.json(&format!("jobs get {name}"));
            job["notificationError"].as_str().map(String::from)
        });
        assert!(!error.contains("s3cret"), "{error}");
    }

    until("it is logged", || voter.has_logged("notification failed"));
    assert!(!voter.has_logged("s3cret"), "{:?}", voter.lab.lines("log"));
}

#[apply(test_case!)]
fn html_error_page_is_quoted_from_its_beginning_and_without_scripts() {
    let voter = Voter::start(":", WORKER);
    let script = format!("<script>{}</script>", "if (a > b) track();".repeat(300));
    let addr = serve(format!(
        "502 Bad Gateway\r\nContent-Type: text/html\r\n\r\n<html><style>p {{}}</style>{script}\
         <h1>No upstream</h1>{}{script}</html>",
        "<a>Imprint</a>".repeat(500)
    ));

    let execution = run_with(&voter, "page", json!({"api": format!("http://{addr}/")}));
    let error = execution["error"].as_str().unwrap();
    let beginning = "HTTP 502 Bad Gateway: No upstream Imprint";
    assert!(error.starts_with(beginning), "{error}");
    assert!(!error.contains("track"), "{error}");
}

#[apply(test_case!)]
fn traceback_that_is_labeled_as_html_keeps_its_cause() {
    let voter = Voter::start(":", WORKER);
    let frames = "File \"app.py\", line 7, in <module>\n".repeat(50);

    for (name, label) in [("plain", "Error"), ("fragment", "<b>Error</b>")] {
        let addr = serve(format!(
            "500 Internal Server Error\r\nContent-Type: text/html\r\n\r\n{frames}{label} refused"
        ));

        let execution = run_with(&voter, name, json!({"api": format!("http://{addr}/")}));
        let error = execution["error"].as_str().unwrap();
        assert!(error.ends_with("Error refused"), "{error}");
    }
}
