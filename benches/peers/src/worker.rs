//! The child's side of a [`Worker`](crate::child::Worker): one line per request and per response.

use std::io::{BufRead, Write};

use anyhow::Result;
use tokio::sync::mpsc;

/// Returns the requests in order. This process exits when its parent is gone.
pub fn requests() -> mpsc::UnboundedReceiver<String> {
    let (sender, receiver) = mpsc::unbounded_channel();
    std::thread::spawn(move || {
        for line in std::io::stdin().lock().lines().map_while(Result::ok) {
            if sender.send(line).is_err() {
                break;
            }
        }
        // Without a parent, work in progress has no use.
        std::process::exit(0);
    });
    receiver
}

/// Writes a response as one line, or exits if the parent is gone.
pub fn respond(response: &Result<String>) {
    let line = match response {
        Ok(response) if response.is_empty() => "ok".to_string(),
        Ok(response) => format!("ok {response}"),
        Err(error) => format!("failed {error:#}"),
    };
    let line = line.replace('\n', " ");
    let mut out = std::io::stdout().lock();
    if writeln!(out, "{line}").and_then(|()| out.flush()).is_err() {
        std::process::exit(0);
    }
}
